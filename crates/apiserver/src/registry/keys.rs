//! Storage keys: `/registry/<group or core>/<plural>/[<namespace>/]<name>`.
//!
//! Each part before the name ends in `/`, so that the prefix of one resource or namespace never matches another (`pods`
//! and `pods2`, groups `a` and `a.b`). Parts never contain `/`: `request/info` validates path segments, and the name
//! rules validate names.

use bytes::Bytes;

/// The key prefix that all objects share.
pub const ROOT: &[u8] = b"/registry/";

/// Builds the keys of one resource's objects.
#[derive(Debug, Clone)]
pub struct Keys {
    prefix: Bytes,
    namespaced: bool,
}

impl Keys {
    /// Creates the key builder for a resource; `group` is empty for the core group.
    pub fn new(group: &str, plural: &str, namespaced: bool) -> Self {
        let group = if group.is_empty() { "core" } else { group };
        Self { prefix: Bytes::from(format!("/registry/{group}/{plural}/")), namespaced }
    }

    /// Returns the key prefix that all of the resource's objects share.
    pub fn prefix(&self) -> &Bytes {
        &self.prefix
    }

    /// Returns the key of one object.
    pub fn object_key(&self, namespace: &str, name: &str) -> Bytes {
        let (namespace, separator) = if self.namespaced { (namespace, "/") } else { ("", "") };
        Bytes::from([&self.prefix, namespace.as_bytes(), separator.as_bytes(), name.as_bytes()].concat())
    }

    /// Returns the key without the resource's prefix: `namespace/name`, or `name` for a cluster-scoped resource.
    pub fn suffix(&self, namespace: &str, name: &str) -> String {
        if self.namespaced { [namespace, "/", name].concat() } else { name.to_owned() }
    }

    /// Returns the part of a key after the resource's prefix, sharing its memory.
    pub fn suffix_of(&self, key: &Bytes) -> Bytes {
        key.slice(self.prefix.len().min(key.len())..)
    }

    /// Returns `namespace/`, which starts the key suffix of every object in that namespace. The result is empty if no
    /// namespace is given or the resource is cluster-scoped.
    pub fn namespace_prefix(&self, namespace: Option<&str>) -> String {
        match namespace {
            Some(ns) if self.namespaced && !ns.is_empty() => format!("{ns}/"),
            _ => String::new(),
        }
    }
}

/// Returns the resource part of a key: everything up to and including the second `/` after [`ROOT`].
pub fn resource_prefix(key: &[u8]) -> Option<&[u8]> {
    let rest = key.strip_prefix(ROOT)?;
    let mut slashes = rest.iter().enumerate().filter(|(_, b)| **b == b'/').map(|(i, _)| i);
    let end = slashes.nth(1)?;
    Some(&key[..ROOT.len() + end + 1])
}

/// Splits an object's key into the API group (empty for core), the resource's plural name, and the suffix. Returns
/// `None` for a key that does not belong to an object.
pub fn parse_object_key(key: &[u8]) -> Option<(&str, &str, &str)> {
    let (group, rest) = std::str::from_utf8(key.strip_prefix(ROOT)?).ok()?.split_once('/')?;
    let (plural, suffix) = rest.split_once('/')?;
    Some((if group == "core" { "" } else { group }, plural, suffix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_prefix_of_one_resource_never_matches_another() {
        let pods = Keys::new("", "pods", true);
        assert!(!Keys::new("", "pods2", true).object_key("a", "b").starts_with(pods.prefix()));
        assert!(!Keys::new("a.b", "x", true).object_key("n", "o").starts_with(Keys::new("a", "x", true).prefix()));
        assert!(!pods.suffix("a", "b").starts_with(&pods.namespace_prefix(Some("a.b"))));
    }

    #[test]
    fn key_is_parsed_into_resource_and_suffix() {
        let keys = Keys::new("apps", "deployments", true);
        let key = keys.object_key("default", "web");
        assert_eq!(resource_prefix(&key), Some(keys.prefix().as_ref()));
        assert_eq!(keys.suffix_of(&key), "default/web");
        assert_eq!(parse_object_key(&key), Some(("apps", "deployments", "default/web")));
        assert_eq!(parse_object_key(&Keys::new("", "nodes", false).object_key("", "a")), Some(("", "nodes", "a")));
        assert_eq!(parse_object_key(b"/registry/core/nodes"), None);
        assert_eq!(resource_prefix(b"/other/x/y/z"), None);
        assert_eq!(resource_prefix(b"/registry/core"), None);
    }
}
