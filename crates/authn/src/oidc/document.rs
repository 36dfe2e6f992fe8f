//! The representation of claims and users in CEL expressions.

use kybern_api::json::{Json, JsonList, JsonObject};
use kybern_cel::decl_type::escape;
use kybern_json::{Map, Value};

/// A JSON document as Kubernetes passes it to expressions: numbers are doubles, and fields are also found by their
/// escaped names, so that `claims.kubernetes__dot__io` is the claim `kubernetes.io`.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Document {
    Null,
    Bool(bool),
    Number(f64),
    String(String),
    List(Items),
    Object(Fields),
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct Items(Vec<Document>);

#[derive(Debug, Clone, PartialEq)]
pub(super) struct Fields(Vec<(String, Document)>);

impl Document {
    /// Returns the document in the form that the CEL evaluator reads.
    pub(super) fn as_json(&self) -> Json<'_> {
        match self {
            Self::Null => Json::Null,
            Self::Bool(flag) => Json::Bool(*flag),
            Self::Number(number) => Json::Float(*number),
            Self::String(text) => Json::String(text),
            Self::List(items) => Json::List(items),
            Self::Object(fields) => Json::Object(fields),
        }
    }
}

impl From<&Value> for Document {
    fn from(value: &Value) -> Self {
        match value {
            Value::Null => Self::Null,
            Value::Bool(flag) => Self::Bool(*flag),
            Value::Number(number) => Self::Number(number.as_f64().unwrap_or(f64::NAN)),
            Value::String(text) => Self::String(text.clone()),
            Value::Array(items) => Self::List(Items(items.iter().map(Self::from).collect())),
            Value::Object(fields) => fields.into(),
        }
    }
}

impl From<&Map> for Document {
    fn from(fields: &Map) -> Self {
        Self::Object(Fields(fields.iter().map(|(name, value)| (name.clone(), value.into())).collect()))
    }
}

impl JsonList for Items {
    fn len(&self) -> usize {
        self.0.len()
    }
    fn item(&self, index: usize) -> Option<Json<'_>> {
        self.0.get(index).map(Document::as_json)
    }
}

impl JsonObject for Fields {
    fn len(&self) -> usize {
        self.0.len()
    }
    fn field(&self, name: &str) -> Option<Json<'_>> {
        let matches_when_escaped =
            |field: &str| name.contains("__") && escape(field).is_some_and(|escaped| escaped == name);
        let found = self.0.iter().find(|(field, _)| field == name || matches_when_escaped(field));
        found.map(|(_, value)| value.as_json())
    }
    fn fields(&self) -> Box<dyn Iterator<Item = (&str, Json<'_>)> + '_> {
        Box::new(self.0.iter().map(|(name, value)| (name.as_str(), value.as_json())))
    }
}
