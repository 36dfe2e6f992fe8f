//! The volumes that are attached to each node. A volume counts towards the node's limit until it is detached, which may
//! be long after its last pod has ended.

use k8s_openapi::api::storage::v1::VolumeAttachment;
use kybern_api::object::Object;
use smol_str::SmolStr;
use std::collections::{HashMap, HashSet};

/// The fields of a VolumeAttachment that the scheduler needs.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Attachment {
    node: SmolStr,
    /// Name of the PersistentVolume.
    volume: SmolStr,
}

impl Attachment {
    /// Reads a VolumeAttachment.
    pub(crate) fn read(object: &Object) -> Result<Self, kybern_json::Error> {
        let spec = object.deserialize::<VolumeAttachment>()?.spec;
        let volume = spec.source.persistent_volume_name.unwrap_or_default();
        Ok(Self { node: spec.node_name.into(), volume: volume.into() })
    }
}

/// All VolumeAttachments.
#[derive(Debug, Default)]
pub(crate) struct Attachments {
    by_name: HashMap<SmolStr, Attachment>,
    /// Attachment names by node.
    by_node: HashMap<SmolStr, HashSet<SmolStr>>,
}

impl Attachments {
    /// Adds or replaces the attachment called `name`, or removes it if `new` is `None`. Returns true if a volume was
    /// detached.
    pub(crate) fn set(&mut self, name: &SmolStr, new: Option<Attachment>) -> bool {
        let old = self.by_name.remove(name);
        if let Some(old) = &old
            && let Some(names) = self.by_node.get_mut(&old.node)
        {
            names.remove(name);
            if names.is_empty() {
                self.by_node.remove(&old.node);
            }
        }
        let is_detached = old.is_some() && old != new;
        if let Some(new) = new {
            self.by_node.entry(new.node.clone()).or_default().insert(name.clone());
            self.by_name.insert(name.clone(), new);
        }
        is_detached
    }
    /// Returns the names of the PersistentVolumes that are attached to a node.
    pub(crate) fn volumes_on(&self, node: &str) -> impl Iterator<Item = &SmolStr> {
        let names = self.by_node.get(node).into_iter().flatten();
        names.filter_map(|name| self.by_name.get(name)).map(|attachment| &attachment.volume)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_attachment_counts_on_its_node_until_it_is_removed() {
        let attachment = |node: &str| Some(Attachment { node: node.into(), volume: "v".into() });
        let (mut attachments, name) = (Attachments::default(), SmolStr::new("a"));
        let count = |attachments: &Attachments, node: &str| attachments.volumes_on(node).count();
        assert!(!attachments.set(&name, attachment("n1")) && !attachments.set(&name, attachment("n1")));
        assert_eq!((count(&attachments, "n1"), count(&attachments, "n2")), (1, 0));
        assert!(attachments.set(&name, None));
        assert_eq!(count(&attachments, "n1"), 0);
    }
}
