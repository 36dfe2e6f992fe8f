//! The control files of the Debian package.

use super::Program;
use super::archive::FileTree;
use super::contents::{CONFIG_FILE, MAINTAINER_SCRIPTS, Sources};
use memchr::memmem;

/// Each pair holds a number N and the version of libstdc++6 that introduced the symbol version `GLIBCXX_3.4.N`.
const LIBSTDCXX_VERSIONS: [(u32, &str); 7] =
    [(28, "9"), (29, "11"), (30, "12"), (31, "13"), (32, "13.2"), (33, "14"), (34, "15")];

/// The packages that an agent needs. Docker's `containerd.io` package also contains runc. iproute2 provides `ss`, which
/// some error messages recommend.
const DEPENDS: &str = "containerd (>= 1.6) | containerd.io (>= 1.6), runc | containerd.io, nftables (>= 1.0.1), \
    iproute2, kmod, ca-certificates";

/// Returns the control files.
pub(super) fn control_files(program: &Program, sources: &Sources, data: &FileTree) -> FileTree {
    let mut tree = FileTree::default();
    tree.add("control", control_text(program, data));
    tree.add("conffiles", format!("/{CONFIG_FILE}\n"));
    for script in MAINTAINER_SCRIPTS {
        tree.add_program(script, sources.get(&format!("deploy/debian/{script}")));
    }
    tree
}

fn control_text(program: &Program, data: &FileTree) -> String {
    let bytes: usize = data.files.values().map(|file| file.content.len()).sum();
    format!(
        "Package: kybern\n\
         Version: {}\n\
         Architecture: {}\n\
         Maintainer: Kybern project\n\
         Installed-Size: {}\n\
         Depends: {}, {DEPENDS}\n\
         Suggests: kubernetes-client, nfs-common\n\
         Section: admin\n\
         Priority: optional\n\
         Description: Kubernetes-compatible cluster in one program\n\
         \x20Servers replicate the cluster's data and serve the API of Kubernetes. Agents\n\
         \x20run pods with containerd. Network, DNS, Services and storage are built in.\n\
         \x20.\n\
         \x20No service starts before you enable it: kybern-server, kybern-agent or both.\n",
        program.version,
        program.architecture,
        bytes.div_ceil(1024),
        library_dependencies(&program.binary),
    )
}

/// Returns the `Depends` entries for the libraries that the binary links to, with the minimum versions that it needs.
fn library_dependencies(binary: &[u8]) -> String {
    let libc = highest_version(binary, b"GLIBC_2.").unwrap_or_default();
    let glibcxx = highest_version(binary, b"GLIBCXX_3.4.").unwrap_or_default();
    let entry = LIBSTDCXX_VERSIONS.iter().find(|(version, _)| glibcxx <= *version).or(LIBSTDCXX_VERSIONS.last());
    let libstdcxx = entry.map_or("", |(_, version)| version);
    format!("libc6 (>= 2.{libc}), libgcc-s1, libstdc++6 (>= {libstdcxx})")
}

/// Returns the highest number that follows `prefix` in the binary's symbol versions, such as 34 in `GLIBC_2.34`.
fn highest_version(binary: &[u8], prefix: &[u8]) -> Option<u32> {
    let number_at = |offset: usize| {
        let digits: Vec<u8> =
            binary[offset + prefix.len()..].iter().copied().take(4).take_while(u8::is_ascii_digit).collect();
        String::from_utf8(digits).ok()?.parse().ok()
    };
    memmem::find_iter(binary, prefix).filter_map(number_at).max()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn library_dependencies_are_derived_from_symbol_versions() {
        let binary = b"\0GLIBC_2.2.5\0GLIBC_2.34\0GLIBC_2.9\0GLIBCXX_3.4.11\0GLIBCXX_3.4.30\0GLIBC_PRIVATE\0GLIBC_2.";
        assert_eq!(library_dependencies(binary), "libc6 (>= 2.34), libgcc-s1, libstdc++6 (>= 12)");
        assert!(library_dependencies(b"GLIBCXX_3.4.99").ends_with("libstdc++6 (>= 15)"));
    }
}
