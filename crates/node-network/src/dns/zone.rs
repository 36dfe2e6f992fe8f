//! The cluster's DNS zone. Implements the Kubernetes DNS specification (schema version 1.1.0) by looking names up in an
//! in-memory copy of the Services and EndpointSlices.

use super::lazy_object::LazyObject;
use crate::slice_index::SliceIndex;
use kybern_api::endpoints::{self, EndpointSlice, Port, SERVICE_NAME_LABEL};
use kybern_api::net::IpFamily;
use kybern_api::object::{EventType, Object, ObjectMeta};
use serde::Deserialize;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

/// The version of the Kubernetes DNS specification, which the `dns-version` TXT record reports.
const SCHEMA_VERSION: &str = "1.1.0";

/// The result of a lookup, before it is converted to records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// The name's addresses.
    Addresses(Vec<IpAddr>),
    /// The port and target host name for each SRV record.
    Srv(Vec<(u16, String)>),
    /// The target of an ExternalName Service.
    Cname(String),
    /// The names that a reverse lookup found for an address.
    Ptr(Vec<String>),
    /// The text of a TXT record.
    Txt(&'static str),
    /// The name exists, but has no records of this type.
    NoData,
    /// The name does not exist in the cluster's domain.
    NxDomain,
    /// The name is outside the cluster's domain.
    OutOfZone,
}

/// The type of a lookup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QueryType {
    /// A or AAAA.
    Address(IpFamily),
    /// SRV.
    Srv,
    /// PTR.
    Ptr,
    /// TXT.
    Txt,
    /// Any other type.
    Other,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
struct ServiceView {
    spec: ServiceSpec,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ServiceSpec {
    #[serde(rename = "type")]
    kind: String,
    #[serde(rename = "clusterIPs")]
    cluster_ips: Vec<String>,
    external_name: String,
    publish_not_ready_addresses: bool,
    ports: Vec<Port>,
}

/// The compact form in which the zone keeps a Service that has been looked up.
#[derive(Debug, Deserialize)]
#[serde(from = "ServiceView")]
struct Service {
    /// The cluster IPs. A headless Service has none.
    cluster_ips: Box<[IpAddr]>,
    /// The target of an ExternalName Service, without a trailing dot.
    external_name: Option<Box<str>>,
    ports: Box<[Port]>,
    is_headless: bool,
    publish_not_ready_addresses: bool,
}

impl From<ServiceView> for Service {
    fn from(ServiceView { spec }: ServiceView) -> Self {
        Self {
            cluster_ips: spec.cluster_ips.iter().filter_map(|ip| ip.parse::<IpAddr>().ok()).collect(),
            external_name: (spec.kind == "ExternalName").then(|| spec.external_name.trim_end_matches('.').into()),
            ports: spec.ports.into_boxed_slice(),
            is_headless: spec.cluster_ips.iter().any(|ip| ip == "None"),
            publish_not_ready_addresses: spec.publish_not_ready_addresses,
        }
    }
}

/// The compact form in which the zone keeps an EndpointSlice that has been looked up.
#[derive(Debug, Deserialize)]
#[serde(from = "EndpointSlice")]
struct Slice {
    endpoints: Box<[Endpoint]>,
    ports: Box<[Port]>,
}

impl From<EndpointSlice> for Slice {
    fn from(slice: EndpointSlice) -> Self {
        let endpoints = slice.endpoints.iter().filter_map(Endpoint::parse).collect();
        Self { endpoints, ports: slice.ports.into_boxed_slice() }
    }
}

#[derive(Debug)]
struct Endpoint {
    ip: IpAddr,
    /// The host name. Empty if the endpoint has none.
    hostname: Box<str>,
    is_ready: bool,
}

impl Endpoint {
    /// Returns None if the endpoint has no IP address.
    fn parse(endpoint: &endpoints::Endpoint) -> Option<Self> {
        let ip = endpoint.addresses.first()?.parse().ok()?;
        Some(Self { ip, hostname: endpoint.hostname.as_str().into(), is_ready: endpoint.is_ready() })
    }
}

/// The cluster's DNS names, kept up to date by watch events.
#[derive(Debug)]
pub struct Zone {
    domain: String,
    services: HashMap<Box<str>, LazyObject<Service>>,
    /// The number of Services in each namespace that has any.
    service_counts: HashMap<Box<str>, usize>,
    slices: SliceIndex<LazyObject<Slice>>,
    /// The keys of the headless Services. A reverse lookup searches their endpoints.
    headless_services: HashSet<Box<str>>,
    /// The Services by cluster IP, for reverse lookups. The metadata is shared with the informer.
    service_by_ip: HashMap<IpAddr, Arc<ObjectMeta>>,
}

impl Zone {
    /// Creates an empty zone for `domain`, for example `cluster.local`.
    pub fn new(domain: &str) -> Self {
        let domain = domain.trim_matches('.').to_lowercase();
        Self {
            domain,
            services: HashMap::new(),
            service_counts: HashMap::new(),
            slices: SliceIndex::default(),
            headless_services: HashSet::new(),
            service_by_ip: HashMap::new(),
        }
    }

