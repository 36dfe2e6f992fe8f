//! Implements `Lister` on top of the watch cache. Authorization and admission read objects through this trait.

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

    fn last_revision(&self, group: &str, resource: &str) -> u64 {
        self.last_change_revision(group, resource)
    }
}
