//! An audit event and its encoding as a JSON line (`audit.k8s.io/v1` Event).

use super::details::{AuditDetails, ObjectIdentity};
use super::policy::{Level, Stage};
use bytes::Bytes;
use jiff::Timestamp;
use kybern_api::attributes::{Attributes, UserInfo};
use kybern_api::error::Status;
use kybern_api::meta::time::rfc3339_micro;
use serde::{Serialize, Serializer};
use serde_json::Value;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// Maximum size of a logged object in bytes. A larger object is omitted, and the event is annotated as truncated.
const MAX_OBJECT: usize = 100 << 10;
/// Maximum length of client-supplied text, in characters. Longer text is truncated.
const MAX_TEXT: usize = 1024;
/// Maximum length of an annotation from admission, in bytes. Longer values are truncated.
const MAX_ANNOTATION: usize = 100 << 10;

/// The data of a request at one stage.
#[derive(Debug, Clone, Default)]
pub struct Event {
    pub(super) level: Level,
    pub(super) stage: Stage,
    pub(super) id: String,
    pub(super) uri: String,
    pub(super) attributes: Attributes,
    pub(super) impersonated_user: Option<UserInfo>,
    pub(super) source_ips: Vec<IpAddr>,
    pub(super) user_agent: String,
    pub(super) code: u16,
    pub(super) failure: Option<Box<Status>>,
    pub(super) request_object: Option<Bytes>,
    pub(super) response_object: Option<Bytes>,
    pub(super) decision: Option<(&'static str, String)>,
    pub(super) details: AuditDetails,
    pub(super) omit_managed_fields: bool,
    pub(super) received: Timestamp,
    pub(super) stage_timestamp: Timestamp,
}

impl Event {
    /// Returns the approximate size of the event in memory.
    pub(super) fn approximate_size(&self) -> usize {
        let object = |o: &Option<Bytes>| o.as_ref().map_or(0, Bytes::len);
        size_of::<Self>()
            + 512
            + self.uri.len()
            + self.user_agent.len()
            + self.details.size()
            + object(&self.request_object)
            + object(&self.response_object)
    }

    /// Returns the object, or empty bytes if it is too large.
    pub(super) fn truncate_object(bytes: Bytes) -> Bytes {
        if bytes.len() <= MAX_OBJECT { bytes } else { Bytes::new() }
    }

    /// Returns the event as JSON.
    pub fn to_json(&self) -> Value {
        serde_json::to_value(self).unwrap_or_default()
    }

    /// Returns the annotations of admission and authorization.
    fn annotations(&self) -> BTreeMap<String, String> {
        let mut annotations = self.details.annotations_at(self.level);
        for value in annotations.values_mut() {
            value.truncate(value.floor_char_boundary(MAX_ANNOTATION));
        }
        if let Some((decision, reason)) = &self.decision {
            annotations.insert("authorization.k8s.io/decision".into(), (*decision).into());
            annotations.insert("authorization.k8s.io/reason".into(), truncate(reason).into());
        }
        annotations
    }

    fn request_uri(&self) -> Cow<'_, str> {
        if !self.uri.is_empty() {
            return Cow::Borrowed(&self.uri);
        }
        let a = &self.attributes;
        let mut uri =
            if a.group.is_empty() { format!("/api/{}", a.version) } else { format!("/apis/{}/{}", a.group, a.version) };
        if !a.namespace.is_empty() && a.resource != "namespaces" {
            uri += &format!("/namespaces/{}", a.namespace);
        }
        for part in [&a.resource, &a.name, &a.subresource].into_iter().filter(|p| !p.is_empty()) {
            uri += &format!("/{part}");
        }
        uri.into()
    }

    fn object_ref<'a>(&'a self, object: &'a ObjectIdentity) -> Option<ObjectReference<'a>> {
        let a = &self.attributes;
        (a.is_resource() && !a.resource.is_empty()).then(|| ObjectReference {
            api_group: &a.group,
            api_version: &a.version,
            name: if a.name.is_empty() { &object.name } else { &a.name },
            namespace: &a.namespace,
            resource: &a.resource,
            resource_version: &object.resource_version,
            subresource: &a.subresource,
            uid: &object.uid,
        })
    }

