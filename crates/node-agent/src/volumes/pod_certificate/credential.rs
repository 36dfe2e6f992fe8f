//! A pod's private key and certificate chain, and their files in a volume.

use crate::volumes::payload::clean_relative_path;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PodCertificateProjection;
use kybern_authn::pki;
use std::path::Path;

/// A private key and its certificate chain, both as PEM.
#[derive(Clone)]
pub(crate) struct Credential {
    pub(super) key: String,
    pub(super) chain: String,
    pub(super) refresh_at: Timestamp,
    pub(super) expires_at: Timestamp,
}

impl Credential {
    /// Returns the path and the content of each file that the source asks for.
    pub(crate) fn files<'a>(&self, source: &'a PodCertificateProjection) -> Vec<(&'a str, String)> {
        let contents = [format!("{}{}", self.key, self.chain), self.key.clone(), self.chain.clone()];
        paths(source).into_iter().zip(contents).filter_map(|(path, content)| Some((path?, content))).collect()
    }

    /// Reads the files that the agent wrote to the volume before it restarted. The credential is due for renewal at
    /// once. Its key or its chain is empty if the source has no file for it.
    pub(super) fn read(source: &PodCertificateProjection, dir: &Path, now: Timestamp) -> Option<Self> {
        let [bundle, key, chain] = paths(source).map(|path| match path {
            Some(path) => std::fs::read_to_string(dir.join(clean_relative_path(path).ok()?)).ok(),
            None => Some(String::new()),
        });
        let bundle = bundle?;
        let (key, chain) = match bundle.find("-----BEGIN CERTIFICATE-----") {
            Some(start) => (bundle[..start].to_owned(), bundle[start..].to_owned()),
            None => (key?, chain?),
        };
        let validity = pki::certificates(&chain).ok().and_then(|list| pki::validity(list.first()?).ok());
        Some(Self { key, chain, refresh_at: now, expires_at: validity.map_or(Timestamp::MAX, |(_, end)| end) })
    }
}

/// Returns the paths of the bundle, the key and the chain.
fn paths(source: &PodCertificateProjection) -> [Option<&str>; 3] {
    [&source.credential_bundle_path, &source.key_path, &source.certificate_chain_path]
        .map(|path| path.as_deref().filter(|path| !path.is_empty()))
}
