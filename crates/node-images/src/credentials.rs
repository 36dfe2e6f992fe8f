//! Registry credentials from pods' `imagePullSecrets`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use k8s_openapi::api::core::v1::Secret;
use kybern_wire::cri as pb;
use prost::Message;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;

/// An entry in a Docker config file.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
struct DockerConfigEntry {
    username: String,
    password: String,
    /// `user:password` in Base64.
    auth: String,
    #[serde(rename = "identitytoken")]
    identity_token: String,
    #[serde(rename = "registrytoken")]
    registry_token: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct DockerConfig {
    auths: BTreeMap<String, DockerConfigEntry>,
}

/// Identifies a registry credential and the Secret that contains it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PullSecret {
    /// The Secret's namespace.
    pub namespace: String,
    /// The Secret's name.
    pub name: String,
    /// The Secret's uid.
    pub uid: String,
    /// The SHA-256 of the credential.
    pub credential_hash: String,
}

impl PullSecret {
    /// Returns true if `self` and `other` refer to the same Secret, even if its content has changed.
    pub fn is_same_object(&self, other: &Self) -> bool {
        (&self.namespace, &self.name, &self.uid) == (&other.namespace, &other.name, &other.uid)
    }

    /// Returns true if a successful pull with one Secret proves that the other also grants access.
    pub fn gives_same_access(&self, other: &Self) -> bool {
        self.credential_hash == other.credential_hash || self.is_same_object(other)
    }
}

/// A credential for a registry.
#[derive(Debug, Clone)]
pub struct PullCredential {
    /// The credential in CRI's format.
    pub auth: pb::AuthConfig,
    /// The Secret that the credential came from.
    pub secret: PullSecret,
}

/// Credentials by registry and path.
#[derive(Debug, Clone, Default)]
pub struct Keyring {
    /// Pairs of a scope (a registry with an optional path prefix) and its credential.
    entries: Vec<(String, PullCredential)>,
}

impl Keyring {
    /// Adds the credentials of a Secret (`kubernetes.io/dockerconfigjson` or `kubernetes.io/dockercfg`).
    ///
    /// # Errors
    /// When the Secret has no valid Docker config.
    pub fn add_secret(&mut self, secret: &Secret) -> Result<(), String> {
        let data = secret.data.as_ref();
        let value = |key: &str| data.and_then(|d| d.get(key)).map(|v| v.0.as_slice());
        let auths = if let Some(json) = value(".dockerconfigjson") {
            kybern_json::from_slice::<DockerConfig>(json).map_err(|e| e.to_string())?.auths
        } else if let Some(json) = value(".dockercfg") {
            kybern_json::from_slice(json).map_err(|e| e.to_string())?
        } else {
            return Err("the Secret has neither .dockerconfigjson nor .dockercfg".into());
        };
        let metadata = &secret.metadata;
        let text = |field: &Option<String>| field.clone().unwrap_or_default();
        self.entries.extend(auths.into_iter().map(|(key, entry)| {
            let auth = pb::AuthConfig::from(entry);
            let secret = PullSecret {
                namespace: text(&metadata.namespace),
                name: text(&metadata.name),
                uid: text(&metadata.uid),
                credential_hash: hex::encode(Sha256::digest(auth.encode_to_vec())),
            };
            (normalize_key(&key), PullCredential { auth, secret })
        }));
        Ok(())
    }

    /// Returns the credentials that match an image, most specific first. `image` must be a full reference.
    pub fn for_image(&self, image: &str) -> Vec<PullCredential> {
        let mut entries: Vec<&(String, PullCredential)> =
            self.entries.iter().filter(|(scope, _)| matches_image(scope, image)).collect();
        entries.sort_by_key(|(scope, _)| std::cmp::Reverse(scope.len()));
        entries.into_iter().map(|(_, credential)| credential.clone()).collect()
    }
}

impl From<DockerConfigEntry> for pb::AuthConfig {
    fn from(entry: DockerConfigEntry) -> Self {
        let decoded = STANDARD.decode(entry.auth.trim()).ok().and_then(|b| String::from_utf8(b).ok());
        let (username, password) = match decoded.as_deref().and_then(|d| d.split_once(':')) {
            Some((user, password)) => (user.to_owned(), password.trim_end_matches('\0').to_owned()),
            None => (entry.username, entry.password),
        };
        let (identity_token, registry_token) = (entry.identity_token, entry.registry_token);
        Self { username, password, identity_token, registry_token, ..Self::default() }
    }
}

