//! Reads and writes kubeconfig files.

use crate::http::{Fetcher, HttpConfig, TrustSource, insecure_tls_config, tls_config_with_trust, with_identity};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use std::path::Path;

/// An error that occurs while reading or using a kubeconfig.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file, or a file that it refers to, cannot be read.
    #[error("cannot read {0}")]
    Read(String, #[source] std::io::Error),
    /// The text is not a kubeconfig.
    #[error("cannot parse the kubeconfig: {0}")]
    Parse(String),
    /// The kubeconfig refers to an entry that it does not contain.
    #[error("the kubeconfig has no {0} named {1:?}")]
    Missing(&'static str, String),
    /// The inline data in the named field is not valid base64.
    #[error("{0} is not base64")]
    Base64(&'static str, #[source] base64::DecodeError),
    /// The settings contradict each other or are not supported, or the server's URL is not valid.
    #[error("{0}")]
    Invalid(&'static str),
    /// rustls rejects the keys or certificates.
    #[error(transparent)]
    Tls(#[from] crate::http::Error),
}

/// The fields of a kubeconfig (`v1`, kind Config) that this client uses.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct Kubeconfig {
    /// `v1`
    #[serde(rename = "apiVersion")]
    pub api_version: String,
    /// `Config`
    pub kind: String,
    /// Clusters by name.
    pub clusters: Vec<NamedEntry<ClusterEntry>>,
    /// Users by name.
    pub users: Vec<NamedEntry<UserEntry>>,
    /// Contexts by name.
    pub contexts: Vec<NamedEntry<ContextEntry>>,
    /// Name of the current context.
    pub current_context: String,
}

/// A named entry of `clusters`, `users` or `contexts`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamedEntry<T> {
    /// Name.
    pub name: String,
    /// The entry, serialised under the key `cluster`, `user` or `context`.
    #[serde(flatten)]
    pub entry: T,
}

/// An entry of `clusters`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterEntry {
    /// The cluster.
    pub cluster: Cluster,
}

/// An entry of `users`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserEntry {
    /// The user.
    pub user: User,
}

/// An entry of `contexts`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContextEntry {
    /// The context.
    pub context: Context,
}

/// The address and CA of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct Cluster {
    /// `https://host:port`
    pub server: String,
    /// CA certificates, as base64-encoded PEM.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate_authority_data: Option<String>,
    /// Path of a file with CA certificates.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate_authority: Option<String>,
    /// True if a webhook's certificate is not verified.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub insecure_skip_tls_verify: Option<bool>,
}

/// A user's credentials.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct User {
    /// Certificate chain, as base64-encoded PEM.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_certificate_data: Option<String>,
    /// Private key, as base64-encoded PEM.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_key_data: Option<String>,
    /// Path of a file with the certificate chain.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_certificate: Option<String>,
    /// Path of a file with the private key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_key: Option<String>,
    /// Bearer token.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    /// The user to impersonate. This client cannot impersonate, and reads the field only to refuse it.
    #[serde(rename = "as", skip_serializing_if = "Option::is_none")]
    pub impersonate: Option<String>,
    /// A credential plugin. This client runs none, and reads the field only to report that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exec: Option<ExecPlugin>,
}

/// A program that provides a user's credentials.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ExecPlugin {
    /// The program's name or path.
    pub command: String,
}

/// A cluster and a user.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Context {
    /// Name of the cluster.
    pub cluster: String,
    /// Name of the user.
    pub user: String,
    /// Default namespace.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
}

