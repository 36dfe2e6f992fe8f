//! Caches views of stored objects. A view is a struct with the few fields that a plugin reads.

use kybern_api::object::Object;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use std::collections::HashMap;
use std::sync::Arc;

/// Maximum number of cached views. When the cache is full, it is cleared.
const MAX_VIEWS: usize = 256;

/// A cache of recently decoded views of type `T`. Nearly all pods depend on the same few objects, which rarely change.
///
/// Views are keyed by the memory address of the object's bytes, which differs for each revision of the object. The
/// cache holds a reference to the bytes, so the address cannot be reused.
#[derive(Debug)]
pub(crate) struct ViewCache<T>(Mutex<HashMap<BytesAddress, Entry<T>>>);

/// Address and length of an object's bytes.
type BytesAddress = (usize, usize);

#[derive(Debug)]
struct Entry<T> {
    view: Arc<T>,
    /// Keeps the bytes allocated, so that their address is not reused.
    _object: Object,
}

impl<T> Default for ViewCache<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T: DeserializeOwned> ViewCache<T> {
    /// Returns the view of an object, decoding it on first use.
    ///
    /// # Errors
    /// If the object cannot be deserialised as `T`.
    pub(crate) fn get_or_decode(&self, object: &Object) -> Result<Arc<T>, kybern_json::Error> {
        let address = (object.bytes.own_memory().as_ptr() as usize, object.bytes.len());
        if let Some(Entry { view, .. }) = self.0.lock().get(&address) {
            return Ok(Arc::clone(view));
        }
        let view = Arc::new(object.deserialize::<T>()?);
        let mut views = self.0.lock();
        if views.len() >= MAX_VIEWS {
            views.clear();
        }
        views.insert(address, Entry { view: Arc::clone(&view), _object: object.clone() });
        Ok(view)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object(json: String) -> Object {
        Object { metadata: Arc::default(), revision: 1, bytes: json.into() }
    }

    #[test]
    fn each_revision_of_an_object_is_decoded_once() {
        let cache = ViewCache::<Vec<usize>>::default();
        let first = object("[1]".into());
        let view = cache.get_or_decode(&first).expect("a list");
        assert!(Arc::ptr_eq(&view, &cache.get_or_decode(&first.clone()).expect("a list")));
        // All objects have the same revision, so only the bytes distinguish them.
        for i in 0..2 * MAX_VIEWS {
            assert_eq!(*cache.get_or_decode(&object(format!("[{i}]"))).expect("a list"), [i]);
        }
        assert!(cache.0.lock().len() <= MAX_VIEWS);
        assert!(cache.get_or_decode(&object("{}".into())).is_err());
    }
}
