//! Validates the schema in a CustomResourceDefinition: it must be structural, its defaults must be valid, and its CEL
//! rules must compile and stay within cost limits.

use super::list_types::check_list_type;
use super::rules::check_rules;
use crate::normalize::prune;
use crate::path::Path;
use crate::pattern::PatternCache;
use crate::rules::Rules;
use crate::schema::{Schema, Type};
use crate::validation::{ValidationErrors, validate};
use kybern_api::error::Cause;
use kybern_api::json::Json;
use kybern_api::tree::{flag, list, text};
use kybern_json::Value;

/// Maximum depth of a schema.
const MAX_DEPTH: usize = 100;
/// Validation stops after this many errors.
const MAX_CAUSES: usize = 1_000;
/// Total cost budget for running CEL rules on all defaults in a schema.
const DEFAULTS_COST_BUDGET: u64 = 10_000_000;

/// Fields that the root object always has. A schema may declare them only in a restricted form.
const TYPE_AND_METADATA: [&str; 3] = ["apiVersion", "kind", "metadata"];

/// The only keywords that the root of a schema may use if the resource has a status subresource.
const ROOT_KEYWORDS: [&str; 22] = [
    "description",
    "type",
    "format",
    "title",
    "maximum",
    "exclusiveMaximum",
    "minimum",
    "exclusiveMinimum",
    "maxLength",
    "minLength",
    "pattern",
    "maxItems",
    "minItems",
    "uniqueItems",
    "multipleOf",
    "required",
    "items",
    "properties",
    "externalDocs",
    "example",
    "x-kubernetes-preserve-unknown-fields",
    "x-kubernetes-validations",
];

const UNSUPPORTED_KEYWORDS: [&str; 6] =
    ["id", "additionalItems", "patternProperties", "definitions", "dependencies", "$ref"];

/// Keywords that are forbidden inside `allOf`, `anyOf`, `oneOf` and `not`, each with the word that completes its error
/// message ("must be empty", "must be undefined" or "must be false").
const FORBIDDEN_IN_COMBINATIONS: [(&str, &str); 13] = [
    ("type", "empty"),
    ("title", "empty"),
    ("description", "empty"),
    ("x-kubernetes-list-map-keys", "empty"),
    ("x-kubernetes-validations", "empty"),
    ("additionalProperties", "undefined"),
    ("default", "undefined"),
    ("x-kubernetes-list-type", "undefined"),
    ("x-kubernetes-map-type", "undefined"),
    ("nullable", "false"),
    ("x-kubernetes-preserve-unknown-fields", "false"),
    ("x-kubernetes-embedded-resource", "false"),
    ("x-kubernetes-int-or-string", "false"),
];

/// Validates the schema of a version. `patterns` is shared between the versions of a definition, which often repeat the
/// same regular expressions.
pub(super) fn check_schema(
    json: &Value,
    has_status: bool,
    patterns: &PatternCache,
    path: &Path<'_>,
    causes: &mut Vec<Cause>,
) {
    if depth(json) > MAX_DEPTH {
        return causes
            .push(path.invalid_without_value(format_args!("must not be nested deeper than {MAX_DEPTH} levels")));
    }
    let previous_cause_count = causes.len();
    if has_status
        && let Some(fields) = json.as_object()
        && fields.iter().any(|(name, value)| !ROOT_KEYWORDS.contains(&name.as_str()) && !is_empty(value))
    {
        let message = format!(
            "only {ROOT_KEYWORDS:?} fields are allowed at the root of the schema if the status subresource is enabled"
        );
        causes.push(path.invalid_without_value(message));
    }
    if json["nullable"] == true {
        causes.push(path.field("nullable").forbidden("nullable cannot be true at the root"));
    }
    SchemaNode { json, level: Level::Root, in_metadata: false, patterns }.check(path, causes);
    if causes.len() > previous_cause_count {
        return;
    }
    let schema = Schema::parse_with(json, patterns);
    let (is_resource, is_root) = (true, true);
    let rules = Rules::compile(&schema, is_resource);
    DefaultsValidator { remaining_cost: DEFAULTS_COST_BUDGET, causes }.check(&schema, rules.as_ref(), is_root, path);
    if causes.len() == previous_cause_count && schema.has_rules {
        check_rules(&schema, rules.as_ref(), path, causes);
    }
}

