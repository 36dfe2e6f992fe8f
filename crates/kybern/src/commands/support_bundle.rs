//! `kybern support-bundle`: writes an archive with the state of the cluster and of this machine, without secrets.

use crate::redact::{redact_object, redact_text};
use anyhow::{Context, Result};
use flate2::Compression;
use flate2::write::GzEncoder;
use futures::future::join_all;
use kybern_api::environment::{Clock, SystemClock};
use kybern_client::http::{HttpConfig, HttpTransport};
use kybern_client::transport::{Resource, Selection, Transport};
use kybern_config::cli::SupportBundleArgs;
use kybern_health::{ClusterState, ServerState};
use kybern_json::Value;
use kybern_support::runtime::AsyncRuntime;
use std::borrow::Cow;
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;
use tar::{Builder, Header};
use tokio::process::Command;

/// The `kybern` commands whose output is included, as pairs of file name and arguments.
const KYBERN_COMMANDS: [(&str, &[&str]); 5] = [
    ("version", &["version"]),
    ("status", &["status"]),
    ("doctor", &["doctor"]),
    ("config", &["config", "show", "--all"]),
    ("check", &["check"]),
];
/// The system commands whose output is included, as pairs of file name and command line.
const SYSTEM_COMMANDS: [(&str, &[&str]); 9] = [
    ("kernel", &["uname", "-a"]),
    ("distribution", &["cat", "/etc/os-release"]),
    ("disks", &["df", "-h"]),
    ("memory", &["cat", "/proc/meminfo"]),
    ("addresses", &["ip", "address"]),
    ("routes", &["ip", "route"]),
    ("services", &["systemctl", "status", "--no-pager", "--lines=0", "kybern-server", "kybern-agent"]),
    ("server-log", &["journalctl", "--no-pager", "--lines=20000", "--unit=kybern-server"]),
    ("agent-log", &["journalctl", "--no-pager", "--lines=20000", "--unit=kybern-agent"]),
];
/// The resources whose objects are included, as group, version and plural. Secrets are deliberately left out.
const RESOURCES: [(&str, &str, &str); 20] = [
    ("", "v1", "configmaps"),
    ("", "v1", "events"),
    ("", "v1", "namespaces"),
    ("", "v1", "nodes"),
    ("", "v1", "persistentvolumeclaims"),
    ("", "v1", "persistentvolumes"),
    ("", "v1", "pods"),
    ("", "v1", "services"),
    ("admissionregistration.k8s.io", "v1", "mutatingwebhookconfigurations"),
    ("admissionregistration.k8s.io", "v1", "validatingwebhookconfigurations"),
    ("apiregistration.k8s.io", "v1", "apiservices"),
    ("apps", "v1", "daemonsets"),
    ("apps", "v1", "deployments"),
    ("apps", "v1", "statefulsets"),
    ("batch", "v1", "jobs"),
    ("coordination.k8s.io", "v1", "leases"),
    ("discovery.k8s.io", "v1", "endpointslices"),
    ("networking.k8s.io", "v1", "ingresses"),
    ("networking.k8s.io", "v1", "networkpolicies"),
    ("storage.k8s.io", "v1", "storageclasses"),
];
/// Suffix of the files that contain one object per line.
const OBJECTS_SUFFIX: &str = ".jsonl";
/// The HTTP paths that are fetched from each server, as pairs of file name and path.
const SERVER_PATHS: [(&str, &str); 2] = [("checks", "/readyz?verbose"), ("metrics", "/metrics")];
/// A command is killed after this time, and its output is discarded.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);

/// Runs `kybern support-bundle`.
///
/// # Errors
/// Fails if the archive cannot be written. If a part cannot be collected, the archive contains the reason instead.
pub fn run(args: &SupportBundleArgs) -> Result<()> {
    let now = SystemClock::default().now();
    let name = format!("kybern-support-{}", now.strftime("%Y%m%d-%H%M%S"));
    let path = args.output.clone().unwrap_or_else(|| PathBuf::from(format!("{name}.tar.gz")));
    let context = || format!("cannot write {}", path.display());
    // The content is sensitive even without secrets.
    let file = File::options().create_new(true).write(true).mode(0o600).open(&path).with_context(context)?;
    let archive = Builder::new(GzEncoder::new(file, Compression::default()));
    let mut bundle = Bundle { name, mtime_seconds: now.as_second(), archive };
    let runtime = AsyncRuntime::current_thread()?;
    runtime.block_on(async {
        for (file, content) in collect_machine_files(args).await {
            bundle.add(&file, &content).with_context(context)?;
        }
        let result = match args.kubeconfig.connection() {
            Ok(connection) => collect_cluster_files(&connection).await,
            Err(error) => Err(error),
        };
        let files = result.unwrap_or_else(|error| vec![("cluster/error.txt".into(), format!("{error:#}\n"))]);
        for (file, content) in files {
            bundle.add(&file, &content).with_context(context)?;
        }
        anyhow::Ok(())
    })?;
    bundle.finish().with_context(context)?;
    println!("{}", path.display());
    println!("It omits Secrets, ConfigMap values and environment variable values. Check it before you share it.");
    Ok(())
}

/// An archive that is being written.
struct Bundle<W: Write> {
    /// The archive's top-level directory.
    name: String,
    mtime_seconds: i64,
    archive: Builder<GzEncoder<W>>,
}

