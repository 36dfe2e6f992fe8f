//! Defaults and allowed values for the fields in built-in definitions. They are only used in the OpenAPI documents.
//!
//! In `values.txt`, a line `=DEFINITION` is followed by one line per field: the field's name, then tab-separated parts.
//! `d:` is the default in JSON, or `-` for none. `e:` lists the field's allowed values, and `i:` the allowed values of
//! its items. A line without a field name describes the definition itself: `u:` declares a union, and lists its
//! discriminator, which may be empty, followed by its fields. If a field has no `d:` part, a required scalar defaults
//! to its zero value, and `metadata` defaults to `{}`.

use super::common::capitalize;
use kybern_api::schema::{Field, Type};
use kybern_json::{Value, json};

static VALUES_FILE: &str = include_str!("values.txt");

/// The lines of `values.txt` that belong to one definition.
#[derive(Clone, Copy)]
pub(super) struct FieldValues(&'static str);

impl FieldValues {
    pub(super) fn for_definition(definition: &str) -> Self {
        let heading = format!("\n={definition}\n");
        let lines = VALUES_FILE.find(&heading).map_or("", |start| &VALUES_FILE[start + heading.len()..]);
        Self(lines.split("\n=").next().unwrap_or_default())
    }

    /// Returns the part of a field's line that starts with `prefix`, without that prefix.
    fn part(self, field: &str, prefix: &str) -> Option<&'static str> {
        let strip_field_name = |line: &'static str| line.strip_prefix(' ')?.strip_prefix(field)?.strip_prefix('\t');
        self.0.lines().find_map(strip_field_name)?.split('\t').find_map(|text| text.strip_prefix(prefix))
    }

    /// Returns the field's default.
    pub(super) fn default(self, field: &Field) -> Option<Value> {
        match self.part(&field.name, "d:") {
            Some("-") => None,
            Some(text) => kybern_json::from_str(text).ok(),
            None if field.name == "metadata" => matches!(field.node.ty, Type::Object(_)).then(|| json!({})),
            None if field.required => zero_value(&field.node.ty),
            None => None,
        }
    }

    /// Returns the allowed values of the field.
    pub(super) fn enum_values(self, field: &str) -> Option<Value> {
        self.part(field, "e:").map(split_into_array)
    }

    /// Returns the allowed values of the field's items.
    pub(super) fn item_enum_values(self, field: &str) -> Option<Value> {
        self.part(field, "i:").map(split_into_array)
    }

    /// Returns the definition's union, which is a set of mutually exclusive fields.
    pub(super) fn union(self) -> Option<Value> {
        let (discriminator, fields) = self.part("", "u:")?.split_once(',')?;
        // The discriminator's value for a field is the field's name, capitalised.
        let fields: Value = fields.split(',').map(|field| (field.to_owned(), Value::from(capitalize(field)))).collect();
        let mut union = json!({"fields-to-discriminateBy": fields});
        if !discriminator.is_empty() {
            union["discriminator"] = discriminator.into();
        }
        Some(json!([union]))
    }
}

fn split_into_array(values: &str) -> Value {
    values.split(',').collect()
}

fn zero_value(ty: &Type) -> Option<Value> {
    match ty {
        Type::String => Some("".into()),
        Type::Int32 | Type::Int64 | Type::Number => Some(0.into()),
        Type::Boolean => Some(false.into()),
        _ => None,
    }
}
