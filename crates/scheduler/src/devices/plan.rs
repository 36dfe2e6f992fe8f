//! The claim updates that must be written before a pod is bound.

use super::allocator::{Allocator, Choice};
use super::claim::{DeviceClass, DeviceId, ResourceClaim};
use super::slice::DeviceNodes;
use crate::node::NodeInfo;
use k8s_openapi::api::core::v1::{NodeSelectorRequirement, NodeSelectorTerm};
use kybern_json::{Value, json};
use smol_str::SmolStr;
use std::collections::HashMap;
use std::sync::Arc;

/// The planned update to one claim.
#[derive(Debug, Clone)]
pub(crate) struct PlannedClaim {
    pub(crate) claim: Arc<ResourceClaim>,
    /// The allocation for the claim's status; `None` if it already has one.
    pub(crate) allocation: Option<Value>,
    /// The devices that are allocated exclusively to the claim.
    pub(crate) devices: Vec<DeviceId>,
}

impl PlannedClaim {
    /// Returns the update for a claim that already has devices and only needs to be reserved for the pod.
    pub(crate) fn reservation(claim: &Arc<ResourceClaim>) -> Self {
        Self { claim: Arc::clone(claim), allocation: None, devices: Vec::new() }
    }
}

/// The claim updates that are written before a pod is bound.
#[derive(Debug, Clone, Default)]
pub(crate) struct ClaimPlan(pub(crate) Vec<PlannedClaim>);

/// Returns one update for each of the allocator's claims. Each update allocates the devices chosen for its claim.
pub(super) fn allocations(
    allocator: &Allocator<'_>,
    choices: &[Choice],
    classes: &HashMap<SmolStr, DeviceClass>,
    node: &NodeInfo,
) -> Vec<PlannedClaim> {
    let planned_claims = allocator.claims.iter().enumerate().map(|(index, claim)| {
        let claim_choices: Vec<Choice> = choices.iter().copied().filter(|choice| choice.claim == index).collect();
        let exclusive_choices = claim_choices.iter().filter(|choice| !allocator.request(**choice).admin_access);
        PlannedClaim {
            claim: Arc::clone(claim),
            devices: exclusive_choices.map(|choice| allocator.inventory.device(choice.device).id.clone()).collect(),
            allocation: Some(allocation_json(allocator, claim, &claim_choices, classes, node)),
        }
    });
    planned_claims.collect()
}

fn allocation_json(
    allocator: &Allocator<'_>,
    claim: &ResourceClaim,
    choices: &[Choice],
    classes: &HashMap<SmolStr, DeviceClass>,
    node: &NodeInfo,
) -> Value {
    let results: Vec<Value> = choices.iter().map(|choice| device_result_json(allocator, *choice)).collect();
    let mut requests: Vec<_> = choices.iter().map(|choice| allocator.request(*choice)).collect();
    requests.dedup_by_key(|request| &request.name);
    let mut config = Vec::new();
    for request in &requests {
        let class_configs = classes.get(&request.class).into_iter().flat_map(|class| &class.configuration);
        config.extend(
            class_configs.map(|opaque| json!({"source": "FromClass", "requests": [request.name], "opaque": opaque})),
        );
    }
    let is_allocated_request = |name: &String| {
        let is_subrequest_of_name = |request: &str| request.split('/').next() == Some(name);
        requests.iter().any(|request| request.name == name.as_str() || is_subrequest_of_name(&request.name))
    };
    for claim_config in
        claim.configuration.iter().filter(|c| c.requests.is_empty() || c.requests.iter().any(is_allocated_request))
    {
        let mut entry = json!({"source": "FromClaim", "opaque": claim_config.opaque});
        if !claim_config.requests.is_empty() {
            entry["requests"] = json!(claim_config.requests);
        }
        config.push(entry);
    }
    let mut allocation = json!({"devices": {"results": results}});
    if !config.is_empty() {
        allocation["devices"]["config"] = config.into();
    }
    if let Some(term) = node_selector_term(allocator, choices, node) {
        allocation["nodeSelector"] = json!({"nodeSelectorTerms": [term]});
    }
    allocation
}

fn device_result_json(allocator: &Allocator<'_>, choice: Choice) -> Value {
    let (request, id) = (allocator.request(choice), &allocator.inventory.device(choice.device).id);
    let mut result = json!({"request": request.name, "driver": id.driver, "pool": id.pool, "device": id.device});
    if request.admin_access {
        result["adminAccess"] = true.into();
    }
    if !request.tolerations.is_empty() {
        result["tolerations"] = json!(request.tolerations);
    }
    result
}

/// Returns the term that selects the nodes with access to all chosen devices, or `None` if every node has access.
fn node_selector_term(allocator: &Allocator<'_>, choices: &[Choice], node: &NodeInfo) -> Option<NodeSelectorTerm> {
    let mut term = NodeSelectorTerm::default();
    for choice in choices {
        match &allocator.inventory.device(choice.device).nodes {
            DeviceNodes::All => {}
            DeviceNodes::One(_) => {
                let name_requirement = NodeSelectorRequirement {
                    key: "metadata.name".into(),
                    operator: "In".into(),
                    values: Some(vec![node.name.to_string()]),
                };
                return Some(NodeSelectorTerm { match_fields: Some(vec![name_requirement]), match_expressions: None });
            }
            // The node selector of a slice has exactly one term.
            DeviceNodes::Selected(nodes) => {
                let terms = nodes.node_selector_terms.iter();
                terms.for_each(|other| merge_requirements(&mut term, other));
            }
        }
    }
    (term != NodeSelectorTerm::default()).then_some(term)
}

fn merge_requirements(term: &mut NodeSelectorTerm, other: &NodeSelectorTerm) {
    let parts =
        [(&mut term.match_expressions, &other.match_expressions), (&mut term.match_fields, &other.match_fields)];
    for (existing, other_requirements) in parts {
        for requirement in other_requirements.iter().flatten() {
            let existing = existing.get_or_insert_default();
            if !existing.contains(requirement) {
                existing.push(requirement.clone());
            }
        }
    }
}
