//! The control files of the Debian package.

use super::Program;
use super::archive::FileTree;
use super::contents::{CONFIG_FILE, MAINTAINER_SCRIPTS, Sources};
use crate::linkage::Linkage;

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
         Recommends: e2fsprogs\n\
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
        library_dependencies(&program.linkage),
    )
}

/// Returns the `Depends` entries for the libraries that the binary links to, with the minimum versions that it needs.
fn library_dependencies(linkage: &Linkage) -> String {
    let common = format!("libc6 (>= 2.{}), libgcc-s1", linkage.glibc.unwrap_or_default());
    let Some(glibcxx) = linkage.glibcxx else { return common };
    let entry = LIBSTDCXX_VERSIONS.iter().find(|(version, _)| glibcxx <= *version).or(LIBSTDCXX_VERSIONS.last());
    let libstdcxx = entry.map_or("", |(_, version)| version);
    format!("{common}, libstdc++6 (>= {libstdcxx})")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn library_dependencies_are_derived_from_symbol_versions() {
        let depends = |glibcxx| library_dependencies(&Linkage { glibc: Some(28), glibcxx, ..Linkage::default() });
        assert_eq!(depends(None), "libc6 (>= 2.28), libgcc-s1");
        assert_eq!(depends(Some(30)), "libc6 (>= 2.28), libgcc-s1, libstdc++6 (>= 12)");
        assert!(depends(Some(99)).ends_with("libstdc++6 (>= 15)"));
    }
}
