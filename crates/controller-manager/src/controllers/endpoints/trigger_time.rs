//! The annotation that records the time of the change that caused a write to Endpoints or to an EndpointSlice. Service
//! proxies use it to measure their latency. It is only set as part of a write that is needed anyway.

use super::backend::Backend;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kybern_client::store::Item;
use std::collections::HashMap;

pub(super) const TRIGGER_TIME_ANNOTATION: &str = "endpoints.kubernetes.io/last-change-trigger-time";

/// The readiness of the pods that an object lists, by the pods' UIDs.
pub(super) type Readiness<'a> = HashMap<&'a str, bool>;

/// Returns the trigger time for a write that changes the listed pods from `old` to `new`. This is the earliest
/// transition of the Ready condition among the pods that are added or change their readiness. For a Service's first
/// write, `old` is `None` and the trigger is the creation of the Service. Other changes have no known time.
pub(super) fn trigger_time(
    service: &Item,
    backends: &[Backend],
    old: Option<&Readiness<'_>>,
    new: &Readiness<'_>,
) -> Option<Timestamp> {
    let is_known = |seconds: &i64| *seconds != 0;
    let seconds = match old {
        None => Some(service.object.metadata.creation_timestamp).filter(is_known),
        Some(old) => {
            let has_changed = |uid: &str| new.get(uid).is_some_and(|ready| old.get(uid) != Some(ready));
            let changed = backends.iter().filter(|b| b.target_ref.uid.as_deref().is_some_and(has_changed));
            changed.map(|b| b.ready_transition_time).filter(is_known).min()
        }
    };
    Timestamp::from_second(seconds?).ok()
}

/// Sets the annotation, or removes it if the time is unknown.
pub(super) fn set_trigger_time(metadata: &mut ObjectMeta, time: Option<Timestamp>) {
    let mut annotations = metadata.annotations.take().unwrap_or_default();
    annotations.remove(TRIGGER_TIME_ANNOTATION);
    annotations.extend(time.map(|time| (TRIGGER_TIME_ANNOTATION.to_owned(), time.to_string())));
    metadata.annotations = (!annotations.is_empty()).then_some(annotations);
}
