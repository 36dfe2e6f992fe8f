//! Builds the entry for one path in an OpenAPI v2 or v3 document, with its parameters and operations.

use super::common::SpecVersion;
use super::parameters::{PRETTY, Parameter};
use crate::patch::{CONTENT_TYPES, PatchType};
use kybern_json::{Map, Value, json};

const JSON: &str = "application/json";
const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";

/// An OpenAPI operation: one HTTP method on one path.
pub(super) struct Operation {
    /// The HTTP method in lower case.
    pub(super) method: &'static str,
    /// The value of `x-kubernetes-action`, or `None` for discovery operations, which have no kind.
    pub(super) action: Option<&'static str>,
    /// The value of `operationId`.
    pub(super) id: String,
    pub(super) description: String,
    /// The tag that groups operations.
    pub(super) tag: String,
    pub(super) query: &'static [Parameter],
    /// The HTTP status codes of successful responses.
    pub(super) success_codes: &'static [&'static str],
    /// The name of the definition that describes the request's body.
    pub(super) body: Option<String>,
    /// The name of the definition that describes the response. If `None`, the response is described as a plain string.
    pub(super) response: Option<String>,
    /// Group, version and kind.
    pub(super) kind: [String; 3],
    /// True for a custom resource, which supports fewer media types.
    pub(super) is_custom: bool,
}

impl Operation {
    /// Creates a discovery operation. `response` is the short name of the response's definition.
    pub(super) fn discovery(id: String, tag: String, response: Option<&str>) -> Self {
        let package = |name| if name == "Info" { "version" } else { "apis.meta.v1" };
        Self {
            method: "get",
            action: None,
            id,
            description: "Returns discovery information".to_owned(),
            tag,
            query: &[],
            success_codes: &["200"],
            body: None,
            response: response.map(|name| format!("io.k8s.apimachinery.pkg.{}.{name}", package(name))),
            kind: Default::default(),
            is_custom: false,
        }
    }

    /// Returns the media types of the request's body.
    fn consumes(&self) -> Vec<&'static str> {
        match self.action {
            Some("patch") => {
                let allowed = |patch: &PatchType| !self.is_custom || *patch != PatchType::Strategic;
                CONTENT_TYPES.iter().filter(|(_, patch)| allowed(patch)).map(|(media, _)| *media).collect()
            }
            _ if self.is_custom => vec![JSON, "application/yaml"],
            _ => vec!["*/*"],
        }
    }

    /// Returns the media types of the response.
    fn produces(&self) -> &'static [&'static str] {
        match (self.action, &self.response) {
            // `/version` and the OpenID documents are only available as JSON.
            (None, response) if response.as_ref().is_none_or(|definition| definition.ends_with(".Info")) => &[JSON],
            (Some("watch" | "watchlist"), _) if self.is_custom => &[JSON, "application/json;stream=watch"],
            _ if self.is_custom => &[JSON, "application/yaml"],
            (Some("connect"), _) => &["*/*"],
            (Some("list" | "watch" | "watchlist"), _) => &[
                JSON,
                "application/yaml",
                PROTOBUF,
                "application/json;stream=watch",
                "application/vnd.kubernetes.protobuf;stream=watch",
            ],
            (_, None) => &["text/plain", JSON, "application/yaml", PROTOBUF],
            _ => &[JSON, "application/yaml", PROTOBUF],
        }
    }
}

/// Builds the Path Item object for a path, and adds the names of the definitions that it references to
/// `referenced_definitions`.
pub(super) fn path_item(
    path: &str,
    operations: &[Operation],
    spec_version: SpecVersion,
    referenced_definitions: &mut Vec<String>,
) -> Value {
    let path_parameters = path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
    let mut parameters: Vec<Value> = path_parameters
        .map(|name| parameter(spec_version, "path", &(name, "string", "A segment of the path.")))
        .collect();
    if operations.iter().all(|o| !matches!(o.action, None | Some("connect"))) {
        parameters.push(parameter(spec_version, "query", &PRETTY));
    }
    let mut item = Map::new();
    if !parameters.is_empty() {
        item.insert("parameters".into(), parameters.into());
    }
    for operation in operations {
        referenced_definitions.extend(operation.body.iter().chain(&operation.response).cloned());
        item.insert(operation.method.into(), render_operation(operation, spec_version));
    }
    Value::Object(item)
}

fn parameter(spec_version: SpecVersion, location: &str, (name, value_type, description): &(&str, &str, &str)) -> Value {
    let mut body = json!({"name": name, "in": location, "description": description});
    if location == "path" {
        body["required"] = true.into();
    }
    match spec_version {
        SpecVersion::V2 => {
            body["type"] = (*value_type).into();
            body["uniqueItems"] = true.into();
        }
        SpecVersion::V3 => body["schema"] = json!({"type": value_type, "uniqueItems": true}),
    }
    body
}

fn render_operation(operation: &Operation, spec_version: SpecVersion) -> Value {
    let mut parameters: Vec<Value> = operation.query.iter().map(|p| parameter(spec_version, "query", p)).collect();
    let mut body = json!({
        "operationId": operation.id,
        "description": operation.description,
        "tags": [operation.tag],
    });
    if let Some(action) = operation.action {
        let [group, version, kind] = &operation.kind;
        body["x-kubernetes-action"] = action.into();
        body["x-kubernetes-group-version-kind"] = json!({"group": group, "version": version, "kind": kind});
    }
    let schema = operation.response.as_ref().map_or_else(|| json!({"type": "string"}), |d| spec_version.reference(d));
    let request_schema = operation.body.as_ref().map(|definition| spec_version.reference(definition));
    let content = |media: &[&str], schema: &Value| -> Value {
        media.iter().map(|m| ((*m).to_owned(), json!({"schema": schema}))).collect::<Map>().into()
    };
    let (response_key, response_value) = match spec_version {
        SpecVersion::V2 => {
            if let Some(schema) = request_schema {
                let required = operation.method != "delete";
                parameters.push(json!({"name": "body", "in": "body", "required": required, "schema": schema}));
            }
            body["consumes"] = json!(operation.consumes());
            body["produces"] = json!(operation.produces());
            body["schemes"] = json!(["https"]);
            ("schema", schema)
        }
        SpecVersion::V3 => {
            if let Some(schema) = request_schema {
                body["requestBody"] = json!({"content": content(&operation.consumes(), &schema)});
            }
            ("content", content(operation.produces(), &schema))
        }
    };
    // Go's types drop an empty list when they encode a document, so it would not survive a round trip.
    if !parameters.is_empty() {
        body["parameters"] = parameters.into();
    }
    let mut responses = Map::from_iter([("401".to_owned(), json!({"description": "Unauthorized"}))]);
    for code in operation.success_codes {
        let text = match *code {
            "201" => "Created",
            "202" => "Accepted",
            _ => "OK",
        };
        responses.insert((*code).into(), json!({"description": text, response_key: response_value}));
    }
    body["responses"] = responses.into();
    body
}