/// Reduces a Docker config key to host and path, without the scheme and the API path that old clients add.
pub(crate) fn normalize_key(key: &str) -> String {
    let key = key.trim_start_matches("https://").trim_start_matches("http://").trim_end_matches('/');
    let key = key.trim_end_matches("/v1").trim_end_matches("/v2").trim_end_matches('/');
    match key {
        "index.docker.io" | "registry-1.docker.io" => "docker.io".into(),
        other => other.into(),
    }
}

/// Returns true if `scope` covers `image`. Each dot-separated part of the scope's host may contain `*`, and the scope's
/// path must be a prefix of the image's path.
pub(crate) fn matches_image(scope: &str, image: &str) -> bool {
    let (host, path) = scope.split_once('/').unwrap_or((scope, ""));
    let (image_host, image_path) = image.split_once('/').unwrap_or((image, ""));
    let split_port =
        |h: &str| h.rsplit_once(':').map_or((h.to_owned(), String::new()), |(h, p)| (h.to_owned(), p.to_owned()));
    let ((host, port), (image_host, image_port)) = (split_port(host), split_port(image_host));
    let split_labels = |h: &str| h.split('.').map(str::to_owned).collect::<Vec<_>>();
    let (patterns, labels) = (split_labels(&host), split_labels(&image_host));
    let same_host = patterns.len() == labels.len() && patterns.iter().zip(&labels).all(|(p, l)| matches_glob(p, l));
    same_host && port == image_port && image_path.starts_with(path)
}

/// Matches a pattern in which `*` stands for any text.
fn matches_glob(pattern: &str, text: &str) -> bool {
    match pattern.split_once('*') {
        None => pattern == text,
        Some((before, after)) => text.strip_prefix(before).is_some_and(|rest| {
            (0..=rest.len()).filter(|i| rest.is_char_boundary(*i)).any(|i| matches_glob(after, &rest[i..]))
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::ByteString;
    use kybern_json::json;

    fn secret(key: &str, value: &kybern_json::Value) -> Secret {
        let data = BTreeMap::from([(key.to_owned(), ByteString(value.to_string().into_bytes()))]);
        Secret { data: Some(data), ..Secret::default() }
    }
    fn users(keyring: &Keyring, image: &str) -> Vec<String> {
        keyring.for_image(image).into_iter().map(|c| c.auth.username).collect()
    }

    #[test]
    fn both_types_of_secrets_are_read() {
        let mut keyring = Keyring::default();
        let auth = STANDARD.encode("ann:pa:ss");
        let json = json!({"auths": {"https://reg.example:5000/v1/": {"auth": auth}, "reg.example:5000/team": {"username": "bob", "password": "x"}}});
        keyring.add_secret(&secret(".dockerconfigjson", &json)).unwrap();
        keyring
            .add_secret(&secret(".dockercfg", &json!({"https://index.docker.io/v1/": {"username": "carl"}})))
            .unwrap();
        assert_eq!(users(&keyring, "reg.example:5000/team/app:1"), ["bob", "ann"], "the longest scope first");
        assert_eq!(keyring.for_image("reg.example:5000/x:1")[0].auth.password, "pa:ss");
        assert_eq!(users(&keyring, "docker.io/library/busybox:1"), ["carl"]);
        assert!(users(&keyring, "reg.example/team/app:1").is_empty(), "a different port is a different registry");
    }

    #[test]
    fn secrets_without_a_docker_config_are_errors() {
        let mut keyring = Keyring::default();
        assert!(keyring.add_secret(&secret("password", &json!("x"))).is_err());
        assert!(keyring.add_secret(&secret(".dockerconfigjson", &json!(["x"]))).is_err());
        assert!(keyring.for_image("a.b/c:1").is_empty());
    }

    #[test]
    fn hosts_may_have_wildcards() {
        assert!(
            matches_image("*.example.com", "a.example.com/x:1")
                && matches_image("reg*.example.com", "reg1.example.com/x:1")
        );
        assert!(
            !matches_image("*.example.com", "a.b.example.com/x:1")
                && !matches_image("example.com", "a.example.com/x:1")
        );
        assert!(matches_image("a.b/team", "a.b/team/app:1") && !matches_image("a.b/team", "a.b/other/app:1"));
    }
}
