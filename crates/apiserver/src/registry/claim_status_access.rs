//! Authorizes each part of a change to a ResourceClaim's status. Schedulers and drivers both write
//! `resourceclaims/status`, so that permission alone would let a driver on one node reassign any device in the cluster.
//!
//! | Changed fields | Subresource | Scope | Verb, for a patch |
//! |---|---|---|---|
//! | `allocation`, `reservedFor` | `binding` | the cluster | `patch` |
//! | `devices` | `driver` | the namespace and the driver's name | `associated-node:patch` or `arbitrary-node:patch` |

use super::metadata;
use super::writer::ObjectWriter;
use crate::access::NODE_NAME_KEY;
use kybern_api::attributes::{Attributes, UserInfo};
use kybern_api::error::{Cause, Reason, Status};
use kybern_api::tree;
use kybern_json::{Value, json};
use std::collections::BTreeSet;

/// A permission that a change needs.
struct Requirement {
    /// The user needs one of these.
    alternatives: Vec<Attributes>,
    field: &'static str,
    message: String,
}

impl ObjectWriter<'_> {
    /// Rejects the changes to a claim's status that the user has no permission for. The claim must be valid, which
    /// limits the number of checks.
    pub(super) async fn check_claim_status_access(&self, claim: &Value, old: &Value) -> Result<(), Status> {
        let def = self.resource.def();
        if self.subresource != "status" || def.plural != "resourceclaims" || def.group != "resource.k8s.io" {
            return Ok(());
        }
        let mut causes = Vec::new();
        for Requirement { alternatives, field, message } in requirements(&self.auth.attributes, claim, old) {
            if let Some(denial) = Box::pin(self.find_denial(&alternatives)).await? {
                let message = format!("Forbidden: {message} permission: {denial}");
                causes.push(Cause { reason: "FieldValueForbidden".into(), message, field: field.into() });
            }
        }
        if causes.is_empty() {
            return Ok(());
        }
        Err(Status::invalid(&def.group, &def.kind, metadata::text(claim, "name"), causes))
    }

    /// Returns the message of the first denial if all alternatives are denied.
    async fn find_denial(&self, alternatives: &[Attributes]) -> Result<Option<String>, Status> {
        let mut first_denial = None;
        for attributes in alternatives {
            match self.server.access.check_access(attributes).await {
                Ok(_) => return Ok(None),
                Err(status) if status.reason == Reason::Forbidden => {
                    first_denial = first_denial.or(Some(status.message))
                }
                Err(status) => return Err(status),
            }
        }
        Ok(first_denial)
    }
}

fn requirements(request: &Attributes, claim: &Value, old: &Value) -> Vec<Requirement> {
    let mut required = Vec::new();
    let allocation = tree::at(claim, "status.allocation");
    if allocation != tree::at(old, "status.allocation")
        || tree::list(claim, "status.reservedFor") != tree::list(old, "status.reservedFor")
    {
        required.push(binding_requirement(request));
    }
    // A deallocation removes the drivers' entries, and needs no permission for that.
    if let Some(allocation) = allocation {
        let drivers = changed_drivers(claim, old).into_iter();
        required.extend(drivers.map(|driver| driver_requirement(request, allocation, driver)));
    }
    required
}

fn binding_requirement(request: &Attributes) -> Requirement {
    let message = format!(
        "changing status.allocation or status.reservedFor requires resource=\"resourceclaims/binding\", verb=\"{}\"",
        request.verb
    );
    let access =
        Attributes { subresource: "binding".into(), namespace: String::new(), name: String::new(), ..request.clone() };
    Requirement { alternatives: vec![access], field: "status.allocation", message }
}

fn driver_requirement(request: &Attributes, allocation: &Value, driver: &str) -> Requirement {
    let associated_prefix = runs_on_allocated_node(&request.user, allocation).then_some("associated-node");
    let prefixes = associated_prefix.into_iter().chain(["arbitrary-node"]);
    let verbs: Vec<String> = prefixes.map(|prefix| format!("{prefix}:{}", request.verb)).collect();
    let message =
        format!("changing status.devices requires resource=\"resourceclaims/driver\", verb=\"[{}]\"", verbs.join(" "));
    let access = |verb| Attributes { verb, subresource: "driver".into(), name: driver.into(), ..request.clone() };
    Requirement { alternatives: verbs.into_iter().map(access).collect(), field: "status.devices", message }
}

/// Returns the drivers with an entry in `status.devices` that is added, changed or removed.
fn changed_drivers<'a>(claim: &'a Value, old: &'a Value) -> BTreeSet<&'a str> {
    let (new_entries, old_entries) = (tree::list(claim, "status.devices"), tree::list(old, "status.devices"));
    let added = new_entries.iter().filter(|entry| !old_entries.contains(entry));
    let removed = old_entries.iter().filter(|entry| !new_entries.contains(entry));
    added.chain(removed).map(|entry| tree::text(entry, "driver")).collect()
}

/// Returns true for a service account whose token is bound to the only node that can use the allocation.
fn runs_on_allocated_node(user: &UserInfo, allocation: &Value) -> bool {
    let Some([node]) = user.extra.get(NODE_NAME_KEY).map(Vec::as_slice) else { return false };
    let [term] = tree::list(allocation, "nodeSelector.nodeSelectorTerms") else { return false };
    user.name.starts_with("system:serviceaccount:")
        && *term == json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]})
}
