//! RBAC policy rules, and how they match requests.

use kybern_api::attributes::Attributes;
use serde::{Deserialize, Serialize};

/// The wildcard.
const WILDCARD: &str = "*";

/// A PolicyRule.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Rule {
    /// Verbs.
    pub verbs: Vec<String>,
    /// API groups. The core group is the empty string.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub api_groups: Vec<String>,
    /// Resources: `pods`, `pods/log`, `*/scale`, `*`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub resources: Vec<String>,
    /// Object names. If empty, the rule applies to all names, and to requests without a name.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub resource_names: Vec<String>,
    /// URL paths. A final `*` matches any suffix.
    #[serde(rename = "nonResourceURLs", skip_serializing_if = "Vec::is_empty")]
    pub non_resource_urls: Vec<String>,
}

impl Rule {
    /// Returns true if the rule allows the request.
    pub fn covers(&self, request: &Attributes) -> bool {
        if !covers_value(&self.verbs, &request.verb) {
            return false;
        }
        if !request.is_resource() {
            return self.non_resource_urls.iter().any(|pattern| covers_path(pattern, &request.path));
        }
        covers_value(&self.api_groups, &request.group)
            && self.resources.iter().any(|pattern| covers_resource(pattern, &request.resource, &request.subresource))
            && (self.resource_names.is_empty() || self.resource_names.contains(&request.name))
    }
}

/// Returns the rules of a Role or ClusterRole. Malformed rules grant nothing.
pub fn rules_of(role: &kybern_json::Value) -> Vec<Rule> {
    role.get("rules").and_then(|rules| Vec::<Rule>::deserialize(rules).ok()).unwrap_or_default()
}

pub(crate) fn covers_value(list: &[String], value: &str) -> bool {
    list.iter().any(|item| item == WILDCARD || item == value)
}

pub(crate) fn covers_path(pattern: &str, path: &str) -> bool {
    match pattern.strip_suffix(WILDCARD) {
        Some(prefix) => path.starts_with(prefix),
        None => pattern == path,
    }
}

/// Returns true if `pattern` matches the resource. An access review may pass `pods/status` as the resource, with an
/// empty subresource.
pub(crate) fn covers_resource(pattern: &str, resource: &str, subresource: &str) -> bool {
    if pattern == WILDCARD {
        return true;
    }
    if subresource.is_empty() {
        return pattern == resource;
    }
    let matches_parent = |parent: &str| parent == WILDCARD || parent == resource;
    pattern.split_once('/').is_some_and(|(parent, sub)| sub == subresource && matches_parent(parent))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(text: &str) -> Rule {
        // Format: verbs | groups | resources | names | URLs
        let parts: Vec<Vec<String>> =
            text.split('|').map(|p| p.split_whitespace().map(|w| w.replace("core", "")).collect()).collect();
        let part = |i: usize| parts.get(i).cloned().unwrap_or_default();
        Rule {
            verbs: part(0),
            api_groups: part(1),
            resources: part(2),
            resource_names: part(3),
            non_resource_urls: part(4),
        }
    }

    fn request(text: &str) -> Attributes {
        // Format: `VERB GROUP RESOURCE SUBRESOURCE NAME`, where `-` means empty, or `VERB PATH`
        let words: Vec<&str> = text.split_whitespace().collect();
        let word = |i: usize| words.get(i).map_or(String::new(), |w| w.replace('-', "").replace("core", ""));
        if words[1].starts_with('/') {
            return Attributes { verb: word(0), path: words[1].into(), ..Attributes::default() };
        }
        Attributes {
            verb: word(0),
            group: word(1),
            resource: word(2),
            subresource: word(3),
            name: word(4),
            ..Attributes::default()
        }
    }

    #[test]
    fn rule_covers_only_matching_requests() {
        let cases = [
            ("get list|core|pods", "get core pods", true),
            ("get list|core|pods", "get core pods - web", true),
            ("get list|core|pods", "watch core pods", false),
            ("get list|core|pods", "get apps pods", false),
            ("get|core|pods", "get core pods log", false),
            ("get|core|pods/log", "get core pods log", true),
            ("get|core|pods/log", "get core pods", false),
            ("get|core|pods/log", "get core pods/log", true),
            ("get|core|pods/log", "get core pods/exec", false),
            ("get|core|pods", "get core pods/log", false),
            ("get|core|*", "get core pods/log", true),
            ("get|core|*/scale", "get core pods/scale", false),
            ("get|core|*/scale", "get core pods scale", true),
            ("get|core|*/scale", "get core pods log", false),
            ("get|core|*/scale", "get core pods", false),
            ("get|core|*", "get core pods log", true),
            ("*|*|*", "frobnicate x.io things sub name", true),
            ("*|*|*", "get /metrics", false),
            ("get|core|secrets|a b", "get core secrets - b", true),
            ("get|core|secrets|a b", "get core secrets - c", false),
            // A list request has no object name, so a rule with names does not allow it.
            ("list|core|secrets|a", "list core secrets", false),
            ("get||||/metrics", "get /metrics", true),
            ("get||||/metrics", "get /metrics/x", false),
            ("get||||/healthz/*", "get /healthz/ping", true),
            ("get||||/healthz/*", "get /healthz", false),
            ("get||||*", "get /anything", true),
            ("post||||/metrics", "get /metrics", false),
            ("|core|pods", "get core pods", false),
            ("get||pods", "get core pods", false),
        ];
        for (rule_text, request_text, covered) in cases {
            assert_eq!(rule(rule_text).covers(&request(request_text)), covered, "{rule_text} covers {request_text}");
        }
    }

    #[test]
    fn malformed_roles_grant_nothing() {
        for role in [r#"{}"#, r#"{"rules":null}"#, r#"{"rules":[{"verbs":"*"}]}"#, r#"{"rules":{}}"#] {
            assert!(rules_of(&kybern_json::from_str(role).expect("JSON")).is_empty(), "{role}");
        }
    }
}