impl Kubeconfig {
    /// Creates a kubeconfig with one cluster, one user and one context, all named `name`. The user authenticates with a
    /// client certificate.
    pub fn with_certificate(name: &str, server: &str, ca_pem: &str, cert_pem: &str, key_pem: &str) -> Self {
        let cluster = Cluster {
            server: server.into(),
            certificate_authority_data: Some(STANDARD.encode(ca_pem)),
            ..Cluster::default()
        };
        let user = User {
            client_certificate_data: Some(STANDARD.encode(cert_pem)),
            client_key_data: Some(STANDARD.encode(key_pem)),
            ..User::default()
        };
        let context = Context { cluster: name.into(), user: name.into(), namespace: None };
        Self {
            api_version: "v1".into(),
            kind: "Config".into(),
            clusters: vec![NamedEntry { name: name.into(), entry: ClusterEntry { cluster } }],
            users: vec![NamedEntry { name: name.into(), entry: UserEntry { user } }],
            contexts: vec![NamedEntry { name: name.into(), entry: ContextEntry { context } }],
            current_context: name.into(),
        }
    }
    /// Parses YAML or JSON. Errors do not quote the input, which may contain tokens and keys.
    ///
    /// # Errors
    /// If the text is not a kubeconfig.
    pub fn parse(text: &str) -> Result<Self, Error> {
        let options = serde_saphyr::options! { with_snippet: false };
        serde_saphyr::from_str_with_options(text, options).map_err(|e| Error::Parse(e.to_string()))
    }
    /// Reads a kubeconfig file. Relative paths in it are resolved against the file's directory.
    ///
    /// # Errors
    /// If the file cannot be read or is not a kubeconfig.
    pub fn load(path: &Path) -> Result<Self, Error> {
        let text = std::fs::read_to_string(path).map_err(|e| Error::Read(path.display().to_string(), e))?;
        let mut config = Self::parse(&text)?;
        let dir = path.parent().unwrap_or(Path::new(""));
        let cluster_files = config.clusters.iter_mut().map(|c| &mut c.entry.cluster.certificate_authority);
        let users = config.users.iter_mut().map(|u| &mut u.entry.user);
        let user_files = users.flat_map(|u| [&mut u.client_certificate, &mut u.client_key]);
        for file in cluster_files.chain(user_files).flatten() {
            *file = dir.join(&*file).to_string_lossy().into_owned();
        }
        Ok(config)
    }
    /// Adds the entries of `other` that this kubeconfig lacks, the way kubectl merges the files in KUBECONFIG.
    #[must_use]
    pub fn merge(mut self, other: Self) -> Self {
        fn add_missing<T>(entries: &mut Vec<NamedEntry<T>>, additions: Vec<NamedEntry<T>>) {
            for entry in additions {
                if !entries.iter().any(|existing| existing.name == entry.name) {
                    entries.push(entry);
                }
            }
        }
        add_missing(&mut self.clusters, other.clusters);
        add_missing(&mut self.users, other.users);
        add_missing(&mut self.contexts, other.contexts);
        if self.current_context.is_empty() {
            self.current_context = other.current_context;
        }
        self
    }
    /// Returns the kubeconfig as JSON, which is also valid YAML.
    ///
    /// # Errors
    /// Serialisation cannot fail for this type, so no error occurs in practice.
    pub fn to_text(&self) -> Result<String, Error> {
        kybern_json::to_string_pretty(self).map_err(|e| Error::Parse(e.to_string()))
    }
    /// Returns the connection settings of the current context.
    ///
    /// # Errors
    /// If an entry is missing, the keys are invalid, or the user needs impersonation or a credential plugin.
    pub fn http_config(&self) -> Result<HttpConfig, Error> {
        let context = &find("context", &self.contexts, &self.current_context)?.context;
        let cluster = &find("cluster", &self.clusters, &context.cluster)?.cluster;
        let user = &find("user", &self.users, &context.user)?.user;
        let ca =
            read_pem("certificate-authority", &cluster.certificate_authority_data, &cluster.certificate_authority)?;
        let cert = read_pem("client-certificate", &user.client_certificate_data, &user.client_certificate)?;
        let key = read_pem("client-key", &user.client_key_data, &user.client_key)?;
        let identity = cert.as_deref().zip(key.as_deref());
        if user.impersonate.as_deref().is_some_and(|name| !name.is_empty()) {
            // Requests would otherwise have all the rights of the credentials.
            return Err(Error::Invalid("the kubeconfig's `as` is not supported; use that user's own credentials"));
        }
        if user.exec.is_some() && identity.is_none() && user.token.is_none() {
            return Err(Error::Invalid(
                "the kubeconfig's `exec` is not supported; use a token or a client certificate",
            ));
        }
        let tls = crate::http::tls_config(ca.as_deref().unwrap_or_default(), identity)?;
        let mut config = HttpConfig::new(vec![cluster.server.clone()], tls);
        if let Some(token) = user.token.clone() {
            config = config.with_token(token);
        }
        Ok(config)
    }
    /// Returns the URL of the webhook that the current context describes, and a client for it. Unlike an API server, a
    /// webhook needs no user, no CA (the system's CAs are the default) and no TLS.
    ///
    /// # Errors
    /// If an entry is missing, the keys are invalid, or the settings contradict each other.
    pub fn webhook_client(&self) -> Result<(String, Fetcher), Error> {
        let context = &find("context", &self.contexts, &self.current_context)?.context;
        let cluster = &find("cluster", &self.clusters, &context.cluster)?.cluster;
        let user = match find("user", &self.users, &context.user) {
            Err(_) if context.user.is_empty() => User::default(),
            entry => entry?.user.clone(),
        };
        let url = cluster.server.clone();
        if url.starts_with("http://") {
            if user != User::default() {
                return Err(Error::Invalid("credentials are not sent without TLS; use https, or remove the user"));
            }
            return Ok((url, Fetcher::without_tls()));
        }
        if !url.starts_with("https://") {
            return Err(Error::Invalid("the server must begin with https:// or http://"));
        }
        let ca =
            read_pem("certificate-authority", &cluster.certificate_authority_data, &cluster.certificate_authority)?;
        let protocols: [&[u8]; 2] = [b"h2", b"http/1.1"];
        let mut tls = match ca.as_deref() {
            // As in earlier releases, a CA takes precedence over insecure-skip-tls-verify.
            Some(pem) => tls_config_with_trust(TrustSource::Pem(pem), &protocols)?,
            None if cluster.insecure_skip_tls_verify == Some(true) => insecure_tls_config(&protocols),
            None => tls_config_with_trust(TrustSource::System, &protocols)
                .map_err(|_| Error::Invalid("this machine has no CAs; install them, or set certificate-authority"))?,
        };
        let cert = read_pem("client-certificate", &user.client_certificate_data, &user.client_certificate)?;
        let key = read_pem("client-key", &user.client_key_data, &user.client_key)?;
        if let Some((cert, key)) = cert.zip(key) {
            tls = with_identity(tls, &cert, &key)?;
        }
        Ok((url, Fetcher::new(tls, user.token)))
    }
}

