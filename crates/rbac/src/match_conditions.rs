//! A webhook's `matchConditions`: CEL expressions that select the requests for which the webhook is called.

use crate::webhook::{field_requirements, label_requirements};
use kybern_api::attributes::Attributes;
use kybern_api::json::Json;
use kybern_cel::decl_type::{DeclType, ObjectType};
use kybern_cel::expression::{BOOL, Expression};
use kybern_cel::value::Value;
use kybern_cel::{Environment, Type};
use kybern_json::{Value as JsonValue, json};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Maximum number of conditions per webhook.
const MAX_CONDITIONS: usize = 64;

/// The compiled conditions.
#[derive(Debug)]
pub(crate) struct MatchConditions(Vec<Expression>);

impl MatchConditions {
    /// Compiles conditions that have already been validated.
    pub(crate) fn compile(sources: &[String]) -> Self {
        let env = environment();
        Self(sources.iter().map(|source| Expression::compile(source, &env, BOOL)).collect())
    }

    /// Returns true if all conditions are true, and false if any is false, even if others have errors.
    ///
    /// # Errors
    /// If a condition cannot be evaluated and none is false.
    pub(crate) fn matches(&self, attributes: &Attributes) -> Result<bool, String> {
        if self.0.is_empty() {
            return Ok(true);
        }
        let (request, mut error) = (request_variable(attributes), None);
        for condition in &self.0 {
            match condition.evaluate(&[Value::dynamic(Json::from(&request))]) {
                Ok(Value::Bool(true)) => {}
                Ok(Value::Bool(false)) => return Ok(false),
                Ok(_) => error = error.or_else(|| Some(format!("expression '{}' must be bool", condition.source))),
                Err(reason) => error = error.or(Some(reason)),
            }
        }
        error.map_or(Ok(true), Err)
    }
}

/// Validates conditions. `field_path` is their path in the configuration.
pub(crate) fn check(sources: &[String], field_path: &str) -> Result<(), String> {
    if sources.len() > MAX_CONDITIONS {
        return Err(format!("{field_path}: Too many: {}: must have at most {MAX_CONDITIONS} items", sources.len()));
    }
    let MatchConditions(compiled) = MatchConditions::compile(sources);
    let mut seen = BTreeSet::new();
    for (i, expression) in compiled.iter().enumerate() {
        let (field_path, source) = (format!("{field_path}[{i}].expression"), &expression.source);
        if source.trim().is_empty() {
            return Err(format!("{field_path}: is required"));
        }
        if !seen.insert(source) {
            return Err(format!("{field_path}: Duplicate value: {source:?}"));
        }
        if let Err(reason) = &expression.program {
            return Err(format!("{field_path}: Invalid value: {source:?}: {reason}"));
        }
    }
    Ok(())
}

fn object_type<const N: usize>(name: &str, fields: [(&str, Type); N]) -> Type {
    let (max_elements, min_size) = (0, 1);
    let fields = fields.map(|(name, ty)| (name.to_owned(), Arc::new(DeclType::simple(ty, max_elements, min_size))));
    Type::Object(Arc::new(ObjectType::new(name, fields)))
}

/// Returns the CEL environment. Its variable `request` is the spec of a SubjectAccessReview.
fn environment() -> Environment {
    let string_list = || Type::list(Type::String);
    let requirement = [("key", Type::String), ("operator", Type::String), ("values", string_list())];
    let requirements = Type::list(object_type("kubernetes.SelectorRequirement", requirement));
    let selector = |name| object_type(name, [("rawSelector", Type::String), ("requirements", requirements.clone())]);
    let resource = [
        ("namespace", Type::String),
        ("verb", Type::String),
        ("group", Type::String),
        ("version", Type::String),
        ("resource", Type::String),
        ("subresource", Type::String),
        ("name", Type::String),
        ("fieldSelector", selector("kubernetes.FieldSelectorAttributes")),
        ("labelSelector", selector("kubernetes.LabelSelectorAttributes")),
    ];
    let spec = [
        ("resourceAttributes", object_type("kubernetes.ResourceAttributes", resource)),
        (
            "nonResourceAttributes",
            object_type("kubernetes.NonResourceAttributes", [("path", Type::String), ("verb", Type::String)]),
        ),
        ("user", Type::String),
        ("groups", string_list()),
        ("extra", Type::map(Type::String, string_list())),
        ("uid", Type::String),
    ];
    Environment::new().with_schemaless_variable("request", object_type("kubernetes.SubjectAccessReviewSpec", spec))
}

