//! Kernel modules and settings that pods need. The settings apply to the agent's own network namespace.

use std::path::Path;
use std::process::Command;

/// The oldest versions of the kernel and nft that support everything Services and network policies use. kube-proxy's
/// nftables mode has the same requirements.
const MIN_KERNEL_VERSION: [u32; 3] = [5, 13, 0];
const MIN_NFT_VERSION: [u32; 3] = [1, 0, 1];

/// The required kernel modules, each with a path that exists if the module is loaded or built in. The kernel loads most
/// of them on demand, but not br_netfilter.
const MODULES: [(&str, &str); 4] = [
    ("br_netfilter", "proc/sys/net/bridge"),
    ("nf_conntrack", "sys/module/nf_conntrack"),
    ("overlay", "sys/module/overlay"),
    ("vxlan", "sys/module/vxlan"),
];

/// The required sysctls, as paths under /proc/sys, and their values.
const SYSCTLS: [(&str, &str); 4] = [
    ("net/ipv4/ip_forward", "1"),
    ("net/bridge/bridge-nf-call-iptables", "1"),
    // Loose reverse path filtering, because a response may leave through a different interface than the one on which
    // the request arrived.
    ("net/ipv4/conf/all/rp_filter", "2"),
    ("net/ipv4/conf/default/rp_filter", "2"),
];
/// The additional settings for IPv6 pods.
const IPV6_SYSCTLS: [(&str, &str); 2] =
    [("net/ipv6/conf/all/forwarding", "1"), ("net/bridge/bridge-nf-call-ip6tables", "1")];

fn sysctls(has_ipv6: bool) -> impl Iterator<Item = (&'static str, &'static str)> {
    SYSCTLS.into_iter().chain(IPV6_SYSCTLS.into_iter().filter(move |_| has_ipv6))
}

/// Returns the required sysctls that currently have a different value.
pub(crate) fn misconfigured_sysctls(has_ipv6: bool) -> impl Iterator<Item = (&'static str, &'static str)> {
    sysctls(has_ipv6).filter(|(name, value)| {
        let current = std::fs::read_to_string(Path::new("/proc/sys").join(name)).unwrap_or_default();
        // Disabling reverse path filtering is also fine.
        current.trim() != *value && !(name.ends_with("rp_filter") && current.trim() == "0")
    })
}

/// Returns the required modules that are neither loaded nor built in. `root` is the directory that contains `proc` and
/// `sys`.
fn missing_modules(root: &Path) -> impl Iterator<Item = &'static str> {
    MODULES.into_iter().filter(|(_, marker)| !root.join(marker).exists()).map(|(module, _)| module)
}

/// Returns the modules that pods may need, but that are not loaded and cannot be loaded.
pub fn unavailable_modules() -> Vec<&'static str> {
    let can_load = |module: &str| {
        let result = Command::new("modprobe").args(["--dry-run", "--quiet", module]).output();
        result.is_ok_and(|output| output.status.success())
    };
    missing_modules(Path::new("/")).filter(|module| !can_load(module)).collect()
}

/// Loads the missing modules. Returns false if br_netfilter is still missing, so that a node's pods cannot reach each
/// other.
pub fn ensure_bridge_filter() -> bool {
    load_modules();
    missing_modules(Path::new("/")).all(|module| module != "br_netfilter")
}

fn load_modules() {
    for module in missing_modules(Path::new("/")) {
        let reason = match Command::new("modprobe").arg(module).output() {
            Ok(output) if output.status.success() => continue,
            Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
            Err(e) => format!("modprobe: {e}"),
        };
        tracing::warn!(module, reason, "cannot load a kernel module that pods may need; load it with modprobe");
    }
}

/// Returns the first three numbers of a version such as `6.1.0-18-amd64`.
pub fn parse_version(text: &str) -> [u32; 3] {
    let mut numbers = text.split(|c: char| !c.is_ascii_digit()).map(|n| n.parse().unwrap_or(0));
    std::array::from_fn(|_| numbers.next().unwrap_or(0))
}