    fn status(&self) -> ResponseStatus {
        let Some(failure) = &self.failure else {
            return ResponseStatus::Success { code: self.code, metadata: NoMetadata {} };
        };
        let mut status: Value = serde_json::from_slice(&failure.to_json()).unwrap_or_default();
        if let Some(fields) = status.as_object_mut() {
            fields.remove("kind");
            fields.remove("apiVersion");
        }
        status["message"] = truncate(&failure.message).into();
        ResponseStatus::Failure(status)
    }

    fn object(&self, bytes: &[u8]) -> Option<Value> {
        let mut object: Value = serde_json::from_slice(bytes).ok()?;
        if self.omit_managed_fields {
            let strip_managed_fields = |o: &mut Value| {
                o.get_mut("metadata").and_then(Value::as_object_mut).and_then(|m| m.remove("managedFields"));
            };
            strip_managed_fields(&mut object);
            object.get_mut("items").and_then(Value::as_array_mut).into_iter().flatten().for_each(strip_managed_fields);
        }
        Some(object)
    }
}

/// Serializes the event directly, without building a `Value`, because nearly every request produces an event.
impl Serialize for Event {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (object, mut annotations) = (self.details.object(), self.annotations());
        let [request_object, response_object] = [&self.request_object, &self.response_object].map(|bytes| {
            let object = self.object(bytes.as_ref()?);
            if object.is_none() {
                annotations.insert("audit.k8s.io/truncated".into(), "true".into());
            }
            object
        });
        let fields = EventFields {
            annotations,
            api_version: "audit.k8s.io/v1",
            audit_id: &self.id,
            impersonated_user: self.impersonated_user.as_ref().map(User::new),
            kind: "Event",
            level: self.level.as_str(),
            object_ref: self.object_ref(&object),
            request_object,
            request_received_timestamp: rfc3339_micro(self.received),
            request_uri: self.request_uri(),
            response_object,
            response_status: (self.code != 0).then(|| self.status()),
            source_ips: &self.source_ips,
            stage: self.stage.as_str(),
            stage_timestamp: rfc3339_micro(self.stage_timestamp),
            user: User::new(&self.attributes.user),
            user_agent: truncate(&self.user_agent),
            verb: &self.attributes.verb,
        };
        fields.serialize(serializer)
    }
}

/// The fields of an event. The fields of this and the following types are in alphabetical order, like a `Value`'s keys.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct EventFields<'a> {
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    annotations: BTreeMap<String, String>,
    api_version: &'static str,
    #[serde(rename = "auditID")]
    audit_id: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    impersonated_user: Option<User<'a>>,
    kind: &'static str,
    level: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    object_ref: Option<ObjectReference<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    request_object: Option<Value>,
    request_received_timestamp: String,
    #[serde(rename = "requestURI")]
    request_uri: Cow<'a, str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    response_object: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    response_status: Option<ResponseStatus>,
    #[serde(rename = "sourceIPs", skip_serializing_if = "<[_]>::is_empty")]
    source_ips: &'a [IpAddr],
    stage: &'static str,
    stage_timestamp: String,
    user: User<'a>,
    #[serde(skip_serializing_if = "str::is_empty")]
    user_agent: &'a str,
    verb: &'a str,
}

/// The fields of a [`UserInfo`].
#[derive(Serialize)]
struct User<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    extra: Option<&'a BTreeMap<String, Vec<String>>>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    groups: &'a [String],
    #[serde(skip_serializing_if = "str::is_empty")]
    uid: &'a str,
    username: &'a str,
}

