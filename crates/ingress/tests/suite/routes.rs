//! Tests of the routing table. `cases/*.yaml` contain Ingresses (oldest first unless they have timestamps), and
//! requests with their expected destination.
//!
//! A destination is `namespace/service:port`, `404` without a route, or `503` for a path without a Service.
//! `refused` lists the expected host conflicts for each Ingress.

use kybern_api::ingress::{HostOwnership, Ingress, Port, compare_age};
use kybern_ingress::backend::Backend;
use kybern_ingress::routes::{RouteMatch, Table};
use kybern_json::Value;
use std::collections::{BTreeMap, HashMap};
use std::path::Path;
use std::sync::Arc;

#[derive(serde::Deserialize)]
struct Case {
    name: String,
    ingresses: Vec<Value>,
    /// Host and path, and the expected destination.
    #[serde(default)]
    requests: Vec<(String, String)>,
    #[serde(default)]
    refused: BTreeMap<String, Vec<String>>,
    /// The expected certificate for each host, as `namespace/secret`.
    certificates: Option<BTreeMap<String, String>>,
}

/// Decodes an Ingress as the proxy does. If it has no timestamp, its position in the list determines its age.
fn ingress(position: usize, ingress_json: &Value) -> Ingress {
    let object = kybern_client::codec::parse_object(ingress_json.to_string().as_bytes()).expect("an object");
    let mut ingress = Ingress::from_object(&object).expect("an Ingress");
    if ingress.creation_timestamp == 0 {
        ingress.creation_timestamp = i64::try_from(position).expect("small") + 1;
    }
    ingress
}

fn destination(table: &Table, backend_names: &HashMap<*const Backend, String>, host: &str, path: &str) -> String {
    match table.find(host, path) {
        RouteMatch::NotFound => "404".to_owned(),
        RouteMatch::NoService => "503".to_owned(),
        RouteMatch::Target(target, _) => backend_names[&Arc::as_ptr(&target.backend)].clone(),
    }
}

fn check(case: &Case) {
    let mut ingresses: Vec<Ingress> =
        case.ingresses.iter().enumerate().map(|(i, ingress_json)| ingress(i, ingress_json)).collect();
    ingresses.sort_by(compare_age);
    let (mut backends, mut backend_names) = (HashMap::new(), HashMap::new());
    let table = Table::new(&ingresses, |namespace, service_ref| {
        let port = match &service_ref.port {
            Port::Name(name) => name.to_string(),
            Port::Number(number) => number.to_string(),
        };
        let key = format!("{namespace}/{}:{port}", service_ref.service);
        let backend: &Arc<Backend> = backends.entry(key.clone()).or_default();
        backend_names.insert(Arc::as_ptr(backend), key);
        backend.clone()
    });
    for (request, expected) in &case.requests {
        let (host, path) = request.split_at(request.find('/').expect("a path"));
        assert_eq!(&destination(&table, &backend_names, host, path), expected, "{}: {request}", case.name);
    }
    let mut ownership = HostOwnership::default();
    let refused: BTreeMap<String, Vec<String>> = ingresses
        .iter()
        .map(|i| (i.key(), ownership.assign(i).conflicts))
        .filter(|(_, refused)| !refused.is_empty())
        .collect();
    assert_eq!(refused, case.refused, "{}", case.name);
    if let Some(expected) = &case.certificates {
        let actual: BTreeMap<String, String> =
            table.tls_secrets.iter().map(|(host, ns, secret)| (host.to_string(), format!("{ns}/{secret}"))).collect();
        assert_eq!(&actual, expected, "{}", case.name);
    }
}

#[test]
fn requests_are_routed_as_the_case_files_expect() {
    let directory = Path::new("cases");
    let mut count = 0;
    for entry in std::fs::read_dir(directory).expect("the directory of cases") {
        let path = entry.expect("an entry").path();
        let text = std::fs::read_to_string(&path).expect("a file");
        let cases: Vec<Case> = serde_saphyr::from_str(&text).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
        cases.iter().for_each(check);
        count += cases.len();
    }
    assert!(count >= 14, "{count} cases were found");
}