    /// Returns the domain without leading and trailing dots.
    pub fn domain(&self) -> &str {
        &self.domain
    }

    /// Applies a watch event for a Service.
    ///
    /// # Errors
    /// When the object cannot be read as a Service. It is then ignored.
    pub fn apply_service(&mut self, event: EventType, object: &Object) -> Result<(), kybern_json::Error> {
        let service_key = format!("{}.{}", object.metadata.name, object.metadata.namespace);
        let old_service = self.services.remove(service_key.as_str());
        for ip in old_service.iter().filter_map(LazyObject::get).flat_map(|service| service.cluster_ips.iter()) {
            self.service_by_ip.remove(ip);
        }
        self.headless_services.remove(service_key.as_str());
        let namespace = object.metadata.namespace.as_str();
        if old_service.is_some()
            && let Some(count) = self.service_counts.get_mut(namespace)
        {
            *count -= 1;
            if *count == 0 {
                self.service_counts.remove(namespace);
            }
        }
        if event != EventType::Deleted {
            let service: Service = object.deserialize()?;
            let service_key = service_key.into_boxed_str();
            self.service_by_ip.extend(service.cluster_ips.iter().map(|ip| (*ip, Arc::clone(&object.metadata))));
            if service.is_headless {
                self.headless_services.insert(service_key.clone());
            }
            self.services.insert(service_key, LazyObject::new(object));
            *self.service_counts.entry(namespace.into()).or_default() += 1;
        }
        Ok(())
    }

    /// Applies a watch event for an EndpointSlice.
    ///
    /// # Errors
    /// When the object cannot be read as an EndpointSlice. It is then ignored.
    pub fn apply_slice(&mut self, event: EventType, object: &Object) -> Result<(), kybern_json::Error> {
        self.slices.remove(&object.metadata);
        if event == EventType::Deleted || object.metadata.label(SERVICE_NAME_LABEL).is_none() {
            return Ok(());
        }
        let view: EndpointSlice = object.deserialize()?;
        if IpFamily::from_name(&view.address_type).is_some() {
            self.slices.insert(&object.metadata, LazyObject::new(object));
        }
        Ok(())
    }

    /// Looks up `name`, which must be in lower case, without a trailing dot.
    pub fn lookup(&self, name: &str, query_type: QueryType) -> Answer {
        if let Some(address) = parse_reverse_name(name) {
            return self.lookup_ptr(address, query_type);
        }
        if name == self.domain {
            return Answer::NoData;
        }
        let Some(rest) = name.strip_suffix(&self.domain).and_then(|r| r.strip_suffix('.')) else {
            return Answer::OutOfZone;
        };
        let labels: Vec<&str> = rest.split('.').collect();
        match labels.as_slice() {
            ["dns-version"] if query_type == QueryType::Txt => Answer::Txt(SCHEMA_VERSION),
            ["svc" | "pod" | "dns-version"] => Answer::NoData,
            [.., "svc"] => self.lookup_in_services(&labels[..labels.len() - 1], query_type),
            [ip, namespace, "pod"] if !namespace.is_empty() => lookup_pod(ip, query_type),
            _ => Answer::NxDomain,
        }
    }

