//! Validation tests. Each file in `cases/*.yaml` contains a valid object of one kind, and modifications of that object
//! with the causes that Kubernetes returns for them.
//!
//! `set` modifies the object before it is created, `update` modifies it afterwards, and `expect` lists the causes as
//! `field: message` (a message that ends in `...` is matched as a prefix). Each modification is a JSON pointer (RFC
//! 6901) and a value; a null value removes the field. `since: "1.36"` marks a case that Kubernetes 1.34 does not share,
//! for `cargo xtask compare`.

use kybern_api::codec::{self, BodyType, FieldValidation};
use kybern_api::kind::{Context, KindDef};
use kybern_api::{kinds, validate};
use kybern_cases::set_pointer;
use kybern_json::{Value, json};
use std::path::Path;

#[derive(serde::Deserialize)]
struct CaseFile {
    group: String,
    plural: String,
    base: Value,
    cases: Vec<Case>,
}

#[derive(serde::Deserialize)]
struct Case {
    name: String,
    #[serde(default)]
    set: Vec<(String, Value)>,
    update: Option<Vec<(String, Value)>>,
    #[serde(default)]
    subresource: String,
    #[serde(default)]
    expect: Vec<String>,
}

/// Decodes and validates a body as the registry does, using only the steps that this crate implements.
fn decode_and_validate(def: &KindDef, body: &Value, old: Option<&Value>, subresource: &str) -> (Value, Vec<String>) {
    let ctx = Context { def, subresource, now: jiff::Timestamp::UNIX_EPOCH, dual_stack: false };
    let bytes = body.to_string();
    let decoded = codec::decode_body(BodyType::Json, bytes.as_bytes(), def, &def.served[0], FieldValidation::Strict);
    let mut tree = decoded.unwrap_or_else(|e| panic!("{body}: {e}")).tree;
    def.strategy.prepare(&ctx, &mut tree, old);
    let mut causes = Vec::new();
    // Reviews, such as TokenReview, support only `create` and have no name, so their metadata is not validated.
    if def.verbs != ["create"] {
        validate::metadata(&ctx, &tree, old, &mut causes);
    }
    def.strategy.validate(&ctx, &tree, old, &mut causes);
    (tree, causes.into_iter().map(|c| format!("{}: {}", c.field, c.message)).collect())
}

/// Runs a case. Returns None if it passes, or a description of the failure.
fn run_case(def: &KindDef, base: &Value, case: &Case) -> Option<String> {
    let mut body = base.clone();
    case.set.iter().for_each(|(pointer, value)| set_pointer(&mut body, pointer, value));
    let (stored, mut causes) = decode_and_validate(def, &body, None, "");
    if let Some(changes) = &case.update {
        if !causes.is_empty() {
            return Some(format!("the object is already invalid before the update: {causes:#?}"));
        }
        let mut update_body = codec::served_tree(def, &def.served[0], stored.clone());
        changes.iter().for_each(|(pointer, value)| set_pointer(&mut update_body, pointer, value));
        causes = decode_and_validate(def, &update_body, Some(&stored), &case.subresource).1;
    }
    let cause_matches = |have: &String, want: &String| match want.strip_suffix("...") {
        Some(prefix) => have.starts_with(prefix),
        None => have == want,
    };
    let passed = causes.len() == case.expect.len() && causes.iter().zip(&case.expect).all(|(h, w)| cause_matches(h, w));
    (!passed).then(|| format!("have: {causes:#?}\nwant: {:#?}", case.expect))
}

