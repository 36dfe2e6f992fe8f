//! Implements `Lister` on top of the watch cache. Authorization and admission read objects through this trait.

use super::Selector;
use crate::registry::kinds::Kinds;
use kybern_api::environment::Lister;
use kybern_api::object::Object;

impl Lister for Kinds {
    fn get(&self, group: &str, resource: &str, namespace: &str, name: &str) -> Option<Object> {
        let kind = self.by_plural(group, resource)?;
        kind.cache.get(kind.cache.keys().suffix(namespace, name).as_bytes())
    }

    fn list(&self, group: &str, resource: &str, namespace: Option<&str>) -> Vec<Object> {
        let Some(kind) = self.by_plural(group, resource) else { return Vec::new() };
        let prefix = kind.cache.keys().namespace_prefix(namespace);
        // Only the objects are used, so the snapshot's revision does not matter.
        kind.cache.snapshot(0).range(&prefix, None).map(|(_, o)| o.clone()).collect()
    }

    fn candidate_pods_on_node(&self, node: &str, namespace: &str) -> Vec<Object> {
        let Some(kind) = self.by_plural("", "pods") else { return Vec::new() };
        // No pod is bound to a node whose name is not valid in a selector.
        let Ok(selector) = Selector::parse(&kind.def, "", &format!("spec.nodeName={node}")) else { return Vec::new() };
        let prefix = kind.cache.keys().namespace_prefix(Some(namespace));
        kind.cache.snapshot(0).matching_objects(&prefix, &selector).cloned().collect()
    }

    fn last_revision(&self, group: &str, resource: &str) -> u64 {
        self.last_change_revision(group, resource)
    }
}
