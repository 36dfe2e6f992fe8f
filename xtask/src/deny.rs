//! Checks the output of `cargo tree` for disallowed licences and banned crates. Needs no network access.

use anyhow::{Context, Result, bail};
use std::process::Command;

/// The licences that linked packages may have. Where an SPDX expression has an OR, one allowed alternative is enough.
const ALLOWED_LICENSES: &[&str] = &[
    "MIT",
    "MIT-0",
    "Apache-2.0",
    "BSD-2-Clause",
    "BSD-3-Clause",
    "ISC",
    "Zlib",
    "0BSD",
    "CC0-1.0",
    "Unlicense",
    "BSL-1.0",
    "Unicode-3.0",
    "Unicode-DFS-2016",
    "MPL-2.0",
    "MPL-2.0+",
    "OpenSSL",
    "CDLA-Permissive-2.0",
    "bzip2-1.0.6",
];

/// Banned crates, each with the reason and the crate to use instead.
const BANNED_CRATES: &[(&str, &str)] = &[
    ("openssl", "one TLS stack: rustls"),
    ("openssl-sys", "one TLS stack: rustls"),
    ("native-tls", "one TLS stack: rustls"),
    ("ring", "one crypto provider: aws-lc-rs"),
    ("serde_yaml", "deprecated: serde-saphyr"),
    ("serde_yml", "unsound and unmaintained: serde-saphyr"),
    ("yaml-rust", "unmaintained: serde-saphyr"),
    ("im", "unmaintained: imbl"),
];

/// Checks every package that is linked on this platform.
///
/// # Errors
/// Fails with a list of all packages that are not allowed.
pub fn check() -> Result<()> {
    let tree = linked_packages()?;
    let mut problems = Vec::new();
    for (name, license) in tree.lines().filter_map(|l| l.split_once('|')) {
        let name = name.split(' ').next().unwrap_or_default();
        if let Some((_, reason)) = BANNED_CRATES.iter().find(|(b, _)| *b == name) {
            problems.push(format!("{name} is banned ({reason})"));
        }
        if !is_allowed_license(license.trim_end_matches(" (*)")) {
            problems.push(format!("{name} has licence {license:?}"));
        }
    }
    problems.sort();
    problems.dedup();
    if !problems.is_empty() {
        bail!("{}", problems.join("; "));
    }
    Ok(())
}

/// Returns every linked package as `name version|licence`, one per line.
fn linked_packages() -> Result<String> {
    let args = [
        "tree",
        "--workspace",
        "--locked",
        "--offline",
        "--edges",
        "normal,build",
        "--prefix",
        "none",
        "--format",
        "{p}|{l}",
    ];
    let out = Command::new("cargo").args(args).output().context("cannot run cargo tree")?;
    if !out.status.success() {
        bail!("cargo tree: {}", String::from_utf8_lossy(&out.stderr));
    }
    Ok(String::from_utf8_lossy(&out.stdout).into_owned())
}

fn is_allowed_license(expression: &str) -> bool {
    let normalized = expression.replace('/', " OR ").replace(['(', ')'], " ");
    normalized.split(" AND ").all(|part| {
        part.split(" OR ").any(|l| ALLOWED_LICENSES.contains(&l.trim().trim_end_matches(" WITH LLVM-exception")))
    })
}

#[cfg(test)]
mod tests {
    use super::is_allowed_license;

    #[test]
    fn spdx_expressions_are_evaluated() {
        for good in [
            "MIT",
            "MIT/Apache-2.0",
            "GPL-3.0 OR MIT",
            "(MIT OR Apache-2.0) AND Unicode-3.0",
            "Apache-2.0 WITH LLVM-exception",
        ] {
            assert!(is_allowed_license(good), "{good}");
        }
        for bad in ["GPL-3.0", "", "MIT AND GPL-2.0", "BUSL-1.1"] {
            assert!(!is_allowed_license(bad), "{bad}");
        }
    }
}
