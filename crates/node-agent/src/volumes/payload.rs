//! A volume's payload: the files to write to it, independent of their source.

use crate::error::{Error, Result};
use k8s_openapi::api::core::v1::KeyToPath;
use std::collections::BTreeMap;

/// A file to write to a volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeFile {
    /// Its content.
    pub content: Vec<u8>,
    /// Its permissions.
    pub mode: u32,
    /// The owner's user ID, or `None` for root.
    pub owner: Option<u32>,
}

impl VolumeFile {
    /// Creates a file that belongs to root.
    pub fn new(content: impl Into<Vec<u8>>, mode: i32) -> Self {
        Self { content: content.into(), mode: u32::try_from(mode).unwrap_or(0) & 0o777, owner: None }
    }
}

/// The files to write to a volume, by their path relative to it.
pub type Payload = BTreeMap<String, VolumeFile>;

/// The permissions of a file if neither its item nor its volume specifies any.
pub const DEFAULT_MODE: i32 = 0o644;

/// Turns the data of a ConfigMap or Secret into files: one for each key, or only those listed in `items`. `kind` is the
/// object's kind, for error messages.
///
/// # Errors
/// When an item's key is missing and `optional` is false, or an item's path escapes the volume.
pub fn project_keys(
    data: BTreeMap<String, Vec<u8>>,
    items: Option<&[KeyToPath]>,
    default_mode: Option<i32>,
    optional: bool,
    kind: &str,
) -> Result<Payload> {
    let default_mode = default_mode.unwrap_or(DEFAULT_MODE);
    let Some(items) = items.filter(|i| !i.is_empty()) else {
        return Ok(data.into_iter().map(|(k, v)| (k, VolumeFile::new(v, default_mode))).collect());
    };
    let mut payload = Payload::new();
    for item in items {
        match data.get(&item.key) {
            Some(content) => {
                payload.insert(
                    clean_relative_path(&item.path)?,
                    VolumeFile::new(content.clone(), item.mode.unwrap_or(default_mode)),
                );
            }
            None if optional => {}
            None => return Err(missing_key_error(kind, &item.key)),
        }
    }
    Ok(payload)
}

/// Returns the error for a missing key. The kubelet words it differently for Secrets and ConfigMaps.
fn missing_key_error(kind: &str, key: &str) -> Error {
    Error::Setup(match kind {
        "secret" => format!("references non-existent secret key: {key}"),
        _ => format!("{kind} references non-existent config key: {key}"),
    })
}

/// Validates a path inside a volume, and returns it without its empty and `.` components.
///
/// # Errors
/// When the path is absolute or empty, has a `..` component, or starts with `..`, which is reserved for internal names
/// such as `..data`.
pub fn clean_relative_path(path: &str) -> Result<String> {
    let components: Vec<&str> = path.split('/').filter(|component| !matches!(*component, "" | ".")).collect();
    let has_valid_start = !path.starts_with('/') && components.first().is_some_and(|first| !first.starts_with(".."));
    if !has_valid_start || components.contains(&"..") {
        return Err(Error::Setup(format!("invalid path {path:?}: must be relative and must not contain \"..\"")));
    }
    Ok(components.join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_select_rename_and_set_modes() {
        let data = BTreeMap::from([("a".to_owned(), b"1".to_vec()), ("b".to_owned(), b"2".to_vec())]);
        let items = [KeyToPath { key: "a".into(), path: "x/y".into(), mode: Some(0o600), user: None }];
        let selected = project_keys(data.clone(), Some(&items), None, false, "configmap").unwrap();
        assert_eq!(selected, Payload::from([("x/y".into(), VolumeFile::new(*b"1", 0o600))]));
        assert_eq!(project_keys(data.clone(), None, None, false, "configmap").unwrap().len(), 2);
        let missing_items = [KeyToPath { key: "z".into(), path: "z".into(), ..Default::default() }];
        let error =
            |kind: &str| project_keys(data.clone(), Some(&missing_items), None, false, kind).unwrap_err().to_string();
        assert_eq!(error("configmap"), "configmap references non-existent config key: z");
        assert_eq!(error("secret"), "references non-existent secret key: z");
        assert!(project_keys(data, Some(&missing_items), None, true, "configmap").unwrap().is_empty());
    }

    #[test]
    fn paths_that_escape_the_volume_are_rejected() {
        for path in ["", "/etc/passwd", "../x", "a/../b", "..data", "./..data", "."] {
            assert!(clean_relative_path(path).is_err(), "{path}");
        }
    }

    #[test]
    fn paths_are_cleaned() {
        for (path, cleaned) in [("a/b.c", "a/b.c"), ("a/..b", "a/..b"), ("a//b", "a/b"), ("a/", "a"), ("./a", "a")] {
            assert_eq!(clean_relative_path(path).unwrap(), cleaned);
        }
    }
}
