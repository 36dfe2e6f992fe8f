//! An index of EndpointSlices by Service, for the service proxy and the DNS zone.

use std::collections::HashMap;

/// Holds a value of type `T` for each EndpointSlice, grouped by the slice's Service.
#[derive(Debug)]
pub(crate) struct SliceIndex<T> {
    /// The slices of each Service. Most Services have a single slice, for which a vector needs far less memory than a
    /// nested map.
    slices: HashMap<Box<str>, Vec<Entry<T>>>,
    /// The key of the Service that each slice belongs to.
    service_by_slice: HashMap<Box<str>, Box<str>>,
}

#[derive(Debug)]
struct Entry<T> {
    slice_key: Box<str>,
    value: T,
}

impl<T> Default for SliceIndex<T> {
    fn default() -> Self {
        Self { slices: HashMap::new(), service_by_slice: HashMap::new() }
    }
}

impl<T> SliceIndex<T> {
    /// Adds a slice to a Service. An earlier version of the slice must have been removed first.
    pub(crate) fn insert(&mut self, service_key: &str, slice_key: &str, value: T) {
        let entries = self.slices.entry(service_key.into()).or_insert_with(|| Vec::with_capacity(1));
        entries.push(Entry { slice_key: slice_key.into(), value });
        self.service_by_slice.insert(slice_key.into(), service_key.into());
    }

    /// Removes a slice. Returns the key of its Service, or None if the slice is unknown.
    pub(crate) fn remove(&mut self, slice_key: &str) -> Option<String> {
        let service_key = self.service_by_slice.remove(slice_key)?;
        if let Some(entries) = self.slices.get_mut(&service_key) {
            entries.retain(|entry| &*entry.slice_key != slice_key);
            if entries.is_empty() {
                self.slices.remove(&service_key);
            }
        }
        Some(service_key.into_string())
    }

    /// Returns the slices of a Service, in no particular order.
    pub(crate) fn for_service<'a>(&'a self, service_key: &str) -> impl Iterator<Item = &'a T> + use<'a, T> {
        self.slices.get(service_key).into_iter().flatten().map(|entry| &entry.value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removing_a_slice_keeps_the_other_slices_of_its_service() {
        let mut index = SliceIndex::<u8>::default();
        index.insert("d/web", "d/web-a", 1);
        index.insert("d/web", "d/web-b", 2);
        assert_eq!(index.remove("d/web-a").as_deref(), Some("d/web"));
        assert_eq!(index.remove("d/web-a"), None);
        assert_eq!(index.for_service("d/web").copied().collect::<Vec<u8>>(), [2]);
        index.remove("d/web-b");
        assert!(index.slices.is_empty() && index.service_by_slice.is_empty(), "{index:?}");
    }
}
