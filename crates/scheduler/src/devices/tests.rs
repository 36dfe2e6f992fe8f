//! Tests the allocation of devices to claims.

use super::claim::{DeviceClass, ResourceClaim};
use super::slice::Slice;
use super::{ClaimPlan, DeviceArgs, DeviceObjects};
use crate::node::NodeInfo;
use crate::testing;
use kybern_api::environment::SystemIdGenerator;
use kybern_api::tree;
use kybern_client::store::NamespacedName;
use kybern_json::{Value, json};

/// Returns a slice with the devices of one node.
fn slice(node: &str, devices: &Value) -> Value {
    let spec = json!({"driver": "gpu.example.com", "nodeName": node,
        "pool": {"name": node, "generation": 1, "resourceSliceCount": 1}, "devices": devices});
    json!({"metadata": {"name": node}, "spec": spec})
}

fn device(name: &str, model: &str, numa: i64) -> Value {
    json!({"name": name, "attributes": {"model": {"string": model}, "numa": {"int": numa}},
           "capacity": {"memory": {"value": format!("{}Gi", 8 * (numa + 1))}}})
}

fn add_slice(devices: &mut DeviceObjects, slice: &Value) {
    let slice = testing::object(slice);
    devices.set_slice(slice.metadata.name.clone(), Some(Slice::read(&slice).expect("a valid slice")));
}

fn add_claim(devices: &mut DeviceObjects, name: &str, revision: u64, spec: &Value, status: &Value) {
    let metadata = json!({"name": name, "namespace": "ml", "uid": name, "resourceVersion": revision.to_string()});
    let claim = testing::object(&json!({"metadata": metadata, "spec": {"devices": spec}, "status": status}));
    let claim = ResourceClaim::read(&claim).expect("a valid claim");
    devices.set_claim(NamespacedName::new("ml", name), Some(claim));
}

/// Returns the devices on two nodes. Node `a` has two devices of model `old` and two of model `new`. Node `b` has one
/// device of model `old`.
fn two_node_cluster() -> DeviceObjects {
    let mut devices = DeviceObjects::default();
    let class = |spec: Value| {
        let class = testing::object(&json!({"metadata": {"name": "c"}, "spec": spec}));
        Some(DeviceClass::read(&class).expect("a valid class"))
    };
    let driver_selectors = json!([{"cel": {"expression": "device.driver == 'gpu.example.com'"}}]);
    let config = json!([{"opaque": {"driver": "gpu.example.com", "parameters": {"origin": "class"}}}]);
    devices.set_class("gpu".into(), class(json!({"selectors": driver_selectors, "config": config})));
    devices.set_class("tpu".into(), class(json!({"selectors": [{"cel": {"expression": "device.driver == 'tpu'"}}]})));
    let node_devices = [device("d0", "old", 0), device("d1", "new", 0), device("d2", "new", 1), device("d3", "old", 1)];
    add_slice(&mut devices, &slice("a", &json!(node_devices)));
    add_slice(&mut devices, &slice("b", &json!([device("d0", "old", 0)])));
    devices.rebuild_inventory_if_stale();
    devices
}

fn node(name: &str) -> NodeInfo {
    NodeInfo { name: name.into(), ..NodeInfo::default() }
}

fn pod(claims: &[&str]) -> std::sync::Arc<crate::pod::PodInfo> {
    let claims: Vec<Value> = claims.iter().map(|name| json!({"name": name, "resourceClaimName": name})).collect();
    testing::pod(&json!({"metadata": {"name": "p", "namespace": "ml", "uid": "p"}, "spec": {"resourceClaims": claims}}))
}

fn plan_for(devices: &DeviceObjects, claims: &[&str], node_name: &str) -> Result<ClaimPlan, String> {
    devices.plan_claims(&pod(claims), &node(node_name), DeviceArgs::default(), &SystemIdGenerator)
}

/// Returns the devices that the claims get on a node, or the reason why the allocation fails.
fn allocate(devices: &DeviceObjects, claims: &[&str], node_name: &str) -> Result<Vec<String>, String> {
    let plan = plan_for(devices, claims, node_name)?;
    let allocations = plan.updates.iter().flat_map(|update| &update.allocation);
    let results = allocations.flat_map(|allocation| tree::list(allocation, "devices.results"));
    Ok(results.map(super::cases::format_result).collect())
}

