//! Volume plugins that Kubernetes has removed, and the CSI drivers that replace them.

use kybern_api::csi_migration::migrated_driver;

/// Removed provisioners that have no CSI migration. Each entry holds the name, the last Kubernetes release that had the
/// provisioner, and the replacement driver, which needs a new StorageClass.
const REMOVED_WITHOUT_MIGRATION: [(&str, &str, &str); 3] = [
    ("kubernetes.io/quobyte", "v1.24", "csi.quobyte.com"),
    ("kubernetes.io/rbd", "v1.30", "rbd.csi.ceph.com"),
    ("kubernetes.io/scaleio", "v1.21", "csi-vxflexos.dellemc.com"),
];
/// The plugins whose volumes are migrated to a CSI driver. The names omit [`IN_TREE_PREFIX`].
const MIGRATED_PLUGINS: [&str; 7] =
    ["aws-ebs", "azure-disk", "azure-file", "cinder", "gce-pd", "portworx-volume", "vsphere-volume"];
/// Prefix of the provisioners that Kubernetes itself provided.
const IN_TREE_PREFIX: &str = "kubernetes.io/";

/// Returns the name of the external provisioner that handles a StorageClass with this `provisioner`, or the reason why
/// there is none.
pub(super) fn external_provisioner(provisioner: &str) -> Result<&str, String> {
    if let Some(driver) = migrated_driver(provisioner) {
        return Ok(driver);
    }
    if !provisioner.starts_with(IN_TREE_PREFIX) {
        return Ok(provisioner);
    }
    let removed_provisioner = REMOVED_WITHOUT_MIGRATION.iter().find(|(name, ..)| *name == provisioner);
    let remedy = removed_provisioner.map(|(_, release, driver)| {
        format!("; {release} was the last release with it, use a StorageClass of the CSI driver {driver}")
    });
    Err(format!("no volume plugin matched name: {provisioner}{}", remedy.unwrap_or_default()))
}

/// Returns the name of the removed plugin whose volumes a driver handles.
pub(super) fn migrated_plugin(driver: &str) -> Option<String> {
    let mut plugins = MIGRATED_PLUGINS.iter().map(|name| format!("{IN_TREE_PREFIX}{name}"));
    plugins.find(|plugin| migrated_driver(plugin) == Some(driver))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removed_provisioners_map_to_csi_drivers() {
        assert_eq!(external_provisioner("example.com/disks"), Ok("example.com/disks"));
        assert_eq!(external_provisioner("kubernetes.io/aws-ebs"), Ok("ebs.csi.aws.com"));
        let error_for = |name| external_provisioner(name).expect_err("removed");
        assert!(error_for("kubernetes.io/rbd").ends_with("use a StorageClass of the CSI driver rbd.csi.ceph.com"));
        let no_provisioner = "kubernetes.io/no-provisioner";
        assert_eq!(error_for(no_provisioner), format!("no volume plugin matched name: {no_provisioner}"));
    }
}
