//! Defines which files go into each package.

use super::Program;
use super::archive::FileTree;
use anyhow::{Context, Result};
use flate2::Compression;
use flate2::write::GzEncoder;
use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;

/// The script that installs Kybern from the unpacked tar archive.
pub(super) const INSTALL_SCRIPT: &str = "deploy/install.sh";
/// The systemd units. They find the `kybern` program in any of the usual install directories.
const UNITS: [&str; 2] = ["kybern-agent.service", "kybern-server.service"];
const PRESET: &str = "80-kybern.preset";
/// The entry point of the image.
const ENTRYPOINT: &str = "deploy/image/entrypoint.sh";
/// The file with the licences of the linked libraries.
const LICENSES_FILE: &str = "third-party-licenses.txt";
/// The scripts that dpkg runs.
pub(super) const MAINTAINER_SCRIPTS: [&str; 3] = ["postinst", "postrm", "prerm"];
/// The configuration file, which dpkg does not overwrite once the user has changed it.
pub(super) const CONFIG_FILE: &str = "etc/kybern/config.yaml";

/// The contents of the repository files that go into packages, keyed by their path in the repository.
pub(super) struct Sources(BTreeMap<String, Vec<u8>>);

impl Sources {
    /// Reads the files from the repository's directory.
    pub(super) fn read(repository: &Path) -> Result<Self> {
        let scripts = MAINTAINER_SCRIPTS.map(|name| format!("deploy/debian/{name}"));
        let units = UNITS.into_iter().chain([PRESET]).map(|name| format!("deploy/systemd/{name}"));
        let others = [INSTALL_SCRIPT, ENTRYPOINT, "deploy/debian/config.yaml", "deploy/debian/copyright", "LICENSE"];
        let paths = scripts.into_iter().chain(units).chain(others.map(str::to_owned));
        let read = |path: String| {
            let content = std::fs::read(repository.join(&path)).with_context(|| path.clone())?;
            Ok((path, content))
        };
        paths.map(read).collect::<Result<_>>().map(Self)
    }

    /// Returns the content of a file. Panics if [`Self::read`] did not read that file.
    pub(super) fn get(&self, path: &str) -> Vec<u8> {
        self.0.get(path).cloned().unwrap_or_else(|| panic!("Sources::read does not read {path}"))
    }
}

/// Returns the files in the Debian package.
pub(super) fn debian_files(program: &Program, sources: &Sources) -> Result<FileTree> {
    let mut tree = shared_files(program, "vendor-completions")?.with_prefix("usr/share");
    tree.add_program("usr/bin/kybern", program.binary.clone());
    for unit in UNITS {
        tree.add(format!("usr/lib/systemd/system/{unit}"), sources.get(&format!("deploy/systemd/{unit}")));
    }
    tree.add(format!("usr/lib/systemd/system-preset/{PRESET}"), sources.get(&format!("deploy/systemd/{PRESET}")));
    tree.add(format!("usr/share/doc/kybern/{LICENSES_FILE}"), program.licenses.clone());
    add_config_and_copyright(&mut tree, sources);
    Ok(tree)
}

/// Returns the files in the image's upper layer.
pub(super) fn image_files(program: &Program, sources: &Sources) -> FileTree {
    let mut tree = FileTree::default();
    tree.add_program("usr/bin/kybern", program.binary.clone());
    tree.add_program("usr/libexec/kybern-entrypoint", sources.get(ENTRYPOINT));
    tree.add(format!("usr/share/doc/kybern/{LICENSES_FILE}"), program.licenses.clone());
    add_config_and_copyright(&mut tree, sources);
    tree
}

/// Adds the configuration file and the copyright notice.
fn add_config_and_copyright(tree: &mut FileTree, sources: &Sources) {
    tree.add("usr/share/doc/kybern/copyright", sources.get("deploy/debian/copyright"));
    // The configuration file may contain a token, so only root can read it.
    tree.add(CONFIG_FILE, sources.get("deploy/debian/config.yaml"));
    tree.files.entry(CONFIG_FILE.into()).and_modify(|file| file.mode = 0o600);
    tree.private_directories.push("etc/kybern".into());
}

/// Returns the files in the tar archive. `install.sh` copies the contents of `share` to `/usr/local/share`.
pub(super) fn archive_files(program: &Program, sources: &Sources) -> Result<FileTree> {
    let mut tree = shared_files(program, "site-functions")?.with_prefix("share");
    tree.add_program("kybern", program.binary.clone());
    tree.add_program("install.sh", sources.get(INSTALL_SCRIPT));
    for unit in UNITS {
        tree.add(format!("systemd/{unit}"), sources.get(&format!("deploy/systemd/{unit}")));
    }
    tree.add("LICENSE", sources.get("LICENSE"));
    tree.add(format!("share/kybern/{LICENSES_FILE}"), program.licenses.clone());
    Ok(tree)
}

/// Returns the completion scripts and man pages, with paths relative to `share`. `zsh_directory` varies because zsh
/// keeps completions from distribution packages apart from locally installed ones.
fn shared_files(program: &Program, zsh_directory: &str) -> Result<FileTree> {
    let mut tree = FileTree::default();
    for (shell, script) in &program.completions {
        let path = match *shell {
            "bash" => "bash-completion/completions/kybern".to_owned(),
            "fish" => "fish/vendor_completions.d/kybern.fish".to_owned(),
            _ => format!("zsh/{zsh_directory}/_kybern"),
        };
        tree.add(path, script.clone());
    }
    for (name, page) in &program.man_pages {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
        encoder.write_all(page)?;
        tree.add(format!("man/man1/{name}.gz"), encoder.finish()?);
    }
    Ok(tree)
}