fn find<'a, T>(entry_type: &'static str, entries: &'a [NamedEntry<T>], name: &str) -> Result<&'a T, Error> {
    entries.iter().find(|e| e.name == name).map(|e| &e.entry).ok_or_else(|| Error::Missing(entry_type, name.to_owned()))
}

/// Reads PEM data from the base64 in `data` or from `file`. `data` takes precedence.
fn read_pem(field: &'static str, data: &Option<String>, file: &Option<String>) -> Result<Option<Vec<u8>>, Error> {
    match (data, file) {
        (Some(data), _) => STANDARD.decode(data).map(Some).map_err(|e| Error::Base64(field, e)),
        (None, Some(file)) => std::fs::read(file).map(Some).map_err(|e| Error::Read(file.clone(), e)),
        (None, None) => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubeconfig_round_trips_through_text() {
        let kubeconfig = Kubeconfig::with_certificate("kybern", "https://127.0.0.1:6443", "CA", "CERT", "KEY");
        let text = kubeconfig.to_text().expect("text");
        assert_eq!(Kubeconfig::parse(&text).expect("parse"), kubeconfig);
        assert!(text.contains("\"certificate-authority-data\": \"Q0E=\""));
    }

    #[test]
    fn merge_prefers_the_first_file_and_adds_missing_entries() {
        let kubeconfig = |name: &str, server: &str| Kubeconfig::with_certificate(name, server, "", "", "");
        let first = Kubeconfig { current_context: String::new(), ..kubeconfig("a", "https://a:1") };
        let merged = first.merge(kubeconfig("b", "https://b:1")).merge(kubeconfig("a", "https://other:1"));
        let servers: Vec<&str> = merged.clusters.iter().map(|c| c.entry.cluster.server.as_str()).collect();
        assert_eq!((servers, merged.current_context.as_str()), (vec!["https://a:1", "https://b:1"], "b"));
    }

    #[test]
    fn impersonation_and_credential_plugins_are_refused() {
        let error = |user: &str| {
            let text = format!(
                "clusters: [{{name: c, cluster: {{server: 'https://a'}}}}]\nusers: [{{name: u, user: {user}}}]\n\
                 contexts: [{{name: x, context: {{cluster: c, user: u}}}}]\ncurrent-context: x\n"
            );
            Kubeconfig::parse(&text).unwrap().http_config().err().map(|e| e.to_string()).unwrap_or_default()
        };
        assert!(error("{token: t, as: viewer}").contains("`as` is not supported"));
        assert!(error("{exec: {command: login, args: [a]}}").contains("`exec` is not supported"));
        assert!(!error("{token: t, as: '', exec: {command: login}}").contains("is not supported"));
    }

    #[tokio::test]
    async fn a_webhook_needs_no_user_no_ca_and_no_tls() {
        let webhook_client = |cluster: &str, user: &str| {
            let text = format!(
                "clusters: [{{name: c, cluster: {cluster}}}]\nusers: [{{name: jane, user: {{token: t}}}}]\n\
                 contexts: [{{name: x, context: {{cluster: c, user: '{user}'}}}}]\ncurrent-context: x\n"
            );
            Kubeconfig::parse(&text).unwrap().webhook_client().map(|(url, _)| url).map_err(|e| e.to_string())
        };
        assert_eq!(webhook_client("{server: 'http://a/audit'}", "").unwrap(), "http://a/audit");
        assert_eq!(webhook_client("{server: 'https://a'}", "").unwrap(), "https://a");
        assert!(webhook_client("{server: 'https://a', insecure-skip-tls-verify: true}", "jane").is_ok());
        for (cluster, user, expected) in [
            ("{server: 'http://a'}", "jane", "not sent without TLS"),
            ("{server: 'https://a'}", "joe", "no user named"),
            ("{server: a}", "", "must begin with"),
            ("{server: 'https://a', insecure-skip-tls-verify: true, certificate-authority-data: ''}", "", "no usable"),
        ] {
            let error = webhook_client(cluster, user).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn errors_do_not_quote_the_file() {
        let text = "users:\n- name: u\n  user: {token: xyzzy}\nclusters: 5\n";
        let error = Kubeconfig::parse(text).expect_err("the clusters are not a list").to_string();
        assert!(error.starts_with("cannot parse the kubeconfig: ") && !error.contains("xyzzy"), "{error}");
    }

    #[test]
    fn unknown_fields_are_ignored_and_missing_entries_are_reported() {
        let text = "apiVersion: v1\nkind: Config\npreferences: {}\ncurrent-context: x\nclusters:\n- name: c\n  cluster: {server: 'https://h:1'}\n";
        let kubeconfig = Kubeconfig::parse(text).expect("parse");
        assert_eq!(kubeconfig.clusters[0].entry.cluster.server, "https://h:1");
        let err = kubeconfig.http_config().map(|_| ()).expect_err("no context");
        assert!(err.to_string().contains("context"), "{err}");
    }
}
