//! Approves the CertificateSigningRequests that nodes create for their own certificates.

use super::request::{CertificateRequest, has_exact_usages};
use super::serving::{Owner, find_owner, frees_address};
use super::{NODE_CLIENT_SIGNER, NODE_SERVING_SIGNER, add_condition, has_condition};
use crate::CertificateSigner;
use k8s_openapi::api::certificates::v1::CertificateSigningRequest;
use k8s_openapi::api::core::v1::{Node, Service};
use kybern_api::certificates::{EXPIRED_NODES_GROUP, IMPORTED_BOOT_ID, MACHINE_PROOF_ANNOTATION};
use kybern_api::net::ClusterCidrs;
use kybern_client::store::{Delta, Item};
use kybern_reconcile::Error;
use kybern_reconcile::def::{Access, ControllerDef, Key, Watch};
use kybern_reconcile::plan::{EventRecord, Plan, patch_object, reference};
use kybern_reconcile::view::{PlanContext, View, decode};
use std::sync::Arc;

const BOOTSTRAP_GROUP: &str = "system:bootstrappers";

/// Returns the controller's definition. This controller signs nothing: it only uses `signer` to check whether an
/// address belongs to one of the cluster's servers.
pub(crate) fn def(service_cidrs: ClusterCidrs, signer: Arc<dyn CertificateSigner>) -> ControllerDef {
    ControllerDef {
        name: "csr-approving-controller",
        watches: vec![
            Watch::primary::<CertificateSigningRequest>(),
            Watch::mapped::<Node>(requests_after_node_change),
            Watch::read_only::<Service>(),
        ],
        writes: vec![
            Access::subresource::<CertificateSigningRequest>("approval", &["update", "patch"]),
            Access {
                group: "certificates.k8s.io".into(),
                resource: "signers".into(),
                verbs: &["approve"],
                names: Vec::new(),
            }
            .named(&[NODE_CLIENT_SIGNER, NODE_SERVING_SIGNER]),
        ],
        initial_keys: Vec::new(),
        workers: 2,
        plan: Arc::new(move |context, key| plan(context, key, service_cidrs, signer.as_ref())),
    }
}

/// Returns the keys of all requests if the Node was deleted or has released an address, because a new machine may be
/// waiting for that name or address.
fn requests_after_node_change(delta: &Delta, view: &View) -> Vec<Key> {
    let Some(old) = &delta.old else { return Vec::new() };
    if delta.new.as_ref().is_some_and(|new| !frees_address(old, new, view)) {
        return Vec::new();
    }
    view.of::<CertificateSigningRequest>().iter().map(Key::of).collect()
}

/// The decision on a request.
enum Approval {
    /// Approved, with this message.
    Approved(&'static str),
    /// Left to an administrator. A warning event with this reason and message explains why.
    ManualWithWarning(&'static str, String),
    /// Left to an administrator.
    Manual,
}

fn plan(
    context: &PlanContext<'_>,
    key: &Key,
    service_cidrs: ClusterCidrs,
    signer: &dyn CertificateSigner,
) -> Result<Plan, Error> {
    let mut plan = Plan::none();
    let Some(item) = context.view.get::<CertificateSigningRequest>("", &key.name) else { return Ok(plan) };
    let csr: CertificateSigningRequest = decode(item)?;
    if ["Approved", "Denied", "Failed"].iter().any(|c| has_condition(&csr, c)) {
        return Ok(plan);
    }
    match review_request(context.view, &csr, service_cidrs, signer)? {
        Approval::Approved(message) => {
            let mut approved = csr.clone();
            add_condition(context, &mut approved, "Approved", "AutoApproved", message);
            plan.add_action(patch_object(&csr, &approved, "approval")?);
        }
        Approval::ManualWithWarning(reason, message) => plan.add_event(EventRecord {
            involved_object: reference::<CertificateSigningRequest>(&item.object),
            warning: true,
            reason: reason.into(),
            message,
        }),
        Approval::Manual => {}
    }
    Ok(plan)
}

/// Returns true if a Node exists, unless it was imported, no agent has reported for it yet, and the request comes from
/// its machine.
fn is_taken(view: &View, name: &str, csr: &CertificateSigningRequest, signer: &dyn CertificateSigner) -> bool {
    let Some(item) = view.get::<Node>("", name) else { return false };
    let node_info = |item: &Item| decode::<Node>(item).ok()?.status?.node_info;
    let imported = node_info(item).filter(|info| info.boot_id == IMPORTED_BOOT_ID);
    let proof = csr.metadata.annotations.as_ref().and_then(|annotations| annotations.get(MACHINE_PROOF_ANNOTATION));
    let (Some(imported), Some(proof)) = (imported, proof) else { return true };
    let published_ids: Vec<String> =
        view.of::<Node>().iter().filter_map(node_info).map(|info| info.machine_id).collect();
    !signer.verify_machine_proof(&imported.machine_id, &csr.spec.request.0, proof, &published_ids)
}

fn review_request(
    view: &View,
    csr: &CertificateSigningRequest,
    service_cidrs: ClusterCidrs,
    signer: &dyn CertificateSigner,
) -> Result<Approval, Error> {
    let spec = &csr.spec;
    if ![NODE_CLIENT_SIGNER, NODE_SERVING_SIGNER].contains(&spec.signer_name.as_str()) {
        return Ok(Approval::Manual);
    }
    let request = CertificateRequest::parse(&spec.request.0)?;
    let Some(node) = request.node_name() else { return Ok(Approval::Manual) };
    let in_group = |group: &str| spec.groups.iter().flatten().any(|g| g == group);
    let username_matches = spec.username.as_deref() == Some(request.common_name.as_str());
    let is_own_request = username_matches && in_group("system:nodes");
    if spec.signer_name == NODE_CLIENT_SIGNER {
        let is_renewal = is_own_request || (username_matches && in_group(EXPIRED_NODES_GROUP));
        let has_alt_names =
            !request.dns_names.is_empty() || !request.addresses.is_empty() || request.has_other_alt_names;
        if has_alt_names || !has_exact_usages(spec, "client auth") {
            return Ok(Approval::Manual);
        }
        return Ok(match (is_renewal, in_group(BOOTSTRAP_GROUP)) {
            (true, _) => Approval::Approved("Auto approving self kubelet client certificate."),
            // If this were approved, the holder of a join token could wait for any node to become NotReady, take over
            // the node's identity, and read its pods' Secrets.
            (false, true) if is_taken(view, node, csr, signer) => {
                let message = format!(
                    "Node {node} already exists, and a join token cannot replace it: \
                     delete the Node, or approve this request if the new machine replaces the node"
                );
                Approval::ManualWithWarning("NodeExists", message)
            }
            (false, true) => Approval::Approved("Auto approving kubelet client certificate after a bootstrap token."),
            (false, false) => Approval::Manual,
        });
    }
    if !is_own_request || request.has_other_alt_names || !has_exact_usages(spec, "server auth") {
        return Ok(Approval::Manual);
    }
    Ok(match find_owner(view, node, &request, service_cidrs, signer)? {
        Owner::Node => Approval::Approved("Auto approving kubelet serving certificate for the node's own names."),
        Owner::Ambiguous(reason) => Approval::ManualWithWarning("AddressInUse", reason),
        Owner::Other => Approval::Manual,
    })
}
