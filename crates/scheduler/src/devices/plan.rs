//! The claim updates that must be written before a pod is bound.

use super::allocator::{Allocator, Choice, applies_to};
use super::capacity::Amounts;
use super::claim::{DeviceClass, DeviceRequest, DeviceUse, ResourceClaim};
use super::slice::DeviceNodes;
use crate::node::NodeInfo;
use k8s_openapi::api::core::v1::{NodeSelectorRequirement, NodeSelectorTerm};
use kybern_api::environment::IdGenerator;
use kybern_client::store::NamespacedName;
use kybern_json::{Value, json};
use smol_str::SmolStr;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

/// The planned update to one claim.
#[derive(Debug, Clone)]
pub(crate) struct PlannedClaim {
    pub(crate) claim: Arc<ResourceClaim>,
    /// The allocation for the claim's status; `None` if it already has one.
    pub(crate) allocation: Option<Value>,
    /// The devices and shares in `allocation`.
    pub(crate) devices: Arc<Vec<DeviceUse>>,
}

impl PlannedClaim {
    /// Returns the update for a claim that already has devices and only needs to be reserved for the pod.
    pub(crate) fn reservation(claim: &Arc<ResourceClaim>) -> Self {
        Self { claim: Arc::clone(claim), allocation: None, devices: Arc::default() }
    }
}

/// The claim updates that are written before a pod is bound.
#[derive(Debug, Clone, Default)]
pub(crate) struct ClaimPlan {
    pub(crate) updates: Vec<PlannedClaim>,
    /// The claims with binding conditions that the pod must wait for.
    pub(crate) awaited_claims: Vec<NamespacedName>,
}

/// Returns a plan that allocates the chosen devices to each of the allocator's claims.
pub(super) fn allocations(
    allocator: &Allocator<'_>,
    choices: &[Choice<'_>],
    classes: &HashMap<SmolStr, DeviceClass>,
    node: &NodeInfo,
    ids: &dyn IdGenerator,
) -> ClaimPlan {
    let mut plan = ClaimPlan::default();
    for (index, claim) in allocator.claims.iter().enumerate() {
        let choices: Vec<_> = choices.iter().copied().filter(|choice| choice.alternative.claim == index).collect();
        let results: Vec<Value> = choices.iter().map(|choice| device_result_json(allocator, *choice, ids)).collect();
        let mut allocation = json!({"devices": {"results": results}});
        let mut requests: Vec<_> = choices.iter().map(|choice| allocator.spec(choice.alternative)).collect();
        requests.dedup_by_key(|request| &request.name);
        let config = configuration_json(claim, &requests, classes);
        if !config.is_empty() {
            allocation["devices"]["config"] = config.into();
        }
        if let Some(term) = node_selector_term(allocator, &choices, node) {
            allocation["nodeSelector"] = json!({"nodeSelectorTerms": [term]});
        }
        if choices.iter().any(|choice| allocator.inventory.device(choice.device).has_binding_conditions()) {
            plan.awaited_claims.push(claim.name.clone());
        }
        let devices = Arc::new(choices.iter().filter_map(|choice| device_use(allocator, *choice)).collect());
        plan.updates.push(PlannedClaim { claim: Arc::clone(claim), allocation: Some(allocation), devices });
    }
    plan
}

fn device_use(allocator: &Allocator<'_>, choice: Choice<'_>) -> Option<DeviceUse> {
    let id = allocator.inventory.device(choice.device).id.clone();
    (!allocator.spec(choice.alternative).admin_access).then(|| DeviceUse { id, share: share(allocator, choice) })
}

/// Returns the capacity that a choice consumes, if its device allows multiple allocations.
fn share(allocator: &Allocator<'_>, choice: Choice<'_>) -> Option<Amounts> {
    let device = allocator.inventory.device(choice.device);
    if device.is_shareable { device.consumed_capacity(allocator.spec(choice.alternative)) } else { None }
}

/// Returns the configurations for the allocated requests: those of each class, and then those of the claim.
fn configuration_json(
    claim: &ResourceClaim,
    requests: &[&DeviceRequest],
    classes: &HashMap<SmolStr, DeviceClass>,
) -> Vec<Value> {
    let entry = |source: &str, names: &[String], opaque: &Value| {
        let mut entry = json!({"source": source, "opaque": opaque});
        if !requests.iter().all(|request| applies_to(names, &request.name)) {
            entry["requests"] = json!(names);
        }
        entry
    };
    let mut entries = Vec::new();
    let mut seen_classes = HashSet::new();
    for class in requests.iter().map(|request| &request.class).filter(|class| seen_classes.insert(*class)) {
        let names: Vec<_> = requests.iter().filter(|r| r.class == *class).map(|r| r.name.to_string()).collect();
        let configs = classes.get(class).into_iter().flat_map(|class| &class.configuration);
        entries.extend(configs.map(|opaque| entry("FromClass", &names, opaque)));
    }
    for config in &claim.configuration {
        if config.requests.is_empty() || requests.iter().any(|request| applies_to(&config.requests, &request.name)) {
            entries.push(entry("FromClaim", &config.requests, &config.opaque));
        }
    }
    entries
}

fn device_result_json(allocator: &Allocator<'_>, choice: Choice<'_>, ids: &dyn IdGenerator) -> Value {
    let (request, device) = (allocator.spec(choice.alternative), allocator.inventory.device(choice.device));
    let id = &device.id;
    let mut result = json!({"request": request.name, "driver": id.driver, "pool": id.pool, "device": id.device});
    if request.admin_access {
        result["adminAccess"] = true.into();
    }
    if !request.tolerations.is_empty() {
        result["tolerations"] = json!(request.tolerations);
    }
    if let Some(amounts) = share(allocator, choice) {
        result["shareID"] = ids.uid().into();
        for (name, amount) in amounts {
            result["consumedCapacity"][name.as_str()] = amount.to_string().into();
        }
    }
    if device.has_binding_conditions() {
        result["bindingConditions"] = json!(device.binding_conditions);
        result["bindingFailureConditions"] = json!(device.binding_failure_conditions);
    }
    result
}

/// Returns the term that selects the nodes with access to all chosen devices, or `None` if every node has access.
fn node_selector_term(allocator: &Allocator<'_>, choices: &[Choice<'_>], node: &NodeInfo) -> Option<NodeSelectorTerm> {
    let mut term = NodeSelectorTerm::default();
    for choice in choices {
        let device = allocator.inventory.device(choice.device);
        if device.binds_to_node || matches!(device.nodes, DeviceNodes::One(_)) {
            let name_requirement = NodeSelectorRequirement {
                key: "metadata.name".into(),
                operator: "In".into(),
                values: Some(vec![node.name.to_string()]),
            };
            return Some(NodeSelectorTerm { match_fields: Some(vec![name_requirement]), match_expressions: None });
        }
        // The node selector of a slice or device has exactly one term.
        if let DeviceNodes::Selected(nodes) = &device.nodes {
            nodes.node_selector_terms.iter().for_each(|other| merge_requirements(&mut term, other));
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