impl<W: Write> Bundle<W> {
    /// Adds a file to the archive. Secrets in its text are redacted here, except in files of API objects, which the
    /// caller has already redacted.
    fn add(&mut self, file: &str, content: &str) -> Result<()> {
        let is_redacted = file.ends_with(OBJECTS_SUFFIX);
        let content = if is_redacted { Cow::Borrowed(content) } else { redact_text(content).into() };
        let mut header = Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(u64::try_from(self.mtime_seconds)?);
        Ok(self.archive.append_data(&mut header, format!("{}/{file}", self.name), content.as_bytes())?)
    }

    fn finish(self) -> Result<W> {
        let mut file = self.archive.into_inner()?.finish()?;
        file.flush()?;
        Ok(file)
    }
}

/// Runs the diagnostic commands on this machine. Returns pairs of file name and output.
async fn collect_machine_files(args: &SupportBundleArgs) -> Vec<(String, String)> {
    let mut files = Vec::new();
    let program = std::env::current_exe().unwrap_or_else(|_| "kybern".into());
    for (name, arguments) in KYBERN_COMMANDS {
        let mut command = Command::new(&program);
        command.args(arguments).env("KUBECONFIG", args.kubeconfig.to_env_value());
        if matches!(name, "status" | "doctor") {
            command.args(args.kubeconfig.context().map(|context| format!("--context={context}")));
        }
        files.push((format!("{name}.txt"), read_output(command).await));
    }
    for (name, command_line) in SYSTEM_COMMANDS {
        let mut command = Command::new(command_line[0]);
        command.args(&command_line[1..]);
        files.push((format!("machine/{name}.txt"), read_output(command).await));
    }
    files
}

/// Returns a command's stdout and stderr, or the reason why it could not be run.
async fn read_output(mut command: Command) -> String {
    command.stdin(Stdio::null()).kill_on_drop(true);
    match tokio::time::timeout(COMMAND_TIMEOUT, command.output()).await {
        Ok(Ok(output)) => {
            String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr)
        }
        Ok(Err(error)) => format!("cannot run the command: {error}\n"),
        Err(_) => format!("no result within {} s\n", COMMAND_TIMEOUT.as_secs()),
    }
}

/// Returns the cluster's objects and its servers' health checks and metrics, as pairs of file name and content.
async fn collect_cluster_files(connection: &HttpConfig) -> Result<Vec<(String, String)>> {
    let api = HttpTransport::new(connection.clone())?;
    let mut files: Vec<(String, String)> = join_all(RESOURCES.map(async |(group, version, plural)| {
        let response = api.list(&Resource::new(group, version, plural), &Selection::default()).await;
        let objects =
            response.map(|list| list.items.iter().filter_map(|item| item.tree().ok()).collect::<Vec<Value>>());
        let content = objects.map_or_else(|error| redact_text(&format!("{error}\n")), to_redacted_lines);
        (format!("cluster/{plural}{OBJECTS_SUFFIX}"), content)
    }))
    .await;
    let servers = match ClusterState::load(connection).await {
        Ok(state) => state.servers,
        Err(error) => {
            files.push(("servers/error.txt".into(), format!("{error:#}\n")));
            Vec::new()
        }
    };
    for ServerState { entry, .. } in servers.iter().filter(|server| !server.entry.api_address.is_empty()) {
        let config = HttpConfig { servers: vec![format!("https://{}", entry.api_address)], ..connection.clone() };
        let server = HttpTransport::new(config)?;
        for (name, path) in SERVER_PATHS {
            let content = server.get_raw(path).await.unwrap_or_else(|error| error.to_string().into());
            files.push((format!("servers/{}/{name}.txt", entry.name), String::from_utf8_lossy(&content).into_owned()));
        }
    }
    Ok(files)
}

/// Returns one line of JSON for each object, without secrets.
fn to_redacted_lines(objects: Vec<Value>) -> String {
    let line = |mut object: Value| {
        redact_object(&mut object);
        format!("{object}\n")
    };
    objects.into_iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use flate2::read::GzDecoder;
    use kybern_json::json;
    use std::io::Read;

    #[test]
    fn secrets_are_redacted_from_the_archive() {
        let archive = Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
        let mut bundle = Bundle { name: "b".into(), mtime_seconds: 1, archive };
        let config_map = json!({"metadata": {"name": "settings"}, "data": {"key": "xyzzy"}});
        bundle.add("cluster/configmaps.jsonl", &to_redacted_lines(vec![config_map])).unwrap();
        bundle.add("log.txt", "joining with --token xyzzy\n").unwrap();
        let archive_bytes = bundle.finish().unwrap();
        let mut archive = tar::Archive::new(GzDecoder::new(&archive_bytes[..]));
        let mut files = Vec::new();
        for entry in archive.entries().unwrap() {
            let mut entry = entry.unwrap();
            let mut content = String::new();
            entry.read_to_string(&mut content).unwrap();
            files.push((entry.path().unwrap().display().to_string(), content));
        }
        assert_eq!(files[0].0, "b/cluster/configmaps.jsonl");
        assert!(files[0].1.contains("settings") && files[1].1.contains("joining"), "{files:?}");
        assert!(files.iter().all(|(_, content)| !content.contains("xyzzy")), "{files:?}");
    }

    #[tokio::test]
    async fn objects_are_collected_even_if_the_servers_cannot_be_listed() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("https://{}", listener.local_addr().unwrap());
        // A server that closes every connection.
        tokio::spawn(async move { while listener.accept().await.is_ok() {} });
        kybern_authn::tls::provider().as_ref().clone().install_default().ok();
        let connection = HttpConfig::new(vec![url], kybern_client::http::insecure_tls_config(&[]));
        let files = collect_cluster_files(&connection).await.unwrap();
        for expected in ["cluster/pods.jsonl", "servers/error.txt"] {
            assert!(files.iter().any(|(file, _)| file == expected), "{expected} is missing");
        }
    }
}