/// Returns the depth of a schema. Avoids recursion, because unvalidated input could overflow the stack.
fn depth(json: &Value) -> usize {
    let mut deepest = 0;
    let mut pending = vec![(json, 1)];
    while let Some((value, level)) = pending.pop() {
        deepest = deepest.max(level);
        if level > 4 * MAX_DEPTH {
            return usize::MAX;
        }
        match value {
            Value::Array(items) => pending.extend(items.iter().map(|item| (item, level + 1))),
            Value::Object(fields) => pending.extend(fields.values().map(|field| (field, level + 1))),
            _ => {}
        }
    }
    // Each level of a schema takes two levels of JSON: `properties` and the property's name.
    deepest / 2
}

#[derive(Clone, Copy, PartialEq)]
enum Level {
    Root,
    Item,
    Field,
}

/// Says whether a nested schema may contain the `anyOf` that describes an int-or-string value.
#[derive(Clone, Copy, PartialEq)]
enum IntOrStringAnyOf {
    Allowed,
    Forbidden,
}

#[derive(Clone, Copy)]
struct SchemaNode<'j> {
    json: &'j Value,
    level: Level,
    /// True inside the root's `apiVersion`, `kind` or `metadata`, where embedded resources are forbidden.
    in_metadata: bool,
    patterns: &'j PatternCache,
}

/// Returns true for values that are equivalent to an absent value.
fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => true,
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        _ => false,
    }
}

pub(super) fn non_null<'j>(json: &'j Value, name: &str) -> Option<&'j Value> {
    json.get(name).filter(|value| !value.is_null())
}

