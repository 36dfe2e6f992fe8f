//! Deletes expired bootstrap tokens.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use kybern_client::store::Item;
use kybern_client::typed;
use kybern_reconcile::Error;
use kybern_reconcile::def::{Access, ControllerDef, Key, Watch};
use kybern_reconcile::plan::{Plan, delete};
use kybern_reconcile::view::{PlanContext, decode};
use std::sync::Arc;

/// The namespace that contains the bootstrap token Secrets.
pub(super) const NAMESPACE: &str = "kube-system";
const NAME_PREFIX: &str = "bootstrap-token-";
const BOOTSTRAP_TOKEN_TYPE: &str = "bootstrap.kubernetes.io/token";

/// Returns the controller's definition.
pub(crate) fn def() -> ControllerDef {
    ControllerDef {
        name: "token-cleaner",
        watches: vec![Watch::mapped::<Secret>(|delta, _| {
            delta.new.iter().filter(|i| is_token(i)).map(Key::of).collect()
        })],
        writes: vec![Access::to::<Secret>(&["delete"])],
        initial_keys: Vec::new(),
        workers: 1,
        plan: Arc::new(plan),
    }
}

/// Returns true if the Secret's namespace and name are those of a bootstrap token. Its type is not checked.
pub(super) fn is_token(item: &Item) -> bool {
    item.object.metadata.namespace == NAMESPACE && item.object.metadata.name.starts_with(NAME_PREFIX)
}

fn plan(context: &PlanContext<'_>, key: &Key) -> Result<Plan, Error> {
    let mut plan = Plan::none();
    let Some(item) = context.view.get::<Secret>(&key.namespace, &key.name) else { return Ok(plan) };
    let secret: Secret = decode(item)?;
    if secret.type_.as_deref() != Some(BOOTSTRAP_TOKEN_TYPE) {
        return Ok(plan);
    }
    match expiry(&secret) {
        None => {}
        Some(at) if at > context.now => plan.requeue_at(at, context.now),
        Some(_) => plan.add_action(delete(&typed::resource::<Secret>(), &item.object, None)),
    }
    Ok(plan)
}

/// Returns the time at which the token expires, or `None` if it never does. A token whose expiration time cannot be
/// parsed counts as expired.
pub(super) fn expiry(secret: &Secret) -> Option<Timestamp> {
    let text = secret.data.as_ref()?.get("expiration")?;
    let parsed = std::str::from_utf8(&text.0).ok().and_then(|t| t.parse().ok());
    Some(parsed.unwrap_or(Timestamp::UNIX_EPOCH))
}