/// Returns the value of the CEL variable `request`. Unlike the review that is sent to the webhook, this value includes
/// empty fields.
fn request_variable(attributes: &Attributes) -> JsonValue {
    let user = &attributes.user;
    let mut request = json!({"user": user.name, "uid": user.uid, "groups": user.groups, "extra": user.extra});
    if !attributes.is_resource() {
        request["nonResourceAttributes"] = json!({"path": attributes.path, "verb": attributes.verb});
        return request;
    }
    let mut resource = json!({
        "namespace": attributes.namespace, "verb": attributes.verb, "group": attributes.group,
        "version": attributes.version, "resource": attributes.resource, "subresource": attributes.subresource,
        "name": attributes.name,
    });
    let selectors = [
        ("fieldSelector", field_requirements(&attributes.field_selector)),
        ("labelSelector", label_requirements(&attributes.label_selector)),
    ];
    for (key, mut requirements) in selectors.into_iter().filter(|(_, requirements)| !requirements.is_empty()) {
        for requirement in requirements.iter_mut().filter(|requirement| requirement.get("values").is_none()) {
            requirement["values"] = json!([]);
        }
        resource[key] = json!({ "requirements": requirements });
    }
    request["resourceAttributes"] = resource;
    request
}

#[cfg(test)]
mod tests {
    use super::*;
    use kybern_api::attributes::UserInfo;

    fn matches(sources: &[&str], attributes: &Attributes) -> Result<bool, String> {
        let sources: Vec<String> = sources.iter().map(|source| (*source).to_owned()).collect();
        check(&sources, "conditions").expect("valid conditions");
        MatchConditions::compile(&sources).matches(attributes)
    }

    fn list_request() -> Attributes {
        Attributes {
            user: UserInfo { name: "jane".into(), groups: vec!["devs".into()], ..UserInfo::default() }.into(),
            verb: "list".into(),
            resource: "pods".into(),
            namespace: "shop".into(),
            label_selector: "app=web,tier".into(),
            ..Attributes::default()
        }
    }

    #[test]
    fn conditions_see_the_spec_of_the_review() {
        let attributes = list_request();
        for (source, expected) in [
            ("request.user == 'jane' && 'devs' in request.groups && request.uid == ''", true),
            ("has(request.resourceAttributes) && !has(request.nonResourceAttributes)", true),
            ("request.resourceAttributes.namespace == 'kube-system'", false),
            ("request.resourceAttributes.subresource == ''", true),
            (
                "request.resourceAttributes.labelSelector.requirements.exists(r, r.key == 'tier' && r.values == [])",
                true,
            ),
            ("has(request.resourceAttributes.fieldSelector)", false),
        ] {
            assert_eq!(matches(&[source], &attributes), Ok(expected), "{source}");
        }
        let non_resource_request = Attributes { path: "/metrics".into(), verb: "get".into(), ..Attributes::default() };
        assert_eq!(matches(&["request.nonResourceAttributes.path == '/metrics'"], &non_resource_request), Ok(true));
    }

    #[test]
    fn one_false_condition_wins_over_errors() {
        let attributes = list_request();
        let failing_condition = "request.nonResourceAttributes.path == '/'";
        let reason = matches(&[failing_condition, "true"], &attributes).expect_err("no such attribute");
        assert!(reason.ends_with("resulted in error: no such key: nonResourceAttributes"), "{reason}");
        assert_eq!(matches(&[failing_condition, "false"], &attributes), Ok(false));
        assert_eq!(matches(&[], &attributes), Ok(true));
    }

    #[test]
    fn errors_contain_the_field_path() {
        for (sources, expected) in [
            (vec!["true", "true"], "conditions[1].expression: Duplicate value"),
            (vec![" "], "conditions[0].expression: is required"),
            (
                vec!["request.user"],
                "conditions[0].expression: Invalid value: \"request.user\": must evaluate to bool but got string",
            ),
            (vec!["request.name == ''"], "undefined field 'name'"),
            (vec!["true"; 65], "conditions: Too many: 65"),
        ] {
            let sources: Vec<String> = sources.into_iter().map(str::to_owned).collect();
            let error = check(&sources, "conditions").expect_err("invalid conditions");
            assert!(error.contains(expected), "{error}");
        }
    }
}