    /// Looks up a name under `svc`, given the DNS labels before `svc`: `<namespace>`, `<service>.<namespace>`,
    /// `<host>.<service>.<namespace>` or `_<port>._<protocol>.<service>.<namespace>`.
    fn lookup_in_services(&self, labels: &[&str], query_type: QueryType) -> Answer {
        match labels {
            [namespace] => self.lookup_namespace(namespace),
            [name, namespace] => self.lookup_service(&format!("{name}.{namespace}"), query_type),
            [port, protocol, name, namespace] if port.starts_with('_') && protocol.starts_with('_') => {
                self.lookup_port(&format!("{name}.{namespace}"), &port[1..], &protocol[1..], query_type)
            }
            [host, name, namespace] => self.lookup_endpoint(host, &format!("{name}.{namespace}"), query_type),
            _ => Answer::NxDomain,
        }
    }

    fn service(&self, service_key: &str) -> Option<&Service> {
        self.services.get(service_key)?.get()
    }

    fn lookup_namespace(&self, namespace: &str) -> Answer {
        if self.service_counts.contains_key(namespace) { Answer::NoData } else { Answer::NxDomain }
    }

    fn lookup_service(&self, service_key: &str, query_type: QueryType) -> Answer {
        let Some(service) = self.service(service_key) else { return Answer::NxDomain };
        if let Some(target) = service.external_name.as_deref() {
            return Answer::Cname(target.to_owned());
        }
        // Section 2.4.1 of the specification: a headless Service without ready endpoints is answered with NXDOMAIN.
        if service.is_headless && self.endpoints(service_key, service).next().is_none() {
            return Answer::NxDomain;
        }
        match query_type {
            QueryType::Address(family) if !service.cluster_ips.is_empty() => {
                address_answer(family, service.cluster_ips.iter().copied())
            }
            QueryType::Address(family) => {
                address_answer(family, self.endpoints(service_key, service).map(|(ip, _, _)| ip))
            }
            QueryType::Srv => self.srv_records(service_key, service, |_| true),
            _ => Answer::NoData,
        }
    }

    fn lookup_port(&self, service_key: &str, port: &str, protocol: &str, query_type: QueryType) -> Answer {
        let Some(service) = self.service(service_key) else { return Answer::NxDomain };
        let port_matches = |p: &Port| p.name == port && p.protocol().eq_ignore_ascii_case(protocol);
        match (self.srv_records(service_key, service, port_matches), query_type) {
            (Answer::NoData, _) => Answer::NxDomain,
            (found, QueryType::Srv) => found,
            _ => Answer::NoData,
        }
    }

    fn srv_records(&self, service_key: &str, service: &Service, port_matches: impl Fn(&Port) -> bool) -> Answer {
        let service_name = format!("{service_key}.svc.{}", self.domain);
        let records: BTreeSet<(u16, String)> = if !service.cluster_ips.is_empty() {
            service.ports.iter().filter(|p| port_matches(p)).map(|p| (p.port, service_name.clone())).collect()
        } else {
            self.endpoints(service_key, service)
                .flat_map(|(ip, host, ports)| ports.iter().map(move |p| (ip, host, p)))
                .filter(|(_, _, p)| port_matches(p))
                .map(|(ip, host, p)| (p.port, format!("{}.{service_name}", host_label(ip, host))))
                .collect()
        };
        if records.is_empty() { Answer::NoData } else { Answer::Srv(records.into_iter().collect()) }
    }

    /// Looks up an endpoint of a Service by its host name.
    fn lookup_endpoint(&self, host: &str, service_key: &str, query_type: QueryType) -> Answer {
        let Some(service) = self.service(service_key) else { return Answer::NxDomain };
        let addresses = self.endpoints(service_key, service).filter(|(ip, h, _)| host_label(*ip, h) == host);
        let addresses: Vec<IpAddr> = addresses.map(|(ip, _, _)| ip).collect();
        match query_type {
            _ if addresses.is_empty() => Answer::NxDomain,
            QueryType::Address(family) => address_answer(family, addresses),
            _ => Answer::NoData,
        }
    }