impl SchemaNode<'_> {
    fn check(self, path: &Path<'_>, causes: &mut Vec<Cause>) {
        if causes.len() > MAX_CAUSES {
            return;
        }
        let json = self.json;
        self.check_unsupported_keywords(path, causes);
        self.check_type(path, causes);
        self.check_extensions(path, causes);
        check_list_type(json, path, causes);
        self.check_combinations(path, causes);
        if let Some(items) = non_null(json, "items") {
            SchemaNode { json: items, level: Level::Item, ..self }.check(&path.field("items"), causes);
        }
        if let Some(additional) = non_null(json, "additionalProperties") {
            let field_path = path.field("additionalProperties");
            if self.level == Level::Root {
                causes.push(field_path.forbidden("must not be used at the root"));
            }
            let has_properties = non_null(json, "properties").and_then(Value::as_object).is_some_and(|p| !p.is_empty());
            if has_properties && *additional != Value::Bool(true) {
                causes.push(field_path.forbidden("additionalProperties and properties are mutual exclusive"));
            }
            if additional.is_object() {
                SchemaNode { json: additional, level: Level::Field, ..self }.check(&field_path, causes);
            }
        }
        let properties_path = path.field("properties");
        for (name, property) in non_null(json, "properties").and_then(Value::as_object).into_iter().flatten() {
            let is_metadata = self.level == Level::Root && TYPE_AND_METADATA.contains(&name.as_str());
            let field_path = properties_path.key(name);
            if is_metadata && non_null(property, "default").is_some() {
                causes.push(field_path.field("default").forbidden(format_args!("must not be set in top-level {name}")));
            }
            if name == "metadata" && self.level == Level::Root {
                check_root_metadata(property, &field_path, causes);
            }
            let in_metadata = self.in_metadata || is_metadata;
            SchemaNode { json: property, level: Level::Field, in_metadata, ..self }.check(&field_path, causes);
        }
    }

    fn check_unsupported_keywords(self, path: &Path<'_>, causes: &mut Vec<Cause>) {
        for name in UNSUPPORTED_KEYWORDS {
            if non_null(self.json, name).is_some_and(|value| value != "") {
                causes.push(path.field(name).forbidden(format_args!("{name} is not supported")));
            }
        }
        if flag(self.json, "uniqueItems") {
            let message = "uniqueItems cannot be set to true since the runtime complexity becomes quadratic";
            causes.push(path.field("uniqueItems").forbidden(message));
        }
        if self.json["items"].is_array() {
            causes.push(path.field("items").forbidden("items must be a schema object and not an array"));
        }
        check_pattern(self.json, self.patterns, path, causes);
    }

    fn check_type(self, path: &Path<'_>, causes: &mut Vec<Cause>) {
        let (json, ty) = (self.json, text(self.json, "type"));
        let field_path = path.field("type");
        let may_omit_type =
            flag(json, "x-kubernetes-int-or-string") || flag(json, "x-kubernetes-preserve-unknown-fields");
        match ty {
            "" if flag(json, "x-kubernetes-embedded-resource") => {
                causes.push(field_path.required("must be object if x-kubernetes-embedded-resource is true"));
            }
            "" if may_omit_type => {}
            "" => causes.push(field_path.required(match self.level {
                Level::Root => "must not be empty at the root",
                Level::Item => "must not be empty for specified array items",
                Level::Field => "must not be empty for specified object fields",
            })),
            "null" => causes.push(field_path.forbidden("type cannot be set to null, use nullable as an alternative")),
            _ if Type::parse(ty).is_none() => {
                let supported = Type::ALL.map(|(name, _)| format!("{name:?}"));
                causes.push(field_path.unsupported(format_args!("{ty:?}"), &supported));
            }
            "array" if non_null(json, "items").is_none() => {
                causes.push(path.field("items").required("must be specified"))
            }
            _ if self.level == Level::Root && ty != "object" => {
                causes.push(field_path.invalid(format_args!("{ty:?}"), "must be object at the root"));
            }
            _ => {}
        }
    }

    fn check_extensions(self, path: &Path<'_>, causes: &mut Vec<Cause>) {
        let json = self.json;
        let preserve_keyword = "x-kubernetes-preserve-unknown-fields";
        if json.get(preserve_keyword) == Some(&Value::Bool(false)) {
            causes.push(path.field(preserve_keyword).invalid("false", "must be true or undefined"));
        }
        let embedded_keyword = "x-kubernetes-embedded-resource";
        if flag(json, "x-kubernetes-int-or-string") {
            for name in [preserve_keyword, embedded_keyword] {
                if flag(json, name) {
                    let message = "must be false if x-kubernetes-int-or-string is true";
                    causes.push(path.field(name).invalid("true", message));
                }
            }
        }
        if !flag(json, embedded_keyword) {
            return;
        }
        if self.in_metadata {
            causes.push(path.field(embedded_keyword).forbidden("must not be used inside of resource meta"));
        }
        if non_null(json, "additionalProperties").is_some() {
            let message = "must not be used if x-kubernetes-embedded-resource is set";
            causes.push(path.field("additionalProperties").forbidden(message));
        }
        let properties = non_null(json, "properties").and_then(Value::as_object);
        if !flag(json, preserve_keyword) && properties.is_none_or(kybern_json::Map::is_empty) {
            let message = "must not be empty if x-kubernetes-embedded-resource is true without \
                           x-kubernetes-preserve-unknown-fields";
            causes.push(path.field("properties").required(message));
        }
    }

    /// Validates `allOf`, `anyOf`, `oneOf` and `not`, which may restrict values but not declare fields.
    fn check_combinations(self, path: &Path<'_>, causes: &mut Vec<Cause>) {
        for name in ["allOf", "anyOf", "oneOf"] {
            let field_path = path.field(name);
            let schemas = list(self.json, name);
            if name == "anyOf" && is_int_or_string(schemas) {
                continue;
            }
            for (index, schema) in schemas.iter().enumerate() {
                let int_or_string =
                    if name == "allOf" && index == 0 { IntOrStringAnyOf::Allowed } else { IntOrStringAnyOf::Forbidden };
                self.check_nested_schema(schema, int_or_string, path, &field_path.index(index), causes);
            }
        }
        if let Some(not) = non_null(self.json, "not") {
            self.check_nested_schema(not, IntOrStringAnyOf::Forbidden, path, &path.field("not"), causes);
        }
    }

    /// Validates a schema inside this node's `allOf`, `anyOf`, `oneOf` or `not`. `node_path` is the path of this node,
    /// and `path` is the path of the nested schema.
    fn check_nested_schema(
        self,
        json: &Value,
        int_or_string: IntOrStringAnyOf,
        node_path: &Path<'_>,
        path: &Path<'_>,
        causes: &mut Vec<Cause>,
    ) {
        check_structural(json, path, causes);
        check_pattern(json, self.patterns, path, causes);
        let (properties_path, outer_properties_path) = (path.field("properties"), node_path.field("properties"));
        for (name, property) in non_null(json, "properties").and_then(Value::as_object).into_iter().flatten() {
            let (field_path, outer_path) = (properties_path.key(name), outer_properties_path.key(name));
            match self.json.get("properties").and_then(|properties| properties.get(name)) {
                _ if name == "metadata" => {
                    causes.push(field_path.forbidden("must not be specified in a nested context"))
                }
                Some(outer) => SchemaNode { json: outer, ..self }.check_nested_schema(
                    property,
                    IntOrStringAnyOf::Forbidden,
                    &outer_path,
                    &field_path,
                    causes,
                ),
                None => causes.push(outer_path.required(&format!("because it is defined in {field_path}"))),
            }
        }
        if let Some(items) = non_null(json, "items") {
            let (field_path, outer_path) = (path.field("items"), node_path.field("items"));
            match non_null(self.json, "items") {
                Some(outer) => SchemaNode { json: outer, ..self }.check_nested_schema(
                    items,
                    IntOrStringAnyOf::Forbidden,
                    &outer_path,
                    &field_path,
                    causes,
                ),
                None => causes.push(outer_path.required(&format!("because it is defined in {field_path}"))),
            }
        }
        for name in ["allOf", "anyOf", "oneOf"] {
            let schemas = list(json, name);
            if name == "anyOf" && int_or_string == IntOrStringAnyOf::Allowed && is_int_or_string(schemas) {
                continue;
            }
            let field_path = path.field(name);
            for (index, schema) in schemas.iter().enumerate() {
                self.check_nested_schema(
                    schema,
                    IntOrStringAnyOf::Forbidden,
                    node_path,
                    &field_path.index(index),
                    causes,
                );
            }
        }
        if let Some(not) = non_null(json, "not") {
            self.check_nested_schema(not, IntOrStringAnyOf::Forbidden, node_path, &path.field("not"), causes);
        }
    }
}