fn exact_request(name: &str, extra_fields: Value) -> Value {
    let mut exactly = json!({"deviceClassName": "gpu", "allocationMode": "ExactCount", "count": 1});
    exactly.as_object_mut().expect("an object").extend(extra_fields.as_object().expect("an object").clone());
    json!({"name": name, "exactly": exactly})
}

fn selectors(source: &str) -> Value {
    json!([{"cel": {"expression": source}}])
}

#[test]
fn requests_get_the_first_devices_that_match() {
    const IS_NEW_MODEL: &str = "device.attributes['gpu.example.com'].model == 'new'";
    let match_attribute = |attribute: &str| json!([{"matchAttribute": format!("gpu.example.com/{attribute}")}]);
    let no_constraints = || json!([]);
    let request_for_all = |extra_fields: Value| {
        let mut request = json!({"allocationMode": "All", "count": 0});
        request.as_object_mut().expect("an object").extend(extra_fields.as_object().expect("an object").clone());
        exact_request("r", request)
    };
    let alternatives = json!([
        {"name": "many", "deviceClassName": "gpu", "count": 5},
        {"name": "few", "deviceClassName": "gpu", "count": 2, "selectors": selectors(IS_NEW_MODEL)},
    ]);
    let cannot_allocate = Err("cannot allocate all claims");
    let cases = [
        ("one", json!([exact_request("r", json!({}))]), no_constraints(), Ok("r=d0")),
        (
            "a selector",
            json!([exact_request("r", json!({"selectors": selectors(IS_NEW_MODEL)}))]),
            no_constraints(),
            Ok("r=d1"),
        ),
        ("several", json!([exact_request("r", json!({"count": 3}))]), no_constraints(), Ok("r=d0 r=d1 r=d2")),
        ("too many", json!([exact_request("r", json!({"count": 5}))]), no_constraints(), cannot_allocate),
        ("far too many", json!([exact_request("r", json!({"count": i64::MAX}))]), no_constraints(), cannot_allocate),
        (
            "another class",
            json!([exact_request("r", json!({"deviceClassName": "tpu"}))]),
            no_constraints(),
            cannot_allocate,
        ),
        ("all", json!([request_for_all(json!({}))]), no_constraints(), Ok("r=d0 r=d1 r=d2 r=d3")),
        (
            "all of one model",
            json!([request_for_all(json!({"selectors": selectors(IS_NEW_MODEL)}))]),
            no_constraints(),
            Ok("r=d1 r=d2"),
        ),
        (
            "all, but no device matches",
            json!([request_for_all(json!({"deviceClassName": "tpu"}))]),
            no_constraints(),
            cannot_allocate,
        ),
        (
            "backtracking frees a device for the second request",
            json!([
                exact_request("any", json!({"count": 3})),
                exact_request("new", json!({"selectors": selectors(IS_NEW_MODEL)}))
            ]),
            no_constraints(),
            Ok("any=d0 any=d1 any=d3 new=d2"),
        ),
        ("same model", json!([exact_request("r", json!({"count": 2}))]), match_attribute("model"), Ok("r=d0 r=d3")),
        (
            "same model and same NUMA node",
            json!([exact_request("r", json!({"count": 2}))]),
            json!([{"matchAttribute": "gpu.example.com/model"}, {"matchAttribute": "gpu.example.com/numa"}]),
            cannot_allocate,
        ),
        (
            "a constraint on a missing attribute",
            json!([exact_request("r", json!({}))]),
            match_attribute("speed"),
            cannot_allocate,
        ),
        (
            "different NUMA nodes",
            json!([exact_request("r", json!({"count": 2}))]),
            json!([{"distinctAttribute": "gpu.example.com/numa"}]),
            Ok("r=d0 r=d2"),
        ),
        (
            "constraints on one of two requests",
            json!([exact_request("a", json!({})), exact_request("b", json!({"count": 2}))]),
            json!([{"requests": ["b"], "matchAttribute": "gpu.example.com/model"}]),
            Ok("a=d0 b=d1 b=d2"),
        ),
        (
            "the first alternative that works",
            json!([{"name": "r", "firstAvailable": alternatives}]),
            no_constraints(),
            Ok("r/few=d1 r/few=d2"),
        ),
        (
            "capacity",
            json!([exact_request("r", json!({"capacity": {"requests": {"memory": "10Gi"}}}))]),
            no_constraints(),
            Ok("r=d2"),
        ),
        (
            "a selector that fails",
            json!([exact_request(
                "r",
                json!({"selectors": selectors("device.attributes['gpu.example.com'].speed > 1")})
            )]),
            no_constraints(),
            Err("request r: CEL runtime error: no such key: speed"),
        ),
        (
            "no such class",
            json!([exact_request("r", json!({"deviceClassName": "fpga"}))]),
            no_constraints(),
            Err("request r: device class fpga does not exist"),
        ),
    ];
    let mut devices = two_node_cluster();
    for (name, requests, constraints, expected) in cases {
        add_claim(&mut devices, "c", 1, &json!({"requests": requests, "constraints": constraints}), &json!({}));
        let actual = allocate(&devices, &["c"], "a").map(|devices| devices.join(" "));
        assert_eq!(actual, expected.map(str::to_owned).map_err(str::to_owned), "{name}");
    }
}

