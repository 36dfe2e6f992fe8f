//! Read-only checks for `kybern check`, which verify that a machine can run an agent.

use crate::error::Error;
use crate::runtime::containerd::find_program;
use kybern_node_network::kernel::parse_version;
use std::process::Command;

/// The oldest supported version of containerd.
const MIN_CONTAINERD_VERSION: [u32; 3] = [1, 6, 0];

/// Returns the versions of containerd and runc.
///
/// # Errors
/// When a program is missing or too old. The message says how to fix it.
pub fn check_runtime() -> Result<String, String> {
    let versions = ["containerd", "runc"].map(|name| (name, program_version(name)));
    let errors: Vec<&str> =
        versions.iter().filter_map(|(_, version)| version.as_ref().err().map(String::as_str)).collect();
    if !errors.is_empty() {
        return Err(errors.join("; "));
    }
    let [containerd, runc] = versions.map(|(_, version)| version.unwrap_or_default());
    if parse_version(&containerd) < MIN_CONTAINERD_VERSION {
        return Err(format!("containerd {containerd} is older than 1.6: install a newer containerd package"));
    }
    Ok(format!("containerd {containerd}, runc {runc}"))
}

fn program_version(name: &'static str) -> Result<String, String> {
    let program =
        find_program(name).ok_or_else(|| Error::MissingProgram { program: name, package: name }.to_string())?;
    let output = Command::new(program).arg("--version").output().map_err(|e| format!("cannot run {name}: {e}"))?;
    Ok(find_version(&String::from_utf8_lossy(&output.stdout)).to_owned())
}

/// Returns the first word that looks like a version number, without a leading `v`.
fn find_version(output: &str) -> &str {
    let mut words = output.split_whitespace().map(|word| word.trim_start_matches('v'));
    words.find(|word| word.starts_with(|c: char| c.is_ascii_digit())).unwrap_or("unknown")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_found_in_the_programs_output() {
        for (output, version, number) in [
            ("containerd github.com/containerd/containerd 1.6.20~ds1 1.6.20~ds1-1+deb12u1\n", "1.6.20~ds1", [1, 6, 20]),
            ("containerd github.com/containerd/containerd/v2 v2.1.0 061792f\n", "2.1.0", [2, 1, 0]),
            ("runc version 1.1.5+ds1\ncommit: 1.1.5+ds1-1\n", "1.1.5+ds1", [1, 1, 5]),
            ("", "unknown", [0, 0, 0]),
        ] {
            assert_eq!(find_version(output), version);
            assert_eq!(parse_version(version), number);
        }
    }
}
