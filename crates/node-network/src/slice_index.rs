//! An index of EndpointSlices by Service, for the service proxy and the DNS zone.

use kybern_api::endpoints::SERVICE_NAME_LABEL;
use kybern_api::object::ObjectMeta;
use std::collections::{HashMap, HashSet};
use std::hash::{Hash, Hasher};
use std::sync::Arc;

/// Holds a value of type `T` for each EndpointSlice, grouped by the key of the slice's Service (`namespace/name`).
#[derive(Debug)]
pub(crate) struct SliceIndex<T> {
    /// The slices of each Service. Most Services have a single slice, for which a vector needs far less memory than a
    /// nested map.
    by_service: HashMap<Box<str>, Vec<(SliceKey, T)>>,
    /// The indexed version of each slice. Its label names the Service to remove it from, even after the label changes.
    indexed_slices: HashSet<SliceKey>,
}

/// A slice's metadata, compared by namespace and name. Sharing it with the informer saves a copy of the names.
#[derive(Debug, Clone)]
struct SliceKey(Arc<ObjectMeta>);

impl SliceKey {
    /// Returns the key of the slice's Service, if it has one.
    fn service_key(&self) -> Option<String> {
        self.0.label(SERVICE_NAME_LABEL).map(|name| format!("{}/{name}", self.0.namespace))
    }

    fn namespace_and_name(&self) -> (&str, &str) {
        (self.0.namespace.as_str(), self.0.name.as_str())
    }
}

impl PartialEq for SliceKey {
    fn eq(&self, other: &Self) -> bool {
        self.namespace_and_name() == other.namespace_and_name()
    }
}

impl Eq for SliceKey {}

impl Hash for SliceKey {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.namespace_and_name().hash(hasher);
    }
}

impl<T> Default for SliceIndex<T> {
    fn default() -> Self {
        Self { by_service: HashMap::new(), indexed_slices: HashSet::new() }
    }
}

impl<T> SliceIndex<T> {
    /// Adds a slice and returns the key of its Service. A slice that names no Service is ignored. An earlier version of
    /// the slice must have been removed first.
    pub(crate) fn insert(&mut self, slice: &Arc<ObjectMeta>, value: T) -> Option<String> {
        let slice_key = SliceKey(Arc::clone(slice));
        let service_key = slice_key.service_key()?;
        let entries = self.by_service.entry(service_key.as_str().into()).or_insert_with(|| Vec::with_capacity(1));
        entries.push((slice_key.clone(), value));
        self.indexed_slices.insert(slice_key);
        Some(service_key)
    }

    /// Removes any version of a slice. Returns the key of that version's Service, or None if the slice is unknown.
    pub(crate) fn remove(&mut self, slice: &Arc<ObjectMeta>) -> Option<String> {
        let slice_key = self.indexed_slices.take(&SliceKey(Arc::clone(slice)))?;
        let service_key = slice_key.service_key()?;
        if let Some(entries) = self.by_service.get_mut(service_key.as_str()) {
            entries.retain(|(key, _)| *key != slice_key);
            if entries.is_empty() {
                self.by_service.remove(service_key.as_str());
            }
        }
        Some(service_key)
    }

    /// Returns the slices of a Service, in no particular order.
    pub(crate) fn for_service<'a>(&'a self, service_key: &str) -> impl Iterator<Item = &'a T> + use<'a, T> {
        self.by_service.get(service_key).into_iter().flatten().map(|(_, value)| value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slice(name: &str, service: &str) -> Arc<ObjectMeta> {
        let labels = [(SERVICE_NAME_LABEL.into(), service.into())].into_iter().collect();
        Arc::new(ObjectMeta { name: name.into(), namespace: "d".into(), labels, ..ObjectMeta::default() })
    }

    #[test]
    fn removing_a_slice_keeps_the_other_slices_of_its_service() {
        let mut index = SliceIndex::<u8>::default();
        index.insert(&slice("web-a", "web"), 1);
        index.insert(&slice("web-b", "web"), 2);
        assert_eq!(index.remove(&slice("web-a", "web")).as_deref(), Some("d/web"));
        assert_eq!(index.remove(&slice("web-a", "web")), None);
        assert_eq!(index.for_service("d/web").copied().collect::<Vec<u8>>(), [2]);
        index.remove(&slice("web-b", "web"));
        assert!(index.by_service.is_empty() && index.indexed_slices.is_empty(), "{index:?}");
    }

    #[test]
    fn a_relabeled_slice_is_removed_from_its_previous_service() {
        let mut index = SliceIndex::<u8>::default();
        index.insert(&slice("manual", "web"), 1);
        assert_eq!(index.remove(&slice("manual", "db")).as_deref(), Some("d/web"));
        assert_eq!(index.for_service("d/web").count(), 0);
    }
}