#[test]
fn interchangeable_devices_are_not_tried_in_every_order() {
    let mut devices = two_node_cluster();
    let node_devices: Vec<Value> = (0..12).map(|n| device(&format!("d{n:02}"), "new", n % 2)).collect();
    add_slice(&mut devices, &slice("c", &json!(node_devices)));
    devices.rebuild_inventory_if_stale();
    let names: Vec<String> = (0..13).map(|n| format!("c{n}")).collect();
    let single_device = json!({"requests": [exact_request("r", json!({}))]});
    names.iter().for_each(|name| add_claim(&mut devices, name, 1, &single_device, &json!({})));
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    assert_eq!(allocate(&devices, &names[1..], "c").map(|devices| devices.len()), Ok(12));
    // If the search had hit its limit on the number of steps, the message would be different.
    assert_eq!(allocate(&devices, &names, "c"), Err("cannot allocate all claims".into()));
    // Devices that differ in a constrained attribute are not interchangeable, so they are all tried.
    let same_numa_node = json!([{"matchAttribute": "gpu.example.com/numa"}]);
    let six_devices = json!({"requests": [exact_request("r", json!({"count": 6}))], "constraints": same_numa_node});
    let first_numa_node = selectors("device.attributes['gpu.example.com'].numa == 0");
    let single_device = json!({"requests": [exact_request("r", json!({"selectors": first_numa_node}))]});
    add_claim(&mut devices, "six", 1, &six_devices, &json!({}));
    add_claim(&mut devices, "one", 1, &single_device, &json!({}));
    let chosen = allocate(&devices, &["six", "one"], "c").expect("devices on both NUMA nodes");
    assert_eq!(chosen, ["r=d01", "r=d03", "r=d05", "r=d07", "r=d09", "r=d11", "r=d00"]);
}

#[test]
fn devices_are_exclusive_except_for_admin_access() {
    let mut devices = two_node_cluster();
    let single_device = json!({"requests": [exact_request("r", json!({}))]});
    let result = json!({"request": "r", "driver": "gpu.example.com", "pool": "b", "device": "d0"});
    add_claim(&mut devices, "first", 1, &single_device, &json!({"allocation": {"devices": {"results": [result]}}}));
    add_claim(&mut devices, "second", 1, &single_device, &json!({}));
    add_claim(&mut devices, "third", 1, &single_device, &json!({}));
    let admin = json!({"requests": [exact_request("r", json!({"adminAccess": true}))]});
    add_claim(&mut devices, "admin", 1, &admin, &json!({}));
    assert_eq!(allocate(&devices, &["second"], "b"), Err("cannot allocate all claims".into()));
    assert_eq!(allocate(&devices, &["admin"], "b"), Ok(vec!["r=d0".into()]));
    assert_eq!(allocate(&devices, &["second", "third"], "a"), Ok(vec!["r=d0".into(), "r=d1".into()]));
    add_claim(&mut devices, "first", 2, &single_device, &json!({}));
    assert_eq!(allocate(&devices, &["second"], "b"), Ok(vec!["r=d0".into()]));
    assert_eq!(allocate(&devices, &["second", "third"], "b"), Err("cannot allocate all claims".into()));
}

