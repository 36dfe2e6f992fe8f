//! Converts the selectors in a SubjectAccessReview to the string form that query parameters use.

use kybern_api::error::Status;
use kybern_json::Value;

/// Converts the `fieldSelector` in `resourceAttributes`. Requirements that a field selector cannot express (those with
/// several values, `Exists` and `DoesNotExist`) are ignored, so the review checks a broader request.
pub(super) fn field(attributes: &Value) -> Result<String, Status> {
    selector_string(attributes, "fieldSelector", |key, operator, values| match (operator, values) {
        ("In", [value]) => Some(format!("{key}={value}")),
        ("NotIn", [value]) => Some(format!("{key}!={value}")),
        _ => None,
    })
}

/// Converts the `labelSelector` in `resourceAttributes`.
pub(super) fn label(attributes: &Value) -> Result<String, Status> {
    selector_string(attributes, "labelSelector", |key, operator, values| {
        Some(match operator {
            "In" => format!("{key} in ({})", values.join(",")),
            "NotIn" => format!("{key} notin ({})", values.join(",")),
            "Exists" => key.to_owned(),
            _ => format!("!{key}"),
        })
    })
}

fn selector_string(
    attributes: &Value,
    field: &str,
    format_requirement: impl Fn(&str, &str, &[&str]) -> Option<String>,
) -> Result<String, Status> {
    let selector = &attributes[field];
    if selector.is_null() {
        return Ok(String::new());
    }
    let field_path = format!("spec.resourceAttributes.{field}");
    let bad_request = |suffix: &str| Status::bad_request(format!("{field_path}{suffix}"));
    let raw = selector["rawSelector"].as_str().unwrap_or_default();
    let requirements = selector["requirements"].as_array().map(Vec::as_slice).unwrap_or_default();
    match (raw, requirements) {
        ("", []) => {
            return Err(bad_request(": Required value: when specified, requirements or rawSelector is required"));
        }
        ("", _) => {}
        (raw, []) => return Ok(raw.to_owned()),
        _ => {
            return Err(bad_request(".rawSelector: Invalid value: may not specified at the same time as requirements"));
        }
    }
    let mut terms = Vec::new();
    for (i, requirement) in requirements.iter().enumerate() {
        let string_field = |name: &str| requirement[name].as_str().unwrap_or_default();
        let values: Vec<&str> =
            requirement["values"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
        let (key, operator) = (string_field("key"), string_field("operator"));
        if key.is_empty() {
            return Err(bad_request(&format!(".requirements[{i}].key: Required value: must be specified")));
        }
        match (operator, values.is_empty()) {
            ("In" | "NotIn", false) | ("Exists" | "DoesNotExist", true) => {}
            ("In" | "NotIn", true) => {
                let detail = "must be specified when `operator` is 'In' or 'NotIn'";
                return Err(bad_request(&format!(".requirements[{i}].values: Required value: {detail}")));
            }
            ("Exists" | "DoesNotExist", false) => {
                let detail = "may not be specified when `operator` is 'Exists' or 'DoesNotExist'";
                return Err(bad_request(&format!(".requirements[{i}].values: Forbidden: {detail}")));
            }
            _ => {
                let detail = format!("Invalid value: \"{operator}\": not a valid selector operator");
                return Err(bad_request(&format!(".requirements[{i}].operator: {detail}")));
            }
        }
        terms.extend(format_requirement(key, operator, &values));
    }
    Ok(terms.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;
    use kybern_json::json;

    #[test]
    fn selectors_are_converted_to_their_query_form() {
        let requirement =
            |key: &str, operator: &str, values: &[&str]| json!({"key": key, "operator": operator, "values": values});
        let attributes_with = |field: &str, selector: Value| json!({field: selector});
        let convert_fields = |list: Value| {
            field(&attributes_with("fieldSelector", json!({"requirements": list}))).map_err(|s| s.message)
        };
        let convert_labels = |list: Value| {
            label(&attributes_with("labelSelector", json!({"requirements": list}))).map_err(|s| s.message)
        };
        assert_eq!(field(&json!({})).unwrap(), "");
        assert_eq!(field(&attributes_with("fieldSelector", json!({"rawSelector": "a=b"}))).unwrap(), "a=b");
        assert_eq!(
            convert_fields(json!([requirement("a", "In", &["b"]), requirement("c", "NotIn", &["d"])])),
            Ok("a=b,c!=d".into())
        );
        assert_eq!(
            convert_fields(json!([requirement("a", "In", &["b", "c"]), requirement("d", "Exists", &[])])),
            Ok(String::new())
        );
        let all_operators = json!([
            requirement("a", "In", &["b", "c"]),
            requirement("d", "NotIn", &["e"]),
            requirement("f", "Exists", &[]),
            requirement("g", "DoesNotExist", &[])
        ]);
        assert_eq!(convert_labels(all_operators), Ok("a in (b,c),d notin (e),f,!g".into()));
        for invalid in [
            json!({}),
            json!({"rawSelector": "a=b", "requirements": [requirement("a", "In", &["b"])]}),
            json!({"requirements": [requirement("", "In", &["b"])]}),
            json!({"requirements": [requirement("a", "In", &[])]}),
            json!({"requirements": [requirement("a", "Exists", &["b"])]}),
            json!({"requirements": [requirement("a", "Like", &["b"])]}),
        ] {
            assert_eq!(
                label(&attributes_with("labelSelector", invalid.clone())).map_err(|s| s.code),
                Err(400),
                "{invalid}"
            );
        }
    }
}