    /// Returns the IP address, host name and ports of each endpoint that the Service publishes.
    fn endpoints<'a>(
        &'a self,
        service_key: &str,
        service: &'a Service,
    ) -> impl Iterator<Item = (IpAddr, &'a str, &'a [Port])> + 'a {
        let (name, namespace) = service_key.split_once('.').unwrap_or_default();
        let slices = self.slices.for_service(&format!("{namespace}/{name}"));
        slices.filter_map(LazyObject::get).flat_map(move |slice| {
            let published = slice.endpoints.iter().filter(move |e| service.publish_not_ready_addresses || e.is_ready);
            published.map(move |e| (e.ip, &*e.hostname, &*slice.ports))
        })
    }

    fn lookup_ptr(&self, address: IpAddr, query_type: QueryType) -> Answer {
        let mut names: BTreeSet<String> = BTreeSet::new();
        if let Some(service) = self.service_by_ip.get(&address) {
            names.insert(format!("{}.{}.svc.{}", service.name, service.namespace, self.domain));
        }
        for service_key in &self.headless_services {
            let Some(service) = self.service(service_key) else { continue };
            let hosts = self.endpoints(service_key, service).filter(|(ip, _, _)| *ip == address);
            names.extend(hosts.map(|(ip, h, _)| format!("{}.{service_key}.svc.{}", host_label(ip, h), self.domain)));
        }
        match (names.is_empty(), query_type) {
            (true, _) => Answer::OutOfZone,
            (false, QueryType::Ptr) => Answer::Ptr(names.into_iter().collect()),
            _ => Answer::NoData,
        }
    }
}

fn address_answer(family: IpFamily, addresses: impl IntoIterator<Item = IpAddr>) -> Answer {
    let in_family: BTreeSet<IpAddr> = addresses.into_iter().filter(|a| IpFamily::of(*a) == family).collect();
    if in_family.is_empty() { Answer::NoData } else { Answer::Addresses(in_family.into_iter().collect()) }
}

/// Returns an endpoint's DNS label: its host name or, if it has none, its address with dashes as separators.
fn host_label(ip: IpAddr, hostname: &str) -> String {
    if hostname.is_empty() { ip.to_string().replace(['.', ':'], "-") } else { hostname.to_lowercase() }
}

/// Looks up a pod by the address in its name, as in `10-42-0-5.ns.pod`.
fn lookup_pod(label: &str, query_type: QueryType) -> Answer {
    let parse_with = |separator: &str| label.replace('-', separator).parse::<IpAddr>();
    match (parse_with(".").or_else(|_| parse_with(":")), query_type) {
        (Ok(ip), QueryType::Address(family)) => address_answer(family, [ip]),
        (Ok(_), _) => Answer::NoData,
        (Err(_), _) => Answer::NxDomain,
    }
}

