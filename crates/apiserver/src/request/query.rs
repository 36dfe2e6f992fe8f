//! Query parameters, decoded once.

use kybern_api::error::{Cause, Reason, Status};
use kybern_json::Value;

/// Decoded parameters in the order sent.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Query(Vec<(String, String)>);

impl Query {
    /// Decodes a query string.
    pub fn parse(text: Option<&str>) -> Self {
        match text {
            Some(t) if !t.is_empty() => Self(form_urlencoded::parse(t.as_bytes()).into_owned().collect()),
            _ => Self::default(),
        }
    }

    /// Creates a query from decoded pairs.
    pub fn from_pairs(pairs: Vec<(String, String)>) -> Self {
        Self(pairs)
    }

    /// Returns the first value of a parameter; an empty one counts as absent.
    pub fn get(&self, key: &str) -> Option<&str> {
        self.first(key).filter(|v| !v.is_empty())
    }

    /// Returns all parameters in the order sent.
    pub fn pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(k, v)| (k.as_str(), v.as_str()))
    }

    /// Returns all values of a parameter.
    pub fn values<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter(move |(k, _)| k == key).map(|(_, v)| v.as_str())
    }

    /// True when the parameter is present, even if empty.
    pub fn contains(&self, key: &str) -> bool {
        self.0.iter().any(|(k, _)| k == key)
    }

    /// Reads a parameter as a boolean: true if it is present and is neither `0` nor `false`, as in Kubernetes.
    pub fn flag(&self, key: &str) -> bool {
        self.first(key).is_some_and(|v| v != "0" && !v.eq_ignore_ascii_case("false"))
    }

    /// Returns the first value of a parameter, which may be empty.
    fn first(&self, key: &str) -> Option<&str> {
        self.0.iter().find(|(k, _)| k == key).map(|(_, v)| v.as_str())
    }

    /// Like `flag`, but returns `None` if the parameter is absent.
    pub fn optional_flag(&self, key: &str) -> Option<bool> {
        self.contains(key).then(|| self.flag(key))
    }

    /// Reads a parameter as an integer. Returns `None` if it is absent.
    ///
    /// # Errors
    /// 400 if the value is empty or not an integer.
    pub fn integer(&self, key: &str) -> Result<Option<i64>, Status> {
        let Some(text) = self.first(key) else { return Ok(None) };
        text.parse()
            .map(Some)
            .map_err(|_| Status::bad_request(format!("invalid value for {key}: \"{text}\" is not an integer")))
    }
}

/// Returns 422 for an invalid field in the options of a request. `kind` names the options, as in the message
/// `ListOptions.meta.k8s.io "" is invalid: ...`.
pub fn invalid_option(kind: &str, field: &str, reason: &str, message: String) -> Status {
    let cause = Cause { reason: reason.into(), message, field: field.into() };
    Status::invalid("meta.k8s.io", kind, "", vec![cause])
}

/// Returns 422 for a value that is not one of the supported values.
pub fn unsupported_option(kind: &str, field: &str, value: impl Into<Value>, supported: &[&str]) -> Status {
    let list: Vec<String> = supported.iter().map(|s| format!("\"{s}\"")).collect();
    let message = format!("Unsupported value: {}: supported values: {}", value.into(), list.join(", "));
    invalid_option(kind, field, "FieldValueNotSupported", message)
}

/// Parses a resourceVersion parameter: a decimal number.
///
/// # Errors
/// 400 for anything else.
pub fn parse_revision(text: &str) -> Result<u64, Status> {
    text.parse()
        .map_err(|_| Status::new(Reason::BadRequest, format!("invalid resource version: \"{text}\": invalid syntax")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_values_are_allowed_except_for_integers() {
        let query = Query::parse(Some("limit=&watch=&pretty=False&continue="));
        assert!(query.flag("watch") && !query.flag("pretty"));
        assert_eq!(query.get("continue"), None);
        assert_eq!(query.integer("limit").map_err(|s| s.code), Err(400));
        assert_eq!(query.integer("timeoutSeconds"), Ok(None));
    }
}
