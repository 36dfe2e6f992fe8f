//! Installs the pod network's CNI plugin and configuration for a container runtime that the agent did not start.

use super::PluginDirs;
use std::ffi::OsStr;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use tokio::sync::watch;

/// The directories in which runtimes look for network configurations and for plugins by default.
const DEFAULT_DIRS: [&str; 2] = ["/etc/cni/net.d", "/opt/cni/bin"];
/// The name of the installed configuration. It starts with `00`, because runtimes use the first configuration in
/// alphabetical order.
const CONFIG_FILE: &str = "00-kybern.conflist";

/// Whenever the pod network becomes ready, copies its plugins and configuration from the agent's directories to the
/// default directories, where the runtime finds them.
pub async fn publish_network(agent_dirs: PluginDirs, mut ready: watch::Receiver<bool>) {
    let [conf_dir, bin_dir] = DEFAULT_DIRS.map(Into::into);
    let runtime_dirs = PluginDirs { conf_dir, bin_dir };
    loop {
        if *ready.borrow_and_update()
            && let Err(e) = copy_network_config(&agent_dirs, &runtime_dirs)
        {
            tracing::error!("cannot install the pod network for the container runtime: {e}");
        }
        if ready.changed().await.is_err() {
            return;
        }
    }
}

/// Removes the files that the agent installed in the default directories. Plugins that other programs installed are
/// kept.
///
/// # Errors
/// Fails if a file cannot be removed.
pub fn unpublish_network(agent_dirs: &PluginDirs) -> io::Result<()> {
    let [conf_dir, bin_dir] = DEFAULT_DIRS.map(Into::into);
    remove_network_config(agent_dirs, &PluginDirs { conf_dir, bin_dir })
}

fn remove_network_config(agent_dirs: &PluginDirs, runtime_dirs: &PluginDirs) -> io::Result<()> {
    // An agent that never ran has no plugins.
    let plugins = list_dir(&agent_dirs.bin_dir).unwrap_or_default().into_iter().filter_map(|plugin| {
        let installed = runtime_dirs.bin_dir.join(plugin.file_name()?);
        is_copy(&plugin, &installed).then_some(installed)
    });
    for file in plugins.chain([runtime_dirs.conf_dir.join(CONFIG_FILE)]) {
        match std::fs::remove_file(&file) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(file_error("remove", &file)(e)),
            _ => {}
        }
    }
    Ok(())
}

/// Returns true if both paths are links to the same file, or files with the same content.
fn is_copy(first: &Path, second: &Path) -> bool {
    match (std::fs::read_link(first), std::fs::read_link(second)) {
        (Ok(first), Ok(second)) => first == second,
        (Err(_), Err(_)) => {
            let (first, second) = (std::fs::read(first), std::fs::read(second));
            first.is_ok_and(|content| second.is_ok_and(|other| content == other))
        }
        _ => false,
    }
}

fn copy_network_config(from: &PluginDirs, to: &PluginDirs) -> io::Result<()> {
    for dir in [&to.bin_dir, &to.conf_dir] {
        std::fs::create_dir_all(dir).map_err(file_error("create", dir))?;
    }
    for plugin in list_dir(&from.bin_dir)? {
        let target = to.bin_dir.join(plugin.file_name().unwrap_or_default());
        match std::fs::read_link(&plugin) {
            // Kybern's own plugin is a link to the Kybern binary, whose path may have changed.
            Ok(program) => write_atomically(&target, |temp_file| symlink(&program, temp_file))?,
            // Existing plugins with the same names are kept.
            Err(_) if target.exists() => {}
            Err(_) => write_atomically(&target, |temp_file| std::fs::copy(&plugin, temp_file).map(drop))?,
        }
    }
    let configs = list_dir(&from.conf_dir)?.into_iter().filter(|file| file.extension() == Some(OsStr::new("conflist")));
    for file in configs {
        write_atomically(&to.conf_dir.join(CONFIG_FILE), |temp_file| std::fs::copy(&file, temp_file).map(drop))?;
    }
    Ok(())
}

fn list_dir(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = std::fs::read_dir(dir).map_err(file_error("list", dir))?;
    Ok(entries.flatten().map(|entry| entry.path()).collect())
}

/// Creates a temporary file next to `target` and renames it to `target`, so that no runtime reads a partial file.
fn write_atomically(target: &Path, create: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
    let temp_file = target.with_extension("partial");
    // An interrupted write may have left this file behind.
    let _ = std::fs::remove_file(&temp_file);
    create(&temp_file).and_then(|()| std::fs::rename(&temp_file, target)).map_err(file_error("write", target))
}

/// Adds the failed action and the file to an error.
fn file_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> io::Error {
    move |e| io::Error::new(e.kind(), format!("{action} {}: {e}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn an_external_runtime_gets_the_pod_network_and_keeps_its_plugins() {
        let dir = tempfile::tempdir().unwrap();
        let dirs_under =
            |name: &str| PluginDirs { bin_dir: dir.path().join(name).join("bin"), conf_dir: dir.path().join(name) };
        let (agent_dirs, runtime_dirs) = (dirs_under("agent"), dirs_under("runtime"));
        let conf = kybern_json::json!({"cniVersion": "1.0.0", "type": "kybern", "dataDir": dir.path().join("data")});
        crate::cni::install(&agent_dirs, Path::new("/bin/true"), &kybern_json::from_value(conf).unwrap()).unwrap();
        fs::create_dir_all(&runtime_dirs.bin_dir).unwrap();
        fs::write(runtime_dirs.bin_dir.join("loopback"), "the distribution's").unwrap();
        fs::write(runtime_dirs.conf_dir.join("10-other.conflist"), "{}").unwrap();
        // The second iteration simulates an upgrade that has moved the program.
        for program in ["/bin/true", "/bin/false"] {
            fs::remove_file(agent_dirs.bin_dir.join("kybern")).unwrap();
            symlink(program, agent_dirs.bin_dir.join("kybern")).unwrap();
            copy_network_config(&agent_dirs, &runtime_dirs).unwrap();
            assert_eq!(fs::read_link(runtime_dirs.bin_dir.join("kybern")).unwrap(), Path::new(program));
        }
        assert_eq!(fs::read_to_string(runtime_dirs.bin_dir.join("loopback")).unwrap(), "the distribution's");
        let mut config_files: Vec<_> =
            list_dir(&runtime_dirs.conf_dir).unwrap().into_iter().filter(|p| p.is_file()).collect();
        config_files.sort();
        let first_config = fs::read_to_string(&config_files[0]).unwrap();
        assert!(
            first_config.contains("kybern") && config_files.len() == 2,
            "runtimes use the first file: {config_files:?}"
        );
        // The second iteration has nothing left to remove, and must also succeed.
        for _ in 0..2 {
            remove_network_config(&agent_dirs, &runtime_dirs).unwrap();
            let remaining: Vec<_> = [&runtime_dirs.bin_dir, &runtime_dirs.conf_dir]
                .into_iter()
                .flat_map(|d| list_dir(d).unwrap())
                .collect();
            let remaining: Vec<_> = remaining.iter().filter(|p| p.is_file()).map(|p| p.file_name().unwrap()).collect();
            assert_eq!(remaining, ["loopback", "10-other.conflist"], "other programs' files stay");
        }
    }
}