#[test]
fn only_complete_pools_and_devices_with_tolerated_taints_are_allocated() {
    let mut devices = two_node_cluster();
    add_claim(&mut devices, "c", 1, &json!({"requests": [exact_request("r", json!({}))]}), &json!({}));
    let tolerant_request = exact_request("r", json!({"tolerations": [{"key": "broken", "operator": "Exists"}]}));
    add_claim(&mut devices, "tolerant", 1, &json!({"requests": [tolerant_request]}), &json!({}));
    let mut tainted_device = device("d0", "old", 0);
    tainted_device["taints"] = json!([{"key": "broken", "effect": "NoSchedule"}]);
    add_slice(&mut devices, &slice("b", &json!([tainted_device])));
    devices.rebuild_inventory_if_stale();
    assert!(allocate(&devices, &["c"], "b").is_err() && allocate(&devices, &["tolerant"], "b").is_ok());
    let mut incomplete_pool = slice("b", &json!([device("d0", "old", 0)]));
    incomplete_pool["spec"]["pool"] = json!({"name": "b", "generation": 2, "resourceSliceCount": 2});
    add_slice(&mut devices, &incomplete_pool);
    devices.rebuild_inventory_if_stale();
    assert!(allocate(&devices, &["c"], "b").is_err());
}

#[test]
fn plan_reserves_its_devices_until_the_updated_claim_is_observed() {
    let mut devices = two_node_cluster();
    let spec = json!({"requests": [exact_request("r", json!({}))],
        "config": [{"requests": ["r"], "opaque": {"driver": "gpu.example.com", "parameters": {"origin": "claim"}}}]});
    add_claim(&mut devices, "first", 1, &spec, &json!({}));
    add_claim(&mut devices, "second", 1, &spec, &json!({}));
    let plan = plan_for(&devices, &["first"], "b").expect("a plan");
    let allocation = plan.updates[0].allocation.clone().expect("an allocation");
    let result = json!({"request": "r", "driver": "gpu.example.com", "pool": "b", "device": "d0"});
    assert_eq!(allocation["devices"]["results"], json!([result]));
    let config = allocation["devices"]["config"].as_array().expect("configuration");
    assert_eq!(config.iter().map(|c| &c["source"]).collect::<Vec<_>>(), ["FromClass", "FromClaim"]);
    let name_requirement = &allocation["nodeSelector"]["nodeSelectorTerms"][0]["matchFields"][0];
    assert_eq!(name_requirement, &json!({"key": "metadata.name", "operator": "In", "values": ["b"]}));

    let is_free = |devices: &DeviceObjects| allocate(devices, &["second"], "b").is_ok();
    devices.assume(&plan);
    assert!(!is_free(&devices));
    let reason = devices.claims_of(&pod(&["first"])).expect_err("the claim is being allocated");
    assert_eq!(reason, "resource claim ml/first is in the process of being allocated");
    devices.finish_allocation(&plan, &[3]);
    add_claim(&mut devices, "first", 2, &spec, &json!({}));
    assert!(!is_free(&devices), "the observed claim is older than the allocation");
    add_claim(&mut devices, "first", 3, &spec, &json!({ "allocation": allocation }));
    assert!(!is_free(&devices));
    add_claim(&mut devices, "first", 4, &spec, &json!({}));
    assert!(is_free(&devices));

    let plan = plan_for(&devices, &["first"], "b").expect("a plan");
    devices.assume(&plan);
    devices.finish_allocation(&plan, &[]);
    assert!(is_free(&devices), "a failed write releases the devices");
}