/// Returns the address that a reverse lookup asks about: `5.0.42.10.in-addr.arpa` stands for 10.42.0.5. An IPv6 address
/// is written as 32 hex digits before `ip6.arpa`.
pub(super) fn parse_reverse_name(name: &str) -> Option<IpAddr> {
    if let Some(text) = name.strip_suffix(".in-addr.arpa") {
        let [d, c, b, a] = text.parse::<Ipv4Addr>().ok()?.octets();
        return Some([a, b, c, d].into());
    }
    let mut digits: Vec<&str> = name.strip_suffix(".ip6.arpa")?.split('.').collect();
    digits.reverse();
    let is_complete = digits.len() == 32 && digits.iter().all(|d| d.len() == 1);
    let address = is_complete.then(|| u128::from_str_radix(&digits.concat(), 16).ok()).flatten()?;
    Some(Ipv6Addr::from(address).into())
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use kybern_json::{Value, json};

    pub(in crate::dns) fn object(name: &str, labels: &[(&str, &str)], body: &Value) -> Object {
        let labels = labels.iter().map(|(k, v)| ((*k).into(), (*v).into())).collect();
        let metadata = ObjectMeta { name: name.into(), namespace: "d".into(), labels, ..ObjectMeta::default() };
        Object { metadata: Arc::new(metadata), revision: 1, bytes: body.to_string().into() }
    }

    pub(in crate::dns) fn zone() -> Zone {
        let mut zone = Zone::new("cluster.local.");
        let ports = json!([{ "name": "http", "port": 80, "protocol": "TCP" }]);
        let mut add_service = |name: &str, spec: Value| {
            zone.apply_service(EventType::Added, &object(name, &[], &json!({ "spec": spec }))).unwrap();
        };
        add_service("web", json!({ "clusterIPs": ["10.43.0.7", "fd43::7"], "ports": ports }));
        add_service("db", json!({ "clusterIPs": ["None"], "ports": ports }));
        add_service("out", json!({ "type": "ExternalName", "externalName": "example.org" }));
        let slice = json!({ "addressType": "IPv4", "ports": [{ "name": "http", "port": 8080, "protocol": "TCP" }], "endpoints": [
            { "addresses": ["10.42.0.5"], "hostname": "db-0", "conditions": { "ready": true } },
            { "addresses": ["10.42.1.5"], "conditions": { "ready": true } },
            { "addresses": ["10.42.1.6"], "conditions": { "ready": false } } ] });
        zone.apply_slice(EventType::Added, &object("db-x", &[(SERVICE_NAME_LABEL, "db")], &slice)).unwrap();
        let ipv6_slice = json!({ "addressType": "IPv6",
            "ports": [{ "name": "http", "port": 8080, "protocol": "TCP" }], "endpoints": [
            { "addresses": ["fd42::5"], "hostname": "db-0", "conditions": { "ready": true } } ] });
        zone.apply_slice(EventType::Added, &object("db-y", &[(SERVICE_NAME_LABEL, "db")], &ipv6_slice)).unwrap();
        zone
    }

    /// Returns the name for the reverse lookup of an IPv6 address.
    fn ipv6_reverse_name(address: &str) -> String {
        let digits = format!("{:032x}", u128::from(address.parse::<Ipv6Addr>().unwrap()));
        let digits: Vec<String> = digits.chars().rev().map(String::from).collect();
        format!("{}.ip6.arpa", digits.join("."))
    }

    #[test]
    fn names_follow_the_specification() {
        let ip = |t: &str| -> IpAddr { t.parse().unwrap() };
        const A: QueryType = QueryType::Address(IpFamily::V4);
        const AAAA: QueryType = QueryType::Address(IpFamily::V6);
        let zone = zone();
        let base = "d.svc.cluster.local";
        let cases: Vec<(String, QueryType, Answer)> = vec![
            (format!("web.{base}"), A, Answer::Addresses(vec![ip("10.43.0.7")])),
            (format!("web.{base}"), QueryType::Other, Answer::NoData),
            (format!("_http._tcp.web.{base}"), QueryType::Srv, Answer::Srv(vec![(80, format!("web.{base}"))])),
            (format!("_http._udp.web.{base}"), QueryType::Srv, Answer::NxDomain),
            (format!("db.{base}"), A, Answer::Addresses(vec![ip("10.42.0.5"), ip("10.42.1.5")])),
            (format!("db-0.db.{base}"), A, Answer::Addresses(vec![ip("10.42.0.5")])),
            (format!("10-42-1-5.db.{base}"), A, Answer::Addresses(vec![ip("10.42.1.5")])),
            (
                format!("_http._tcp.db.{base}"),
                QueryType::Srv,
                Answer::Srv(vec![(8080, format!("10-42-1-5.db.{base}")), (8080, format!("db-0.db.{base}"))]),
            ),
            (format!("out.{base}"), A, Answer::Cname("example.org".into())),
            (format!("none.{base}"), A, Answer::NxDomain),
            (base.into(), A, Answer::NoData),
            ("e.svc.cluster.local".into(), A, Answer::NxDomain),
            ("10-42-0-9.d.pod.cluster.local".into(), A, Answer::Addresses(vec![ip("10.42.0.9")])),
            ("cluster.local".into(), A, Answer::NoData),
            ("dns-version.cluster.local".into(), A, Answer::NoData),
            ("notcluster.local".into(), A, Answer::OutOfZone),
            ("example.org".into(), A, Answer::OutOfZone),
            ("7.0.43.10.in-addr.arpa".into(), QueryType::Ptr, Answer::Ptr(vec![format!("web.{base}")])),
            ("5.0.42.10.in-addr.arpa".into(), QueryType::Ptr, Answer::Ptr(vec![format!("db-0.db.{base}")])),
            ("1.1.1.1.in-addr.arpa".into(), QueryType::Ptr, Answer::OutOfZone),
            (format!("web.{base}"), AAAA, Answer::Addresses(vec![ip("fd43::7")])),
            (format!("db-0.db.{base}"), AAAA, Answer::Addresses(vec![ip("fd42::5")])),
            (format!("10-42-1-5.db.{base}"), AAAA, Answer::NoData),
            ("fd42--9.d.pod.cluster.local".into(), AAAA, Answer::Addresses(vec![ip("fd42::9")])),
            (ipv6_reverse_name("fd43::7"), QueryType::Ptr, Answer::Ptr(vec![format!("web.{base}")])),
            (ipv6_reverse_name("fd42::5"), QueryType::Ptr, Answer::Ptr(vec![format!("db-0.db.{base}")])),
            (ipv6_reverse_name("fd42::6"), QueryType::Ptr, Answer::OutOfZone),
            ("1.ip6.arpa".into(), QueryType::Ptr, Answer::OutOfZone),
        ];
        for (name, query_type, expected) in cases {
            assert_eq!(zone.lookup(&name, query_type), expected, "{name} {query_type:?}");
        }
    }

    #[test]
    fn unready_endpoints_resolve_once_the_service_publishes_them() {
        let mut zone = zone();
        let lookup = |zone: &Zone| zone.lookup("10-42-1-6.db.d.svc.cluster.local", QueryType::Address(IpFamily::V4));
        assert_eq!(lookup(&zone), Answer::NxDomain);
        let service = json!({ "spec": { "clusterIPs": ["None"], "publishNotReadyAddresses": true } });
        zone.apply_service(EventType::Modified, &object("db", &[], &service)).unwrap();
        assert_eq!(lookup(&zone), Answer::Addresses(vec![IpAddr::from([10, 42, 1, 6])]));
    }

    #[test]
    fn a_lookup_decodes_only_the_objects_that_it_needs() {
        let zone = zone();
        zone.lookup("web.d.svc.cluster.local", QueryType::Address(IpFamily::V4));
        assert!(zone.services["web.d"].is_decoded() && !zone.services["db.d"].is_decoded());
        assert!(!zone.slices.for_service("d/db").any(LazyObject::is_decoded));
    }

    #[test]
    fn endpoints_have_no_reverse_names_once_their_service_has_a_cluster_ip() {
        let mut zone = zone();
        let service = json!({ "spec": { "clusterIPs": ["10.43.0.8"] } });
        zone.apply_service(EventType::Modified, &object("db", &[], &service)).unwrap();
        assert_eq!(zone.lookup("5.0.42.10.in-addr.arpa", QueryType::Ptr), Answer::OutOfZone);
    }

    #[test]
    fn names_of_deleted_objects_do_not_resolve() {
        let mut zone = zone();
        zone.apply_service(EventType::Deleted, &object("web", &[], &json!({}))).unwrap();
        for slice in ["db-x", "db-y"] {
            zone.apply_slice(EventType::Deleted, &object(slice, &[(SERVICE_NAME_LABEL, "db")], &json!({}))).unwrap();
        }
        assert_eq!(zone.lookup("web.d.svc.cluster.local", QueryType::Address(IpFamily::V4)), Answer::NxDomain);
        assert_eq!(zone.lookup("7.0.43.10.in-addr.arpa", QueryType::Ptr), Answer::OutOfZone);
        assert_eq!(zone.lookup("db.d.svc.cluster.local", QueryType::Address(IpFamily::V4)), Answer::NxDomain);
    }

    #[test]
    fn a_namespace_exists_until_its_last_service_is_deleted() {
        let mut zone = Zone::new("cluster.local");
        for (event, name, expected) in [
            (EventType::Deleted, "web", Answer::NxDomain),
            (EventType::Added, "web", Answer::NoData),
            (EventType::Added, "db", Answer::NoData),
            (EventType::Modified, "web", Answer::NoData),
            (EventType::Deleted, "db", Answer::NoData),
            (EventType::Deleted, "web", Answer::NxDomain),
        ] {
            zone.apply_service(event, &object(name, &[], &json!({}))).unwrap();
            assert_eq!(zone.lookup("d.svc.cluster.local", QueryType::Other), expected, "{name}");
        }
    }
}