impl<'a> User<'a> {
    fn new(user: &'a UserInfo) -> Self {
        let extra = Some(&user.extra).filter(|extra| !extra.is_empty());
        Self { extra, groups: &user.groups, uid: &user.uid, username: &user.name }
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ObjectReference<'a> {
    #[serde(skip_serializing_if = "str::is_empty")]
    api_group: &'a str,
    api_version: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    name: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    namespace: &'a str,
    resource: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    resource_version: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    subresource: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    uid: &'a str,
}

#[derive(Serialize)]
#[serde(untagged)]
enum ResponseStatus {
    Success { code: u16, metadata: NoMetadata },
    Failure(Value),
}

/// An empty object.
#[derive(Serialize)]
struct NoMetadata {}

/// Truncates client-supplied text to `MAX_TEXT` characters.
fn truncate(text: &str) -> &str {
    if text.len() <= MAX_TEXT {
        return text;
    }
    text.char_indices().nth(MAX_TEXT).map_or(text, |(end, _)| &text[..end])
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn complete_event() -> Event {
        let user = UserInfo {
            name: "jane".into(),
            uid: "u1".into(),
            groups: vec!["dev".into(), "system:authenticated".into()],
            extra: [("scopes".to_owned(), vec!["view".to_owned()])].into(),
        };
        let attributes = Attributes {
            user: user.clone(),
            verb: "create".into(),
            group: "apps".into(),
            version: "v1".into(),
            resource: "deployments".into(),
            namespace: "shop".into(),
            ..Attributes::default()
        };
        let details = AuditDetails::default();
        details.annotate(Level::Metadata, "z.example.org/note".into(), "é\"\n".into());
        details.set_object(&json!({"metadata": {"name": "web", "uid": "1-2", "resourceVersion": "7"}}));
        Event {
            level: Level::RequestResponse,
            stage: Stage::ResponseComplete,
            id: "id".into(),
            attributes,
            impersonated_user: Some(UserInfo { name: "joe".into(), ..UserInfo::default() }),
            source_ips: vec![IpAddr::from([192, 0, 2, 7]), IpAddr::from([0, 0, 0, 0, 0, 0, 0, 1])],
            user_agent: "ü".repeat(MAX_TEXT + 1),
            code: 201,
            request_object: Some(Bytes::from_static(br#"{"b":1,"a":{"d":null,"c":[1.5]}}"#)),
            response_object: Some(Bytes::new()),
            decision: Some(("allow", "RBAC".into())),
            details,
            ..Event::default()
        }
    }

    #[test]
    fn an_event_has_all_fields() {
        let expected = json!({
            "kind": "Event", "apiVersion": "audit.k8s.io/v1", "level": "RequestResponse", "auditID": "id",
            "stage": "ResponseComplete", "requestURI": "/apis/apps/v1/namespaces/shop/deployments", "verb": "create",
            "user": {"username": "jane", "uid": "u1", "groups": ["dev", "system:authenticated"],
                "extra": {"scopes": ["view"]}},
            "impersonatedUser": {"username": "joe"},
            "sourceIPs": ["192.0.2.7", "::1"],
            "userAgent": "ü".repeat(MAX_TEXT),
            "objectRef": {"resource": "deployments", "apiVersion": "v1", "apiGroup": "apps", "namespace": "shop",
                "name": "web", "uid": "1-2", "resourceVersion": "7"},
            "responseStatus": {"metadata": {}, "code": 201},
            "requestObject": {"a": {"c": [1.5], "d": null}, "b": 1},
            "requestReceivedTimestamp": "1970-01-01T00:00:00.000000Z",
            "stageTimestamp": "1970-01-01T00:00:00.000000Z",
            "annotations": {"authorization.k8s.io/decision": "allow", "authorization.k8s.io/reason": "RBAC",
                "audit.k8s.io/truncated": "true", "z.example.org/note": "é\"\n"},
        });
        assert_eq!(complete_event().to_json(), expected);
    }

    #[test]
    fn serialization_matches_the_json_value() {
        let failure = Status::forbidden("apps", "deployments", "web", &"x".repeat(MAX_TEXT + 1));
        let forbidden = Event { code: 403, failure: Some(Box::new(failure)), ..complete_event() };
        for event in [complete_event(), forbidden, Event::default()] {
            assert_eq!(serde_json::to_string(&event).expect("JSON"), event.to_json().to_string());
        }
    }
}