#[test]
fn extended_resources_are_allocated_as_devices_of_their_class() {
    let mut devices = two_node_cluster();
    for (name, created_at) in [("old", 1), ("second", 2), ("first", 2)] {
        let class = DeviceClass { extended_resource: "example.com/gpu".into(), created_at, ..DeviceClass::default() };
        devices.set_class(name.into(), Some(class));
    }
    for (resource, expected) in [
        ("example.com/gpu", Some("first")),
        ("deviceclass.resource.kubernetes.io/gpu", Some("gpu")),
        ("example.com/other", None),
        ("cpu", None),
    ] {
        assert_eq!(devices.class_for_extended_resource(resource).map(|class| class.as_str()), expected, "{resource}");
    }

    let requests = json!({"cpu": "1", "example.com/gpu": "2", "deviceclass.resource.kubernetes.io/gpu": "1"});
    let spec = json!({"containers": [{"name": "c", "resources": {"requests": requests}}]});
    let pod = testing::pod(&json!({"metadata": {"name": "p", "namespace": "ml", "uid": "1-2"}, "spec": spec}));
    let node_offering = |name: &str, resources: &[&str]| {
        let allocatable = resources.iter().map(|resource| ((*resource).into(), 1)).collect();
        NodeInfo { allocatable, ..node(name) }
    };
    let allocator = devices.node_allocator(&pod, &[], DeviceArgs::default()).expect("an allocator");
    let cannot_allocate = Err("cannot allocate all claims".to_owned());
    let both_resources = ["example.com/gpu", "deviceclass.resource.kubernetes.io/gpu"];
    for (node, request_count, expected) in [
        (node_offering("a", &[]), Some(2), Ok(())),
        (node_offering("b", &[]), Some(2), cannot_allocate.clone()),
        (node_offering("b", &both_resources[..1]), Some(1), Ok(())),
        (node_offering("b", &both_resources[1..]), Some(1), cannot_allocate),
        (node_offering("b", &both_resources), None, Ok(())),
    ] {
        let claim = devices.extended_claim(&pod, &node);
        assert_eq!(claim.as_ref().map(|claim| claim.requests.len()), request_count);
        assert_eq!(allocator.check_node(&node).map(drop), expected, "{node:?}");
        assert!(claim.is_none_or(|claim| claim.name.name == "p-extended-resources-1"));
    }
}

#[test]
fn a_claim_that_a_pod_references_twice_is_allocated_once() {
    let mut devices = two_node_cluster();
    add_claim(&mut devices, "c", 1, &json!({"requests": [exact_request("r", json!({}))]}), &json!({}));
    assert_eq!(allocate(&devices, &["c", "c"], "b"), Ok(vec!["r=d0".to_owned()]));
}

#[test]
fn a_share_counts_once_while_its_binding_is_in_progress() {
    let mut devices = two_node_cluster();
    let nic = json!({"name": "nic", "allowMultipleAllocations": true, "capacity": {"queues": {"value": "2"}}});
    add_slice(&mut devices, &slice("b", &json!([nic])));
    devices.rebuild_inventory_if_stale();
    let spec = json!({"requests": [exact_request("r", json!({"capacity": {"requests": {"queues": "1"}}}))]});
    ["first", "x", "y"].iter().for_each(|name| add_claim(&mut devices, name, 1, &spec, &json!({})));
    let free_shares =
        |devices: &DeviceObjects| (1..=2).filter(|n| allocate(devices, &["x", "y"][..*n], "b").is_ok()).count();
    let plan = plan_for(&devices, &["first"], "b").expect("a plan");
    devices.assume(&plan);
    assert_eq!(free_shares(&devices), 1);
    add_claim(&mut devices, "first", 2, &spec, &json!({"allocation": plan.updates[0].allocation}));
    assert_eq!(free_shares(&devices), 1);
    add_claim(&mut devices, "first", 3, &spec, &json!({}));
    assert_eq!(free_shares(&devices), 2);
    let next_plan = plan_for(&devices, &["first"], "b").expect("a plan");
    devices.assume(&next_plan);
    devices.finish_allocation(&plan, &[2]);
    assert_eq!(free_shares(&devices), 1, "the end of an earlier binding does not release the share");
}

#[test]
fn an_exponential_search_ends_and_later_nodes_are_still_checked() {
    let mut devices = two_node_cluster();
    for (name, count) in [("small", 15), ("large", 16)] {
        let node_devices: Vec<Value> = (0..count).map(|n| device(&format!("d{n}"), "new", n)).collect();
        add_slice(&mut devices, &slice(name, &json!(node_devices)));
    }
    devices.rebuild_inventory_if_stale();
    let requests: Vec<Value> = (0..16).map(|n| exact_request(&format!("r{n}"), json!({}))).collect();
    let spec = json!({"requests": requests, "constraints": [{"distinctAttribute": "gpu.example.com/numa"}]});
    add_claim(&mut devices, "c", 1, &spec, &json!({}));
    let pod = pod(&["c"]);
    let args = DeviceArgs { filter_timeout: std::time::Duration::from_secs(1), ..DeviceArgs::default() };
    let allocator =
        devices.node_allocator(&pod, &devices.claims_of(&pod).expect("claims"), args).expect("an allocator");
    for _ in 0..20 {
        assert_eq!(allocator.check_node(&node("small")), Err("timed out trying to allocate devices".into()));
    }
    assert_eq!(allocator.check_node(&node("large")), Ok(0));
}
