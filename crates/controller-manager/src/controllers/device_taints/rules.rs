//! Maintains the EvictionInProgress condition of a DeviceTaintRule.

use super::extracts::{ClaimExtract, SliceExtract, current_slices};
use super::pods::is_evictable;
use crate::extracts::PodExtract;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::resource::v1::{DeviceTaint, DeviceTaintRule, DeviceTaintRuleSpec, ResourceClaim, ResourceSlice};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kybern_api::device_taints::rule_selects;
use kybern_api::placement::NO_EXECUTE;
use kybern_client::store::Item;
use kybern_json::json;
use kybern_reconcile::Error;
use kybern_reconcile::def::Key;
use kybern_reconcile::plan::{Plan, patch_status, time_after};
use kybern_reconcile::view::{PlanContext, View, decode};
use smol_str::SmolStr;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const CONDITION_TYPE: &str = "EvictionInProgress";
const PENDING_REASON: &str = "PodsPendingEviction";
/// Minimum time between two updates of the condition for the same spec.
const UPDATE_INTERVAL: Duration = Duration::from_secs(10);

/// The pods that a rule evicts and their eviction times, by UID.
type AffectedPods<'a> = BTreeMap<SmolStr, (&'a Item, Timestamp)>;

/// Counts a rule's evictions by comparing its pods from one plan to the next.
#[derive(Debug, Clone, Default, PartialEq)]
struct Progress {
    rule_uid: SmolStr,
    /// The eviction times of the pods that are not yet being deleted, by UID.
    pending: BTreeMap<SmolStr, Timestamp>,
    /// The UIDs of the evicted pods that still exist.
    terminating: BTreeSet<SmolStr>,
    /// The number of evicted pods that no longer use their devices.
    gone_count: usize,
}

impl Progress {
    fn update(&mut self, pods: &AffectedPods<'_>, now: Timestamp) {
        let due = self.pending.iter().filter(|(_, time)| **time <= now).map(|(uid, _)| uid);
        self.gone_count += due.chain(&self.terminating).filter(|uid| !pods.contains_key(*uid)).count();
        self.pending.clear();
        self.terminating.clear();
        for (uid, (pod, time)) in pods {
            if is_evictable(pod) {
                self.pending.insert(uid.clone(), *time);
            } else if *time <= now && pod.extract::<PodExtract>().is_some_and(|pod| pod.disruption_time.is_some()) {
                self.terminating.insert(uid.clone());
            }
        }
    }
}

pub(super) fn plan(context: &PlanContext<'_>, key: &Key) -> Result<Plan, Error> {
    let Some(item) = context.view.get::<DeviceTaintRule>("", &key.name) else { return Ok(Plan::none()) };
    let rule: DeviceTaintRule = decode(item)?;
    let (pods, is_evicting) = (affected_pods(context, &rule.spec), rule.spec.taint.effect == NO_EXECUTE);
    let mut progress = context.memory.get::<Progress>();
    if progress.rule_uid != item.object.metadata.uid {
        progress = Progress { rule_uid: item.object.metadata.uid.clone(), ..Progress::default() };
    }
    if is_evicting {
        progress.update(&pods, context.now);
    }
    let condition = new_condition(context, &rule, &pods, &progress);
    let mut plan = Plan::remembering(progress);
    let mut conditions = rule.status.and_then(|status| status.conditions).unwrap_or_default();
    let is_for_this_spec =
        |old: &&Condition| old.type_ == CONDITION_TYPE && old.observed_generation == condition.observed_generation;
    if let Some(old) = conditions.iter().find(is_for_this_spec) {
        let next_update = time_after(old.last_transition_time.0, UPDATE_INTERVAL);
        if !is_evicting || old.message == condition.message {
            return Ok(plan);
        } else if context.now < next_update {
            plan.requeue_at(next_update, context.now);
            return Ok(plan);
        }
    }
    conditions.retain(|old| old.type_ != CONDITION_TYPE);
    conditions.push(condition);
    plan.add_action(patch_status::<DeviceTaintRule>(&item.object, json!({ "conditions": conditions })));
    Ok(plan)
}