fn check_pattern(json: &Value, patterns: &PatternCache, path: &Path<'_>, causes: &mut Vec<Cause>) {
    let source = text(json, "pattern");
    if source.is_empty() {
        return;
    }
    let pattern = patterns.get(source);
    if let Err(error) = pattern.compiled() {
        let message = format!("must be a valid regular expression, but isn't: {error}");
        causes.push(path.field("pattern").invalid(format_args!("{:?}", pattern.source()), message));
    }
}

/// Checks that the schema of the root's metadata restricts only `name` and `generateName`.
fn check_root_metadata(metadata: &Value, path: &Path<'_>, causes: &mut Vec<Cause>) {
    let properties = non_null(metadata, "properties").and_then(Value::as_object);
    let has_only_names =
        properties.is_none_or(|fields| fields.keys().all(|name| name == "name" || name == "generateName"));
    let allowed_keywords = ["type", "properties", "default", "description"];
    let has_other_keywords =
        metadata.as_object().is_some_and(|fields| fields.keys().any(|name| !allowed_keywords.contains(&name.as_str())));
    if !has_only_names || has_other_keywords {
        let message =
            "must not specify anything other than name and generateName, but metadata is implicitly specified";
        causes.push(path.forbidden(message));
    }
}

/// Reports keywords that are forbidden inside `allOf`, `anyOf`, `oneOf` and `not`.
fn check_structural(json: &Value, path: &Path<'_>, causes: &mut Vec<Cause>) {
    for (name, expected) in FORBIDDEN_IN_COMBINATIONS {
        if non_null(json, name).is_some_and(|value| expected == "undefined" || !is_empty(value)) {
            causes.push(path.field(name).forbidden(format_args!("must be {expected} to be structural")));
        }
    }
}

