//! The `clusterTrustBundle` source of projected volumes.

use crate::error::{Error, Result};
use k8s_openapi::api::certificates::v1::ClusterTrustBundle;
use k8s_openapi::api::core::v1::ClusterTrustBundleProjection;
use kybern_api::meta::selector::Selector;
use kybern_authn::pki::certificate_blocks;
use kybern_client::store::{Item, NamespacedName, Store};
use std::collections::BTreeSet;

/// Returns the certificates of the selected bundles as PEM, sorted and without duplicates.
///
/// # Errors
/// When the source selects no bundle and is not optional.
pub(super) fn trust_anchors(bundles: &Store, source: &ClusterTrustBundleProjection) -> Result<String> {
    let selected = select(bundles, source)?;
    if selected.is_empty() && source.optional != Some(true) {
        return Err(Error::Setup(match &source.name {
            Some(name) => {
                format!("while getting ClusterTrustBundle: clustertrustbundle.certificates.k8s.io {name:?} not found")
            }
            None => "combination of signerName and labelSelector matched zero ClusterTrustBundles".to_owned(),
        }));
    }
    let mut anchors = BTreeSet::new();
    for item in selected {
        let bundle: ClusterTrustBundle =
            item.object.deserialize().map_err(|source| Error::Decode { target: "ClusterTrustBundle", source })?;
        anchors.extend(certificate_blocks(&bundle.spec.trust_bundle).map_err(|e| Error::Setup(e.to_string()))?);
    }
    Ok(anchors.into_iter().collect())
}

fn select<'a>(bundles: &'a Store, source: &ClusterTrustBundleProjection) -> Result<Vec<&'a Item>> {
    if let Some(name) = &source.name {
        return Ok(bundles.get(&NamespacedName::new("", name.as_str())).into_iter().collect());
    }
    let selector = kybern_json::to_value(&source.label_selector)
        .map_err(|source| Error::Encode { target: "LabelSelector", source })?;
    let selector = Selector::from_object(Some(&selector)).map_err(Error::Setup)?;
    // Validation ties a bundle's name to its signer, so the bundles of other signers need not be decoded.
    let prefix = format!("{}:", source.signer_name.as_deref().unwrap_or_default().replace('/', ":"));
    let of_signer = bundles.iter().filter(|item| item.object.metadata.name.starts_with(&prefix));
    Ok(of_signer.filter(|item| selector.matches(&*item.object.metadata)).collect())
}