fn claims(view: &View) -> impl Iterator<Item = &ClaimExtract> {
    view.of::<ResourceClaim>().iter().filter_map(Item::extract::<ClaimExtract>)
}

/// Returns the pods that a rule evicts if its effect is NoExecute.
fn affected_pods<'a>(context: &PlanContext<'a>, rule: &DeviceTaintRuleSpec) -> AffectedPods<'a> {
    let taint = DeviceTaint { effect: NO_EXECUTE.into(), ..rule.taint.clone() };
    let mut pods = AffectedPods::new();
    for claim in claims(context.view) {
        let devices = claim.devices.iter().filter(|device| device.is_selected_by(rule));
        let Some(time) = devices.filter_map(|device| device.eviction_time(&taint, context.now)).min() else { continue };
        for (name, uid) in &claim.pods {
            if let Some(pod) = context.view.get::<Pod>(&claim.namespace, name).filter(|p| p.object.metadata.uid == *uid)
            {
                let (_, earliest) = pods.entry(uid.clone()).or_insert((pod, time));
                *earliest = time.min(*earliest);
            }
        }
    }
    pods
}

fn new_condition(
    context: &PlanContext<'_>,
    rule: &DeviceTaintRule,
    pods: &AffectedPods<'_>,
    progress: &Progress,
) -> Condition {
    let pending: Vec<&Item> = pods.values().map(|(pod, _)| *pod).filter(|pod| is_evictable(pod)).collect();
    let namespaces: BTreeSet<_> = pending.iter().map(|pod| &pod.object.metadata.namespace).collect();
    let namespaces = format_count(namespaces.len(), "namespace", "different namespaces");
    let evicted_count = progress.gone_count + progress.terminating.len();
    let (reason, mut message) = match rule.spec.taint.effect.as_str() {
        NO_EXECUTE if pending.is_empty() => (if evicted_count > 0 { "Completed" } else { "NotStarted" }, String::new()),
        NO_EXECUTE => {
            let subject = format_count(pending.len(), "pod needs", "pods need");
            (PENDING_REASON, format!("{subject} to be evicted in {namespaces}."))
        }
        "None" => ("NoEffect", preview_message(context.view, &rule.spec, pending.len(), &namespaces)),
        _ => ("OtherEffect", "Eviction only happens for the NoExecute effect.".to_owned()),
    };
    if evicted_count > 0 {
        message += &format!(" {} evicted since starting the controller.", format_count(evicted_count, "pod", "pods"));
    }
    Condition {
        type_: CONDITION_TYPE.into(),
        status: if reason == PENDING_REASON { "True" } else { "False" }.into(),
        reason: reason.into(),
        message: message.trim_start().into(),
        observed_generation: rule.metadata.generation,
        last_transition_time: context.time(),
    }
}

/// Describes what a rule with the effect None would do with the effect NoExecute.
fn preview_message(view: &View, rule: &DeviceTaintRuleSpec, pod_count: usize, namespaces: &str) -> String {
    let slices = view.of::<ResourceSlice>().iter().filter_map(Item::extract::<SliceExtract>);
    let pools: BTreeSet<SmolStr> = slices.map(SliceExtract::pool_key).collect();
    let count_selected = |slice: &SliceExtract| {
        slice.devices.iter().filter(|(name, _)| rule_selects(rule, &slice.driver, &slice.pool, name)).count()
    };
    let published = pools.iter().flat_map(|pool| current_slices(view, pool, None)).map(count_selected).sum();
    let allocated = claims(view).flat_map(|claim| &claim.devices).filter(|device| device.is_selected_by(rule)).count();
    format!(
        "{} selected. {} selected. {} would be evicted in {namespaces} if the effect was NoExecute. This information \
         will not be updated again. Recreate the DeviceTaintRule to trigger an update.",
        format_count(published, "published device", "published devices"),
        format_count(allocated, "allocated device", "allocated devices"),
        format_count(pod_count, "pod", "pods"),
    )
}

fn format_count(count: usize, singular: &str, plural: &str) -> String {
    format!("{count} {}", if count == 1 { singular } else { plural })
}
