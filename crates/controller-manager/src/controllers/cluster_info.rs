//! Signs the ConfigMap `kube-public/cluster-info`, if it exists, with every bootstrap token that may be used for
//! signing. This allows a machine with such a token to verify that the ConfigMap belongs to the cluster.

use super::bootstrap_tokens::{NAMESPACE, expiry, is_token};
use crate::CertificateSigner;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use kybern_reconcile::Error;
use kybern_reconcile::def::{Access, ControllerDef, Key, Watch};
use kybern_reconcile::plan::{Plan, patch_object};
use kybern_reconcile::view::{PlanContext, decode};
use std::collections::BTreeMap;
use std::sync::Arc;

const CONFIG_MAP_NAMESPACE: &str = "kube-public";
const CONFIG_MAP_NAME: &str = "cluster-info";
/// The ConfigMap key whose value is signed.
const KUBECONFIG_KEY: &str = "kubeconfig";
/// Prefix of the keys that hold signatures. The token ID follows it.
const SIGNATURE_PREFIX: &str = "jws-kubeconfig-";

/// Returns the controller's definition.
pub(crate) fn def(signer: Arc<dyn CertificateSigner>) -> ControllerDef {
    let key = || Key::new(CONFIG_MAP_NAMESPACE, CONFIG_MAP_NAME);
    ControllerDef {
        name: "bootstrap-signer",
        watches: vec![
            Watch::mapped::<ConfigMap>(move |delta, _| {
                let is_cluster_info = |metadata: &kybern_api::object::ObjectMeta| {
                    metadata.namespace == CONFIG_MAP_NAMESPACE && metadata.name == CONFIG_MAP_NAME
                };
                delta.new.iter().filter(|i| is_cluster_info(&i.object.metadata)).map(Key::of).collect()
            }),
            Watch::mapped::<Secret>(move |delta, _| {
                delta.latest().filter(|i| is_token(i)).map(|_| key()).into_iter().collect()
            }),
        ],
        writes: vec![Access::to::<ConfigMap>(&["patch"]).named(&[CONFIG_MAP_NAME])],
        initial_keys: Vec::new(),
        workers: 1,
        plan: Arc::new(move |context, _| plan(context, &*signer)),
    }
}

fn plan(context: &PlanContext<'_>, signer: &dyn CertificateSigner) -> Result<Plan, Error> {
    let mut plan = Plan::none();
    let Some(config_map) = context.view.find::<ConfigMap>(CONFIG_MAP_NAMESPACE, CONFIG_MAP_NAME)? else {
        return Ok(plan);
    };
    let Some(kubeconfig) = config_map.data.as_ref().and_then(|d| d.get(KUBECONFIG_KEY)) else { return Ok(plan) };
    let mut signatures = BTreeMap::new();
    for item in context.view.of::<Secret>().in_namespace(NAMESPACE).filter(|i| is_token(i)) {
        let secret: Secret = decode(item)?;
        let value = |key: &str| {
            let found = secret.data.as_ref().and_then(|d| d.get(key)).map(|v| v.0.clone());
            String::from_utf8(found.unwrap_or_default()).unwrap_or_default()
        };
        if value("usage-bootstrap-signing") != "true" || expiry(&secret).is_some_and(|at| at <= context.now) {
            continue;
        }
        let (token_id, token_secret) = (value("token-id"), value("token-secret"));
        signatures.extend(
            signer.sign_jws(&token_id, &token_secret, kubeconfig).map(|s| (format!("{SIGNATURE_PREFIX}{token_id}"), s)),
        );
    }
    let mut signed_config_map = config_map.clone();
    let data = signed_config_map.data.get_or_insert_default();
    data.retain(|key, _| !key.starts_with(SIGNATURE_PREFIX));
    data.append(&mut signatures);
    plan.add_action(patch_object(&config_map, &signed_config_map, "")?);
    Ok(plan)
}
