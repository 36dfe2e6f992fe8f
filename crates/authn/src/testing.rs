//! Test helpers.

use kybern_api::environment::Lister;
use kybern_api::object::Object;

/// A lister that has no objects.
pub(crate) struct NoObjects;

impl Lister for NoObjects {
    fn get(&self, _group: &str, _resource: &str, _namespace: &str, _name: &str) -> Option<Object> {
        None
    }
    fn list(&self, _group: &str, _resource: &str, _namespace: Option<&str>) -> Vec<Object> {
        Vec::new()
    }
    fn last_revision(&self, _group: &str, _resource: &str) -> u64 {
        0
    }
}
