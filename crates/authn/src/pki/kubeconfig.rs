//! Creates kubeconfig files.

use super::authority::IssuedCertificate;
use super::files::write_private;
use crate::error::Result;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use std::path::Path;

/// A kubeconfig with one cluster, user and context, and with embedded certificates.
#[derive(Debug, Clone, Copy)]
pub struct Kubeconfig<'a> {
    /// Name of the cluster and of the context.
    pub cluster: &'a str,
    /// URL of the API server.
    pub server: &'a str,
    /// The CAs that verify the servers' certificates, in PEM.
    pub ca: &'a str,
    /// Name of the user entry.
    pub user: &'a str,
    /// The user's certificate and key.
    pub identity: &'a IssuedCertificate,
}

impl Kubeconfig<'_> {
    /// Returns the YAML text.
    pub fn to_yaml(&self) -> String {
        // A JSON string is also a YAML string.
        let quote = |text: &str| kybern_json::Value::from(text).to_string();
        format!(
            "apiVersion: v1\nkind: Config\nclusters:\n- name: {cluster}\n  cluster:\n    server: {server}\n    \
             certificate-authority-data: {ca}\nusers:\n- name: {user}\n  user:\n    \
             client-certificate-data: {certificate}\n    client-key-data: {key}\ncontexts:\n- name: {cluster}\n  \
             context:\n    cluster: {cluster}\n    user: {user}\ncurrent-context: {cluster}\n",
            cluster = quote(self.cluster),
            server = quote(self.server),
            ca = STANDARD.encode(self.ca),
            user = quote(self.user),
            certificate = STANDARD.encode(&self.identity.chain),
            key = STANDARD.encode(&self.identity.key),
        )
    }

    /// Writes the file with mode 600.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn write(&self, path: &Path) -> Result<()> {
        let restrict_dir = false;
        write_private(path, self.to_yaml().as_bytes(), restrict_dir)
    }
}
