//! Publishes the CAs of the API servers' certificates as a ClusterTrustBundle. Its name ends with a hash of the
//! content, so a rotation creates a new bundle and then deletes the old one.

use super::namespace_defaults::published_ca;
use k8s_openapi::api::certificates::v1::{ClusterTrustBundle, ClusterTrustBundleSpec};
use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kybern_api::certificates::{CA_KEY, CONFIG_MAP, NAMESPACE, SERVING_BUNDLE_PREFIX};
use kybern_client::store::Item;
use kybern_client::typed;
use kybern_reconcile::Error;
use kybern_reconcile::def::{Access, ControllerDef, Key, Watch};
use kybern_reconcile::plan::{Plan, create, delete, patch_object};
use kybern_reconcile::view::PlanContext;
use sha2::{Digest, Sha256};
use std::sync::Arc;

const SIGNER: &str = "kubernetes.io/kube-apiserver-serving";
/// The number of bytes of the hash in a bundle's name.
const HASH_BYTES: usize = 12;

/// Returns the controller's definition.
pub(crate) fn def() -> ControllerDef {
    let keys = |is_affected: bool| if is_affected { vec![Key::new(NAMESPACE, CONFIG_MAP)] } else { Vec::new() };
    let attest = Access { resource: "signers".into(), ..Access::to::<ClusterTrustBundle>(&["attest"]) };
    ControllerDef {
        name: "kube-apiserver-serving-clustertrustbundle-publisher",
        watches: vec![
            Watch::mapped::<ConfigMap>(move |delta, _| keys(delta.latest().is_some_and(is_ca_config_map))),
            Watch::mapped::<ClusterTrustBundle>(move |delta, _| keys(delta.latest().is_some_and(is_serving_bundle))),
        ],
        writes: vec![Access::to::<ClusterTrustBundle>(&["create", "patch", "delete"]), attest.named(&[SIGNER])],
        initial_keys: Vec::new(),
        workers: 1,
        plan: Arc::new(|context, _| plan(context)),
    }
}

fn is_ca_config_map(item: &Item) -> bool {
    item.object.metadata.namespace == NAMESPACE && item.object.metadata.name == CONFIG_MAP
}

/// Returns true for the signer's bundles. Validation ties a bundle's name to its signer.
fn is_serving_bundle(item: &Item) -> bool {
    item.object.metadata.name.starts_with(SERVING_BUNDLE_PREFIX)
}

fn plan(context: &PlanContext<'_>) -> Result<Plan, Error> {
    let mut plan = Plan::none();
    let Some(pem) = published_ca(context.view, CONFIG_MAP, CA_KEY)? else { return Ok(plan) };
    let name = format!("{SERVING_BUNDLE_PREFIX}{}", hex::encode(&Sha256::digest(&pem)[..HASH_BYTES]));
    let spec = ClusterTrustBundleSpec { signer_name: Some(SIGNER.into()), trust_bundle: pem };
    let Some(current) = context.view.find::<ClusterTrustBundle>("", &name)? else {
        let metadata = ObjectMeta { name: Some(name), ..ObjectMeta::default() };
        plan.add_action(create(&ClusterTrustBundle { metadata, spec }, None)?);
        return Ok(plan);
    };
    plan.add_action(patch_object(&current, &ClusterTrustBundle { metadata: current.metadata.clone(), spec }, "")?);
    for item in context.view.of::<ClusterTrustBundle>().iter().filter(|item| is_serving_bundle(item)) {
        if item.object.metadata.name != name && item.object.metadata.deletion_timestamp.is_none() {
            plan.add_action(delete(&typed::resource::<ClusterTrustBundle>(), &item.object, None));
        }
    }
    Ok(plan)
}