/// Recognises `anyOf: [{type: integer}, {type: string}]`, which is allowed for int-or-string values.
fn is_int_or_string(schemas: &[Value]) -> bool {
    let only_type = |schema: &Value, ty: &str| *schema == kybern_json::json!({"type": ty});
    matches!(schemas, [a, b] if only_type(a, "integer") && only_type(b, "string"))
}

/// Validates each default against its own schema.
struct DefaultsValidator<'c> {
    /// Remaining cost budget for CEL rules.
    remaining_cost: u64,
    causes: &'c mut Vec<Cause>,
}

impl DefaultsValidator<'_> {
    fn check(&mut self, schema: &Schema, rules: Option<&Rules>, is_root: bool, path: &Path<'_>) {
        if let Some(default) = schema.default.as_deref() {
            self.check_default(schema, rules, default, &path.field("default"));
        }
        let child_is_root = false;
        // Kubernetes does not validate defaults below `additionalProperties`.
        if let Some(items) = &schema.items {
            self.check(items, rules.and_then(Rules::element), child_is_root, &path.field("items"));
        }
        let properties_path = path.field("properties");
        for (name, property) in &schema.properties {
            if !is_root || !TYPE_AND_METADATA.contains(&name.as_str()) {
                let property_rules = rules.and_then(|rules| rules.property(name));
                self.check(property, property_rules, child_is_root, &properties_path.key(name));
            }
        }
    }

    fn check_default(&mut self, schema: &Schema, rules: Option<&Rules>, default: &Value, path: &Path<'_>) {
        let mut pruned = default.clone();
        prune(schema, &mut pruned, schema.embedded_resource, &mut |_| {});
        if pruned != *default {
            self.causes.push(path.invalid(default, "must not have unknown fields"));
        }
        let mut errors = ValidationErrors::default();
        validate(schema, Json::from(default), None, path, &mut errors);
        let is_valid = errors.causes.is_empty();
        self.causes.extend(errors.causes);
        let Some(rules) = rules.filter(|_| is_valid && self.remaining_cost > 0) else { return };
        // The default must pass the rules both on create and on an update that leaves it unchanged.
        for old in [None, Some(Json::from(default))] {
            let causes = rules.evaluate_with_budget(Json::from(default), old, path, &mut self.remaining_cost).causes;
            if !causes.is_empty() {
                return self.causes.extend(causes);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kybern_json::json;

    fn error_messages(schema: &Value) -> Vec<String> {
        let mut causes = Vec::new();
        check_schema(schema, false, &PatternCache::default(), &Path::ROOT.field("s"), &mut causes);
        causes.into_iter().map(|cause| format!("{}: {}", cause.field, cause.message)).collect()
    }

    #[test]
    fn schemas_must_be_structural() {
        let field = |schema: Value| json!({"type": "object", "properties": {"a": schema}});
        let cases = [
            (json!({}), "s.type: Required value: must not be empty at the root"),
            (json!({"type": "array", "items": {"type": "string"}}), "must be object at the root"),
            (field(json!({})), "s.properties[a].type: Required value: must not be empty for specified object fields"),
            (field(json!({"type": "array"})), "s.properties[a].items: Required value: must be specified"),
            (field(json!({"type": "string", "pattern": "("})), "must be a valid regular expression, but isn't: "),
            (field(json!({"type": "object", "anyOf": [{"type": "string"}]})), "must be empty to be structural"),
            (field(json!({"type": "integer", "default": "x"})), "s.properties[a].default: Invalid value: \"string\""),
            (
                field(json!({"type": "array", "x-kubernetes-list-type": "map", "items": {"type": "object"}})),
                "must not be empty if x-kubernetes-list-type is map",
            ),
            (json!({"type": "object", "additionalProperties": {"type": "string"}}), "must not be used at the root"),
        ];
        for (schema, expected) in cases {
            let errors = error_messages(&schema);
            assert!(errors.iter().any(|text| text.contains(expected)), "{schema}: {errors:?}");
        }
        let nested = |schema: Value| json!({"type": "object", "allOf": [schema]});
        let rule = json!({"x-kubernetes-validations": [{"rule": "true"}]});
        assert_eq!(error_messages(&field(nested(json!({"pattern": "("})))).len(), 1);
        let expected = "s.properties[a].allOf[0].x-kubernetes-validations: Forbidden: must be empty to be structural";
        assert_eq!(error_messages(&field(nested(rule))), [expected]);
        let int_or_string =
            json!({"x-kubernetes-int-or-string": true, "anyOf": [{"type": "integer"}, {"type": "string"}]});
        assert_eq!(error_messages(&field(int_or_string)), Vec::<String>::new());
    }

    #[test]
    fn each_distinct_pattern_is_compiled_once() {
        let schema = json!({"type": "object", "properties": {"a": {"type": "string"},
            "b": {"type": "string", "pattern": "^b+$"}, "c": {"type": "string", "pattern": "^b+$"}}});
        let (patterns, mut causes) = (PatternCache::default(), Vec::new());
        check_schema(&schema, false, &patterns, &Path::ROOT, &mut causes);
        assert_eq!((causes, patterns.sources()), (Vec::new(), vec!["^b+$".into()]));
    }

    #[test]
    fn defaults_must_pass_cel_rules() {
        let errors_for = |default: Value, rule: Value| {
            error_messages(&json!({"type": "object", "properties": {"a": {"type": "object", "default": default,
                "properties": {"b": {"type": "integer", "x-kubernetes-validations": [rule]}}}}}))
        };
        let expected = "s.properties[a].default.b: Invalid value: 2: failed rule: self < 2";
        assert_eq!(errors_for(json!({"b": 2}), json!({"rule": "self < 2"})), [expected]);
        assert_eq!(errors_for(json!({"b": 1}), json!({"rule": "self < 2"})), Vec::<String>::new());
        assert_eq!(
            errors_for(json!({"b": 1}), json!({"rule": "self > oldSelf"})).len(),
            1,
            "an unchanged default must pass too"
        );
    }

    #[test]
    fn rules_that_run_on_defaults_share_a_budget() {
        let expensive = json!({"type": "integer", "default": 1, "x-kubernetes-validations": [
            {"rule": "lists.range(900000).size() > self"}]});
        let properties: kybern_json::Map = (0..30).map(|number| (format!("p{number}"), expensive.clone())).collect();
        let errors = error_messages(&json!({"type": "object", "properties": properties}));
        assert_eq!(errors.len(), 1, "{errors:?}");
        assert!(errors[0].contains("running out of cost budget"), "{errors:?}");
    }

    #[test]
    fn rules_must_compile_and_be_cheap() {
        let with_rule = |rule: &str, list: Value| {
            json!({"type": "object", "x-kubernetes-validations": [{"rule": rule}],
                "properties": {"l": list}})
        };
        let string_list = json!({"type": "array", "items": {"type": "string"}});
        let errors = error_messages(&with_rule("self.foo == 1", string_list.clone()));
        assert!(errors[0].contains("compilation failed: ERROR: <input>:1:5: undefined field 'foo'"), "{errors:?}");
        let errors = error_messages(&with_rule("self.l.all(a, self.l.all(b, a != b))", string_list));
        assert!(errors[0].contains("estimated rule cost exceeds budget by factor of more than 100x"), "{errors:?}");
        let short_list = json!({"type": "array", "maxItems": 10, "items": {"type": "string", "maxLength": 10}});
        assert_eq!(
            error_messages(&with_rule("self.l.all(a, self.l.all(b, a != b))", short_list)),
            Vec::<String>::new()
        );
        let errors =
            error_messages(&json!({"type": "object", "properties": {"l": {"type": "array", "maxItems": 5, "items": {
            "type": "string", "maxLength": 5, "x-kubernetes-validations": [{"rule": "self == oldSelf"}]}}}}));
        assert!(errors[0].contains("uncorrelatable portion of the schema within s.properties[l]"), "{errors:?}");
    }

    #[test]
    fn field_declared_in_a_combination_must_also_be_declared_outside_it() {
        let schema = json!({"type": "object", "properties": {"a": {"type": "object"}},
            "anyOf": [{"properties": {"a": {"properties": {"b": {}}}}}]});
        let expected = "s.properties[a].properties[b]: Required value: because it is defined in \
                        s.anyOf[0].properties[a].properties[b]";
        assert_eq!(error_messages(&schema), [expected]);
    }
}
