//! The names that Kubernetes gives attached volumes. The node agents derive the same names.

use crate::controllers::storage::CsiVolume;
use sha2::{Digest, Sha256};
use smol_str::{SmolStr, format_smolstr};

/// Prefix of CSI volume names in a Node's status. It is followed by the driver name and the volume handle.
const PLUGIN_PREFIX: &str = "kubernetes.io/csi/";
const SEPARATOR: char = '^';
/// Prefix of VolumeAttachment names. It is followed by a SHA-256 digest in hexadecimal.
const ATTACHMENT_PREFIX: &str = "csi-";
const DIGEST_LENGTH: usize = 64;

impl CsiVolume {
    /// Returns the volume's name in a Node's `status.volumesInUse` and `status.volumesAttached`.
    pub(super) fn unique_name(&self) -> String {
        format!("{PLUGIN_PREFIX}{}{SEPARATOR}{}", self.driver, self.handle)
    }
    /// Parses a volume name from a Node's status.
    pub(super) fn from_unique_name(name: &str) -> Option<Self> {
        let (driver, handle) = name.strip_prefix(PLUGIN_PREFIX)?.split_once(SEPARATOR)?;
        Some(Self { driver: driver.into(), handle: handle.into() })
    }
    /// Returns the name of the VolumeAttachment for a node.
    pub(super) fn attachment_name(&self, node: &str) -> SmolStr {
        let text = format!("{}{}{node}", self.handle, self.driver);
        format_smolstr!("{ATTACHMENT_PREFIX}{}", hex::encode(Sha256::digest(text)))
    }
}

/// Returns true if `name` has the format that [`CsiVolume::attachment_name`] produces.
pub(super) fn is_attachment_name(name: &str) -> bool {
    let digest = name.strip_prefix(ATTACHMENT_PREFIX);
    digest.is_some_and(|digest| {
        digest.len() == DIGEST_LENGTH && digest.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_match_kubernetes() {
        let volume = CsiVolume { driver: "d.example.com".into(), handle: "a^b".into() };
        assert_eq!(volume.unique_name(), "kubernetes.io/csi/d.example.com^a^b");
        assert_eq!(CsiVolume::from_unique_name(&volume.unique_name()), Some(volume.clone()));
        assert_eq!(CsiVolume::from_unique_name("kubernetes.io/nfs/x"), None);
        // printf '%s' 'a^bd.example.comn1' | sha256sum
        let name = volume.attachment_name("n1");
        assert_eq!(name, "csi-8f67d3da6563b83b3c050df7330753de14dc6aeafe55d4c54425d6b811309e5d");
        assert!(is_attachment_name(&name) && !is_attachment_name("csi-1") && !is_attachment_name(&name[1..]));
    }
}
