//! Runtime handlers: the names by which a RuntimeClass selects a runtime such as crun or gVisor. The agent configures
//! a handler for each well-known runtime that is installed.

use super::containerd::find_program;
use crate::error::Error;
use std::path::{Path, PathBuf};

/// The way in which containerd runs a runtime.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RuntimeKind {
    /// A program with runc's command line, which containerd's own shim calls.
    Oci,
    /// A shim with this runtime type. It isolates pods from the node, so privileged containers get no host devices.
    Shim(&'static str),
}

/// The well-known runtimes: the handler's name, the program, and its kind.
const KNOWN_RUNTIMES: [(&str, &str, RuntimeKind); 5] = [
    ("crun", "crun", RuntimeKind::Oci),
    ("kata", "containerd-shim-kata-v2", RuntimeKind::Shim("io.containerd.kata.v2")),
    ("nvidia", "nvidia-container-runtime", RuntimeKind::Oci),
    ("nvidia-cdi", "nvidia-container-runtime.cdi", RuntimeKind::Oci),
    ("runsc", "containerd-shim-runsc-v1", RuntimeKind::Shim("io.containerd.runsc.v1")),
];
/// The directories in which the installers of NVIDIA's GPU Operator and of Kata Containers put their programs.
const VENDOR_DIRS: [&str; 2] = ["/usr/local/nvidia/toolkit", "/opt/kata/bin"];
/// The table of the handlers in containerd's configuration.
const TABLE: &str = r#"plugins."io.containerd.grpc.v1.cri".containerd.runtimes"#;

/// An installed runtime.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Handler {
    name: &'static str,
    program: PathBuf,
    kind: RuntimeKind,
}

/// Returns the well-known runtimes that are installed on this machine, other than runc.
pub(super) fn find_installed() -> Vec<Handler> {
    let find_in_vendor_dirs =
        |name: &str| VENDOR_DIRS.iter().map(|dir| Path::new(dir).join(name)).find(|p| p.is_file());
    find_with(|name| find_program(name).or_else(|| find_in_vendor_dirs(name)))
}

fn find_with(find: impl Fn(&str) -> Option<PathBuf>) -> Vec<Handler> {
    let installed = KNOWN_RUNTIMES.into_iter().filter_map(|(name, program, kind)| {
        // PATH may have relative entries, but containerd runs programs in other directories.
        Some(Handler { name, program: std::path::absolute(find(program)?).ok()?, kind })
    });
    installed.collect()
}

/// Returns containerd's configuration for runc and `handlers`. runc is listed too, because containerd 1.x drops its
/// default handler as soon as the file has another one.
pub(super) fn to_toml(handlers: &[Handler]) -> String {
    // Without options, containerd 2 would report the systemd cgroup driver on machines that run systemd.
    let oci_section = |name: &str, options: &str| {
        format!(
            "\n  [{TABLE}.{name}]\n    runtime_type = \"io.containerd.runc.v2\"\n\
             \n  [{TABLE}.{name}.options]\n    SystemdCgroup = false\n{options}"
        )
    };
    let section = |handler: &Handler| {
        let (name, program) = (handler.name, handler.program.display().to_string());
        match handler.kind {
            RuntimeKind::Oci => oci_section(name, &format!("    BinaryName = {program:?}\n")),
            RuntimeKind::Shim(runtime_type) => format!(
                "\n  [{TABLE}.{name}]\n    runtime_type = {runtime_type:?}\n    runtime_path = {program:?}\n    \
                 privileged_without_host_devices = true\n"
            ),
        }
    };
    std::iter::once(oci_section("runc", "")).chain(handlers.iter().map(section)).collect()
}

/// Returns the way to add a handler to the agent's containerd.
pub(super) fn remedy(handler: &str) -> String {
    match KNOWN_RUNTIMES.iter().find(|(name, ..)| *name == handler) {
        Some((_, program, _)) => format!("install {program} on the node, and restart its agent"),
        None => "define it in a file in the node's --containerd-config-dir, and restart its agent".into(),
    }
}

/// If `error` is containerd's report that `handler` is missing, appends the remedy.
pub fn add_remedy(mut error: Error, handler: &str) -> Error {
    if let Error::Runtime { message, .. } = &mut error
        && message.contains(&format!("no runtime for {handler:?} is configured"))
    {
        message.push_str(&format!("; {}", remedy(handler)));
    }
    error
}

#[cfg(test)]
mod tests {
    use super::*;
    use toml_edit::DocumentMut;

    #[test]
    fn only_installed_runtimes_become_handlers() {
        let is_installed = |name: &str| ["crun", "containerd-shim-runsc-v1"].contains(&name);
        let handlers = find_with(|name| is_installed(name).then(|| Path::new("/opt/bin").join(name)));
        let config: DocumentMut = to_toml(&handlers).parse().unwrap();
        let runtimes = &config["plugins"]["io.containerd.grpc.v1.cri"]["containerd"]["runtimes"];
        let names: Vec<&str> = runtimes.as_table().unwrap().iter().map(|(name, _)| name).collect();
        assert_eq!(names, ["runc", "crun", "runsc"]);
        assert_eq!(runtimes["crun"]["options"]["BinaryName"].as_str(), Some("/opt/bin/crun"));
        assert_eq!(runtimes["runc"]["options"]["SystemdCgroup"].as_bool(), Some(false));
        assert_eq!(runtimes["runsc"]["runtime_type"].as_str(), Some("io.containerd.runsc.v1"));
        assert_eq!(runtimes["runsc"]["runtime_path"].as_str(), Some("/opt/bin/containerd-shim-runsc-v1"));
    }

    #[test]
    fn a_missing_handler_is_reported_with_the_remedy() {
        let explain = |message: &str, handler: &str| {
            let error = Error::Runtime { call: "RunPodSandbox", code: tonic::Code::Unknown, message: message.into() };
            add_remedy(error, handler).to_string()
        };
        let message = explain("failed to get sandbox runtime: no runtime for \"nvidia\" is configured", "nvidia");
        assert!(message.contains("is configured; install nvidia-container-runtime on the node"), "{message}");
        assert!(explain("no runtime for \"mine\" is configured", "mine").contains("--containerd-config-dir"));
        assert_eq!(explain("no space left", "nvidia"), "no space left");
    }
}
