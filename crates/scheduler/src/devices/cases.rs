//! Runs the allocation cases in `cases.yaml`.

use super::DeviceArgs;
use crate::snapshot::Snapshot;
use crate::testing;
use kybern_api::environment::SystemIdGenerator;
use kybern_api::tree;
use kybern_json::{Value, json};
use serde::Deserialize;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Case {
    name: String,
    /// The specs of ResourceSlices. By default, they form the pool `p` of the driver `d.io` on the node `a`.
    slices: Vec<Value>,
    /// The specs of DeviceTaintRules.
    #[serde(default)]
    rules: Vec<Value>,
    /// The results of a claim that is already allocated.
    #[serde(default)]
    allocated: Vec<Value>,
    /// Pods that are scheduled one after the other, each with one claim.
    pods: Vec<PodCase>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PodCase {
    /// The `exactly` fields of the requests `r0`, `r1` and so on.
    requests: Vec<Value>,
    #[serde(default)]
    constraints: Vec<Value>,
    /// The node, which has its name in the label `host`. The default is `a`.
    node: Option<String>,
    /// The results, or the reason why there are none.
    want: String,
    /// The expected term in the allocation's node selector.
    want_nodes: Option<Value>,
}

/// Formats an allocation result as `REQUEST=DEVICE`, followed by the consumed capacity if it is a share.
pub(super) fn format_result(result: &Value) -> String {
    let amounts = tree::entries(result, "consumedCapacity").filter_map(|(_, amount)| amount.as_str());
    let share = result.get("shareID").map(|_| format!("({})", amounts.collect::<Vec<_>>().join("+")));
    format!("{}={}{}", tree::text(result, "request"), tree::text(result, "device"), share.unwrap_or_default())
}

fn with_defaults(value: &Value, mut defaults: Value) -> Value {
    defaults.as_object_mut().expect("an object").extend(value.as_object().expect("an object").clone());
    defaults
}

fn add(snapshot: &mut Snapshot, kind: &str, name: &str, fields: Value) {
    let header = json!({"apiVersion": "resource.k8s.io/v1", "kind": kind, "metadata": {"name": name, "uid": name}});
    testing::add(snapshot, &with_defaults(&fields, header));
}

fn snapshot_for(case: &Case) -> Snapshot {
    let mut snapshot = Snapshot::default();
    add(&mut snapshot, "DeviceClass", "any", json!({"spec": {}}));
    for (index, spec) in case.slices.iter().enumerate() {
        let mut defaults = json!({"driver": "d.io", "pool": {"name": "p", "resourceSliceCount": case.slices.len()}});
        if spec.get("allNodes").is_none() {
            defaults["nodeName"] = "a".into();
        }
        add(&mut snapshot, "ResourceSlice", &format!("s{index}"), json!({"spec": with_defaults(spec, defaults)}));
    }
    for (index, spec) in case.rules.iter().enumerate() {
        add(&mut snapshot, "DeviceTaintRule", &format!("t{index}"), json!({"spec": spec}));
    }
    let complete = |result: &Value| with_defaults(result, json!({"request": "r", "driver": "d.io", "pool": "p"}));
    let results: Vec<Value> = case.allocated.iter().map(complete).collect();
    add(&mut snapshot, "ResourceClaim", "old", json!({"status": {"allocation": {"devices": {"results": results}}}}));
    snapshot.objects.devices.rebuild_inventory_if_stale();
    snapshot
}

/// Allocates a pod's claim, stores the allocation and returns it.
fn allocate(snapshot: &mut Snapshot, name: &str, case: &PodCase) -> Result<Value, String> {
    let request = |(index, exactly): (usize, &Value)| {
        let exactly = with_defaults(exactly, json!({"deviceClassName": "any"}));
        json!({"name": format!("r{index}"), "exactly": exactly})
    };
    let requests: Vec<Value> = case.requests.iter().enumerate().map(request).collect();
    let spec = json!({"devices": {"requests": requests, "constraints": case.constraints}});
    add(snapshot, "ResourceClaim", name, json!({"spec": spec}));
    let claims = json!([{"name": "c", "resourceClaimName": name}]);
    let pod = testing::pod(&json!({"metadata": {"name": name}, "spec": {"resourceClaims": claims}}));
    let node = case.node.as_deref().unwrap_or("a");
    let node = testing::node(&json!({"metadata": {"name": node, "labels": {"host": node}}}));
    let plan = snapshot.objects.devices.plan_claims(&pod, &node, DeviceArgs::default(), &SystemIdGenerator)?;
    snapshot.objects.devices.assume(&plan);
    let allocation = plan.updates[0].allocation.clone().expect("an allocation");
    add(snapshot, "ResourceClaim", name, json!({"spec": spec, "status": {"allocation": allocation}}));
    Ok(allocation)
}

fn run_case(case: &Case, snapshot: &mut Snapshot) {
    for (index, pod) in case.pods.iter().enumerate() {
        let outcome = allocate(snapshot, &format!("c{index}"), pod).map(|allocation| {
            if let Some(term) = &pod.want_nodes {
                assert_eq!(allocation["nodeSelector"]["nodeSelectorTerms"][0], *term, "{}, pod {index}", case.name);
            }
            tree::list(&allocation, "devices.results").iter().map(format_result).collect::<Vec<_>>().join(" ")
        });
        assert_eq!(outcome.unwrap_or_else(|reason| reason), pod.want, "{}, pod {index}", case.name);
    }
}

#[test]
fn every_case_gets_the_expected_devices_and_gets_them_again_after_releasing_them() {
    let text = std::fs::read_to_string("src/devices/cases.yaml").expect("the cases");
    let cases: Vec<Case> = serde_saphyr::from_str(&text).expect("valid cases");
    assert!(!cases.is_empty());
    for case in &cases {
        let mut snapshot = snapshot_for(case);
        run_case(case, &mut snapshot);
        for index in 0..case.pods.len() {
            add(&mut snapshot, "ResourceClaim", &format!("c{index}"), json!({}));
        }
        run_case(case, &mut snapshot);
    }
}
