//! Events about pods and the node. Recording is best effort.

use k8s_openapi::api::core::v1::{EventSource, ObjectReference};
use kybern_api::environment::{Clock, IdGenerator};
use kybern_client::write::Writer;
use kybern_reconcile::events;
use kybern_reconcile::plan::EventRecord;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// The object that an event is about.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct InvolvedObject {
    /// The kind: `Pod` or `Node`.
    pub kind: &'static str,
    /// The namespace; empty for a node.
    pub namespace: String,
    /// The name.
    pub name: String,
    /// The uid.
    pub uid: String,
    /// The part of the object that the event is about, for example `spec.containers{web}`. Empty for the whole object.
    pub field_path: String,
}

impl std::fmt::Display for InvolvedObject {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let separator = if self.namespace.is_empty() { "" } else { "/" };
        write!(f, "{}{separator}{}", self.namespace, self.name)
    }
}

/// Records events without blocking. They are aggregated and rate-limited in the same way as the controllers' events.
#[derive(Debug, Clone)]
pub struct EventRecorder(Option<events::EventRecorder>);

impl EventRecorder {
    /// Starts a recorder with `node`'s kubelet as the source. Its task ends when the last clone is dropped.
    pub fn start(writer: Writer, node: &str, clock: Arc<dyn Clock>, ids: Arc<dyn IdGenerator>) -> Self {
        let source = EventSource { component: Some("kubelet".into()), host: Some(node.into()) };
        Self(Some(events::EventRecorder::start_with(writer, source, clock, ids, CancellationToken::new())))
    }
    /// Returns a recorder that sends nothing.
    pub fn disabled() -> Self {
        Self(None)
    }
    /// Records an event of type `Normal`.
    pub fn normal(&self, object: &InvolvedObject, reason: &str, message: String) {
        let warning = false;
        self.record(object, warning, reason, message);
    }
    /// Records an event of type `Warning`.
    pub fn warn(&self, object: &InvolvedObject, reason: &str, message: String) {
        let warning = true;
        self.record(object, warning, reason, message);
    }
    fn record(&self, object: &InvolvedObject, warning: bool, reason: &str, message: String) {
        tracing::debug!(subject = %object, warning, reason, message, "event");
        if let Some(recorder) = &self.0 {
            recorder.record(EventRecord {
                involved_object: object_reference(object),
                warning,
                reason: reason.into(),
                message,
            });
        }
    }
}

fn object_reference(object: &InvolvedObject) -> ObjectReference {
    ObjectReference {
        api_version: Some("v1".into()),
        kind: Some(object.kind.into()),
        namespace: Some(object.namespace.clone()),
        name: Some(object.name.clone()),
        uid: Some(object.uid.clone()),
        field_path: Some(object.field_path.clone()).filter(|f| !f.is_empty()),
        ..ObjectReference::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn object_reference_has_a_field_path_only_if_it_is_set() {
        let pod = InvolvedObject { kind: "Pod", name: "p".into(), ..InvolvedObject::default() };
        assert_eq!(object_reference(&pod).field_path, None);
        let web = InvolvedObject { field_path: "spec.containers{web}".into(), ..pod };
        assert_eq!(object_reference(&web).field_path.as_deref(), Some("spec.containers{web}"));
    }
}