#[test]
fn validation_errors_match_the_cases() {
    let directory = Path::new("tests/cases");
    let (mut case_count, mut failures) = (0, Vec::new());
    for entry in std::fs::read_dir(directory).expect("the directory of cases") {
        let path = entry.expect("an entry").path();
        let file_name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let text = std::fs::read_to_string(&path).expect("a file");
        let file: CaseFile = serde_saphyr::from_str(&text).unwrap_or_else(|e| panic!("{file_name}: {e}"));
        let def = kinds::find(&file.group, &file.plural).expect("a kind");
        for case in &file.cases {
            failures.extend(run_case(def, &file.base, case).map(|f| format!("{file_name}: {}\n{f}", case.name)));
            case_count += 1;
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
    assert!(case_count > 100, "only {case_count} cases were found");
}

#[test]
fn defaulting_is_idempotent_and_strategies_tolerate_malformed_trees() {
    for def in kinds::table() {
        for sample in [
            kybern_json::json!({"metadata": {"name": "a"}}),
            kybern_json::json!({"metadata": {"name": "a"}, "spec": {}, "status": {}}),
            kybern_json::json!({"metadata": {"name": "a"}, "spec": {"template": {"spec": {"containers": [{}]}}, "containers": [{}]}}),
            kybern_json::json!({"metadata": 1, "spec": [], "status": "x", "data": 5, "subjects": {}, "ports": "y"}),
            kybern_json::json!([]),
        ] {
            let mut defaulted_once = sample.clone();
            def.strategy.set_defaults(&mut defaulted_once);
            let mut defaulted_twice = defaulted_once.clone();
            def.strategy.set_defaults(&mut defaulted_twice);
            assert_eq!(defaulted_once, defaulted_twice, "{}", def.kind);
            let ctx = Context { def, subresource: "", now: jiff::Timestamp::UNIX_EPOCH, dual_stack: false };
            let mut prepared = defaulted_once.clone();
            def.strategy.prepare(&ctx, &mut prepared, None);
            def.strategy.validate(&ctx, &prepared, None, &mut Vec::new());
            def.strategy.prepare(&ctx, &mut prepared, Some(&defaulted_once));
            def.strategy.validate(&ctx, &prepared, Some(&defaulted_once), &mut Vec::new());
            let meta = codec::object_meta(def, &defaulted_once);
            assert_eq!(def.strategy.cells(def, &defaulted_once, &meta).len(), def.columns.len(), "{}", def.kind);
        }
    }
}

/// A list length so large that validation would not finish in a reasonable time if its cost were quadratic.
const LONG_LIST_LEN: usize = 50_000;

fn long_list(item: impl Fn(usize) -> Value) -> Value {
    (0..LONG_LIST_LEN).map(item).collect()
}

/// Validates an object both as a create and as an update, and computes its table cells.
fn run_strategy(group: &str, plural: &str, subresource: &str, object: &Value) {
    let def = kinds::find(group, plural).expect("a kind");
    let ctx = Context { def, subresource, now: jiff::Timestamp::UNIX_EPOCH, dual_stack: false };
    let mut prepared = object.clone();
    def.strategy.prepare(&ctx, &mut prepared, Some(object));
    for old in [None, Some(object)] {
        def.strategy.validate(&ctx, &prepared, old, &mut Vec::new());
    }
    let meta = codec::object_meta(def, object);
    assert_eq!(def.strategy.cells(def, object, &meta).len(), def.columns.len(), "{plural}");
}

#[test]
fn long_lists_do_not_take_quadratic_time_in_pods() {
    let run_pod_strategy =
        |spec: Value| run_strategy("", "pods", "", &json!({"metadata": {"name": "a"}, "spec": spec}));
    let variables = long_list(|i| {
        let file = json!({"volumeName": format!("v{}", LONG_LIST_LEN - 1 - i), "path": "f", "key": "K"});
        json!({"name": "K", "valueFrom": {"fileKeyRef": file}})
    });
    let volumes = long_list(|i| json!({"name": format!("v{i}"), "emptyDir": {}}));
    run_pod_strategy(json!({"volumes": volumes, "containers": [{"name": "c", "env": variables}]}));
    let mounts = long_list(|i| json!({"name": format!("m{i}"), "mountPath": format!("/m{i}")}));
    let devices = long_list(|i| json!({"name": format!("d{i}"), "devicePath": format!("/d{i}")}));
    run_pod_strategy(json!({"containers": [{"name": "c", "volumeMounts": mounts, "volumeDevices": devices}]}));
    let constraints = long_list(|i| json!({"topologyKey": format!("k{i}"), "whenUnsatisfiable": "ScheduleAnyway"}));
    run_pod_strategy(json!({ "topologySpreadConstraints": constraints }));
    let keys = |prefix: &'static str| long_list(move |i| format!("{prefix}{i}").into());
    let expressions = long_list(|i| json!({"key": format!("a{}", i / 2), "operator": "Exists"}));
    let term = json!({"topologyKey": "k", "labelSelector": {"matchExpressions": expressions},
        "matchLabelKeys": keys("a"), "mismatchLabelKeys": keys("b")});
    run_pod_strategy(json!({"affinity": {"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}}));
    let gates = long_list(|i| json!({"conditionType": format!("c{i}")}));
    let conditions = long_list(|i| json!({"type": format!("c{i}"), "status": "False"}));
    run_strategy("", "pods", "", &json!({"spec": {"readinessGates": gates}, "status": {"conditions": conditions}}));
}

#[test]
fn long_lists_do_not_take_quadratic_time_in_other_kinds() {
    let amounts: kybern_json::Map = (0..LONG_LIST_LEN).map(|i| (format!("example.com/r{i}"), "1".into())).collect();
    let quota = json!({"spec": {"hard": amounts, "scopes": long_list(|_| "Terminating".into())}});
    run_strategy("", "resourcequotas", "", &quota);

    let conditions = long_list(|i| json!({"type": format!("c{i}"), "status": "True"}));
    let request = json!({"status": {"conditions": conditions}});
    run_strategy("certificates.k8s.io", "certificatesigningrequests", "status", &request);

    let device = |i: usize| json!({"driver": "d.example.com", "pool": "p", "device": format!("d{i}")});
    let status = json!({"devices": long_list(device), "allocation": {"devices": {"results": long_list(device)}}});
    run_strategy("resource.k8s.io", "resourceclaims", "status", &json!({ "status": status }));

    let conditions = |prefix: &'static str| long_list(move |i| format!("{prefix}{i}").into());
    let device =
        json!({"name": "d", "bindingConditions": conditions("a"), "bindingFailureConditions": conditions("b")});
    run_strategy("resource.k8s.io", "resourceslices", "", &json!({"spec": {"devices": [device]}}));
}
