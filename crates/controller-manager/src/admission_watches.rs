//! Watches the objects that admission depends on, such as quotas and service accounts. When one changes, controllers
//! retry the requests that admission rejected in that namespace.

use k8s_openapi::api::core::v1::{LimitRange, Namespace, ResourceQuota, ServiceAccount};
use kybern_client::store::{Delta, Item};
use kybern_json::Value;
use kybern_reconcile::def::{Key, Watch};
use serde::Deserialize;

/// Returns the watches. Each maps a change to a key, whose namespace tells controllers where to retry requests.
pub(crate) fn watches() -> Vec<Watch> {
    vec![
        Watch::mapped::<ResourceQuota>(|delta, _| key_if_changed(delta, decode_spec)),
        Watch::mapped::<LimitRange>(|delta, _| key_if_changed(delta, decode_spec)),
        // Pods need their service account to exist; its contents are irrelevant.
        Watch::mapped::<ServiceAccount>(|delta, _| key_if_changed(delta, |_| ())),
        Watch::mapped::<Namespace>(|delta, _| {
            // A namespace's labels configure Pod Security admission.
            let keys = key_if_changed(delta, |item| item.object.metadata.labels.clone());
            keys.into_iter().map(|key| Key::new(key.name, "")).collect()
        }),
    ]
}

/// Returns the object's key if it was created or deleted, or if the value that `select_part` selects has changed. Other
/// changes are ignored, because a quota's status changes with every pod.
fn key_if_changed<T: PartialEq>(delta: &Delta, select_part: impl Fn(&Item) -> T) -> Vec<Key> {
    let (old, new) = (delta.old.as_ref().map(&select_part), delta.new.as_ref().map(&select_part));
    delta.latest().filter(|_| old != new).map(Key::of).into_iter().collect()
}

fn decode_spec(item: &Item) -> Value {
    #[derive(Deserialize)]
    struct SpecView {
        #[serde(default)]
        spec: Value,
    }
    item.object.deserialize::<SpecView>().map(|view| view.spec).unwrap_or_default()
}