/// If the kernel or nft is too old for Services and network policies, returns a message that says how to fix it. `nft`
/// is the output of `nft --version`, or None if nft is not installed.
fn version_problems(kernel: &str, nft: Option<&str>) -> Option<String> {
    let [major, minor, patch] = MIN_NFT_VERSION;
    let kernel = (parse_version(kernel) < MIN_KERNEL_VERSION).then(|| {
        format!(
            "kernel {kernel} is older than {}.{}: install a newer one",
            MIN_KERNEL_VERSION[0], MIN_KERNEL_VERSION[1]
        )
    });
    let nft = match nft {
        None => Some("nft is not installed: install the package nftables".to_owned()),
        Some(output) => {
            let version =
                output.trim_start_matches(|c: char| !c.is_ascii_digit()).split(' ').next().unwrap_or_default();
            (parse_version(version) < MIN_NFT_VERSION).then(|| {
                format!("nft {version} is older than {major}.{minor}.{patch}: install a newer nftables package")
            })
        }
    };
    let problems: Vec<String> = kernel.into_iter().chain(nft).collect();
    (!problems.is_empty()).then(|| problems.join("; "))
}

/// If this machine's kernel or nft is too old for Services and network policies, or if nft is missing, returns a
/// message that says how to fix it.
pub fn find_version_problems() -> Option<String> {
    let kernel = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let nft = Command::new("nft").arg("--version").output().ok();
    let nft = nft.map(|output| String::from_utf8_lossy(&output.stdout).into_owned());
    version_problems(kernel.trim(), nft.as_deref())
}

fn check_versions() {
    if let Some(reason) = find_version_problems() {
        tracing::error!("Services and network policies may not work on this machine: {reason}");
    }
}

/// Loads the modules and applies the settings. Settings that do not exist (because br_netfilter is not loaded) are
/// skipped. Failures are only logged, since the network may work anyway.
pub fn prepare(has_ipv6: bool) {
    check_versions();
    load_modules();
    if has_ipv6 {
        keep_accepting_router_advertisements();
    }
    for (name, value) in sysctls(has_ipv6) {
        let path = Path::new("/proc/sys").join(name);
        if !path.exists() {
            continue;
        }
        if let Err(e) = std::fs::write(&path, value) {
            tracing::warn!(setting = name, value, error = %e, "cannot apply the kernel setting");
        }
    }
}

/// Ensures that links that currently accept IPv6 router advertisements continue to do so. By default, a machine that
/// forwards packets ignores router advertisements, so it would lose its own IPv6 default route.
fn keep_accepting_router_advertisements() {
    for link in std::fs::read_dir("/proc/sys/net/ipv6/conf").into_iter().flatten().flatten() {
        let path = link.path().join("accept_ra");
        // 1 accepts advertisements only while forwarding is off. 2 accepts them even while it is on.
        if std::fs::read_to_string(&path).is_ok_and(|v| v.trim() == "1")
            && let Err(e) = std::fs::write(&path, "2")
        {
            tracing::warn!(setting = %path.display(), error = %e, "cannot apply the setting; IPv6 routes may be lost");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_versions_are_reported_with_the_remedy() {
        let nft = |version: &str| format!("nftables v{version} (Lester Gooch #5)\n");
        let supported_nft = nft("1.0.6");
        for kernel in ["5.13.0", "6.1.0-18-amd64", "6.18.44-fc-v4990", "10.0"] {
            assert_eq!(version_problems(kernel, Some(&supported_nft)), None, "{kernel}");
        }
        for (kernel, nft, expected) in [
            ("5.10.0-28-amd64", Some(supported_nft), "kernel 5.10.0-28-amd64 is older than 5.13"),
            ("6.1.0", Some(nft("0.9.8")), "nft 0.9.8 is older than 1.0.1"),
            ("6.1.0", None, "nft is not installed"),
            ("4.19.0", None, "5.13: install a newer one; nft is not installed"),
        ] {
            let problems = version_problems(kernel, nft.as_deref()).unwrap_or_default();
            assert!(problems.contains(expected), "{kernel} {nft:?}: {problems}");
        }
    }

    #[test]
    fn missing_modules_are_found() {
        let root = tempfile::tempdir().unwrap();
        assert_eq!(missing_modules(root.path()).count(), MODULES.len());
        for (_, marker) in &MODULES[1..] {
            std::fs::create_dir_all(root.path().join(marker)).unwrap();
        }
        assert_eq!(missing_modules(root.path()).collect::<Vec<_>>(), ["br_netfilter"]);
        std::fs::create_dir_all(root.path().join("proc/sys/net/bridge")).unwrap();
        assert_eq!(missing_modules(root.path()).count(), 0, "no module is missing");
    }
}
