//! The node's client certificate and trusted CAs. Both can be replaced while the node runs; later connections use the
//! new ones.

use super::certificate::{Credential, tls_config};
use crate::error::{Error, Result};
use arc_swap::ArcSwap;
use kybern_node_support::private_file;
use parking_lot::Mutex;
use rustls::ClientConfig;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The inputs from which the client configurations are built.
struct TlsState {
    /// The servers' CAs (PEM).
    ca: String,
    credential: Option<Credential>,
}

/// The node's TLS settings.
pub struct NodeTls {
    ca_file: PathBuf,
    state: Mutex<TlsState>,
    client_config: ArcSwap<ClientConfig>,
    anonymous_config: ArcSwap<ClientConfig>,
}

impl NodeTls {
    /// Creates settings that trust `ca` (PEM) and present `credential` as the client certificate, if one is given.
    /// `ca_file` is where `set_ca` stores new CAs.
    ///
    /// # Errors
    /// When the PEM is invalid.
    pub fn new(ca: &str, ca_file: &Path, credential: Option<&Credential>) -> Result<Arc<Self>> {
        Ok(Arc::new(Self {
            ca_file: ca_file.to_owned(),
            client_config: ArcSwap::from(tls_config(ca, credential)?),
            anonymous_config: ArcSwap::from(tls_config(ca, None)?),
            state: Mutex::new(TlsState { ca: ca.to_owned(), credential: credential.cloned() }),
        }))
    }

    /// Returns the configuration for connections with the node's identity.
    pub fn client_config(&self) -> Arc<ClientConfig> {
        self.client_config.load_full()
    }

    /// Returns the configuration for connections without a client certificate.
    pub fn anonymous_config(&self) -> Arc<ClientConfig> {
        self.anonymous_config.load_full()
    }

    /// Replaces the credential for all later connections.
    ///
    /// # Errors
    /// When the credential cannot be used. The previous credential then stays in use.
    pub fn set_credential(&self, credential: &Credential) -> Result<()> {
        let mut state = self.state.lock();
        self.client_config.store(tls_config(&state.ca, Some(credential))?);
        state.credential = Some(credential.clone());
        Ok(())
    }

    /// Replaces the CAs for all later connections, and stores them for the agent's next start.
    ///
    /// # Errors
    /// When the new CAs cannot be used or stored, or include none of the current CAs (switching to such CAs could cut
    /// the node off from its cluster permanently). After an error, the current CAs stay in use.
    pub fn set_ca(&self, ca: &str) -> Result<()> {
        let mut state = self.state.lock();
        if state.ca == ca {
            return Ok(());
        }
        let (old, new) = (parse_certificates(&state.ca)?, parse_certificates(ca)?);
        if !new.iter().any(|c| old.contains(c)) {
            return Err(Error::Certificate("the published CAs include none of the trusted CAs".into()));
        }
        let (client_config, anonymous_config) = (tls_config(ca, state.credential.as_ref())?, tls_config(ca, None)?);
        private_file::replace(&self.ca_file, ca).map_err(Error::file("replace", &self.ca_file))?;
        self.client_config.store(client_config);
        self.anonymous_config.store(anonymous_config);
        ca.clone_into(&mut state.ca);
        Ok(())
    }
}

fn parse_certificates(pem: &str) -> Result<Vec<CertificateDer<'static>>> {
    CertificateDer::pem_slice_iter(pem.as_bytes())
        .map(|parsed| parsed.map_err(|e| Error::Certificate(e.to_string())))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{CertificateParams, KeyPair};

    fn ca() -> String {
        let key = KeyPair::generate().expect("key");
        CertificateParams::new(Vec::new()).expect("params").self_signed(&key).expect("signed").pem()
    }

    #[test]
    fn cas_are_replaced_step_by_step_and_stored() {
        let dir = tempfile::tempdir().expect("dir");
        let file = dir.path().join("server-ca.crt");
        let (old, new) = (ca(), ca());
        let tls = NodeTls::new(&old, &file, None).expect("TLS settings");
        let config_before = tls.client_config();
        tls.set_ca(&old).expect("the same CA");
        assert!(Arc::ptr_eq(&config_before, &tls.client_config()) && !file.exists(), "the same CA changes nothing");
        assert!(tls.set_ca(&new).is_err(), "unrelated CAs");
        assert!(tls.set_ca("rubbish").is_err() && tls.set_ca("").is_err());
        assert!(Arc::ptr_eq(&config_before, &tls.client_config()) && !file.exists(), "rejected CAs change nothing");
        let both = format!("{old}{new}");
        tls.set_ca(&both).expect("both");
        assert_eq!(std::fs::read_to_string(&file).expect("the CA file"), both);
        assert!(!Arc::ptr_eq(&config_before, &tls.client_config()));
        tls.set_ca(&new).expect("only the new CA");
        assert_eq!(std::fs::read_to_string(&file).expect("the CA file"), new);
        assert!(tls.set_ca(&old).is_err(), "the old CA is no longer trusted");
    }
}
