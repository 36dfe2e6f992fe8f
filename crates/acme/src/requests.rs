//! Collects the permitted certificate requests of annotated objects.

use crate::gateways;
use crate::problems::{Problems, printable};
use crate::secret::{ManagedSecret, checksum};
use crate::watches::Snapshot;
use k8s_openapi::api::core::v1::ObjectReference;
use kybern_api::ingress::{self, HOSTS_CONFIG_MAP, HostRecord, Ingress, acme};
use kybern_api::meta::names;
use kybern_api::object::Object;
use kybern_client::store::{NamespacedName, Store};
use serde::Deserialize;
use smol_str::SmolStr;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of hosts in a certificate, as at Let's Encrypt.
const MAX_HOSTS: usize = 100;
/// Maximum number of certificates of a namespace. It bounds the size of the namespace's record.
const MAX_CERTIFICATES: usize = 500;
/// The annotations with which cert-manager takes charge of an object's Secrets.
const CERT_MANAGER_ANNOTATIONS: [&str; 2] = ["cert-manager.io/issuer", "cert-manager.io/cluster-issuer"];

/// The cause and the remedy for a request that is not passed on to the CA.
pub(crate) type Rejection = (&'static str, &'static str);

pub(crate) const NOT_OWNED: Rejection =
    ("the namespace does not own the host", "see the ConfigMap kube-system/kybern-ingress-hosts for its owner");
pub(crate) const NOT_SERVED: Rejection = ("Kybern does not serve it", "check its class and its status");
pub(crate) const NO_TLS: Rejection = ("it has no host with TLS", "name a host and a Secret for TLS");

#[derive(Default, Deserialize)]
struct Document {
    metadata: Metadata,
}

#[derive(Default, Deserialize)]
struct Metadata {
    annotations: Option<BTreeMap<String, String>>,
}

fn annotations(object: &Object) -> BTreeMap<String, String> {
    object.deserialize::<Document>().unwrap_or_default().metadata.annotations.unwrap_or_default()
}

/// Returns true if an object asks for certificates.
pub(crate) fn is_annotated(object: &Object) -> bool {
    object.metadata.deletion_timestamp.is_none()
        && annotations(object).get(acme::ANNOTATION).is_some_and(|value| acme::is_enabled(value))
}

/// The certificate for one Secret.
#[derive(Debug, Clone, Default)]
pub(crate) struct Request {
    pub(crate) secret: NamespacedName,
    /// Each host, with the [Gateway](acme::Challenge::gateway) that answers its challenge.
    pub(crate) sites: BTreeSet<(SmolStr, Option<SmolStr>)>,
    /// The objects that ask for the certificate.
    pub(crate) objects: Vec<ObjectReference>,
}

impl Request {
    /// Returns the hosts, sorted and without duplicates.
    pub(crate) fn hosts(&self) -> Vec<String> {
        let mut hosts = Vec::from_iter(self.sites.iter().map(|(host, _)| host.to_string()));
        hosts.dedup();
        hosts
    }

    /// Identifies the certificate by its hosts, so that a renamed object or Secret keeps its backoff.
    pub(crate) fn id(&self) -> String {
        checksum(self.hosts().join(" ").as_bytes())[..24].into()
    }
}

/// The requests of each namespace, by the name of their Secret.
pub(crate) type Requests = BTreeMap<SmolStr, BTreeMap<SmolStr, Request>>;

/// Returns the valid requests, and adds a problem for each other one.
pub(crate) fn collect(snapshot: &Snapshot, problems: &mut Problems) -> Requests {
    let owners = snapshot.config_map(HOSTS_CONFIG_MAP).map(HostRecord::from_object).unwrap_or_default();
    let classes = ingress::classes(snapshot.store("ingressclasses").iter().map(|item| &item.object));
    let mut collector = Collector { requests: Requests::new(), problems, secrets: snapshot.store("secrets") };
    let mut parents = Vec::new();
    for (reference, object) in &snapshot.annotated {
        if annotations(object).keys().any(|key| CERT_MANAGER_ANNOTATIONS.contains(&key.as_str())) {
            collector.reject(reference, "", ("it asks cert-manager too", "remove one of the two annotations"));
        } else if reference.kind.as_deref() == Some("Ingress") {
            match Ingress::from_object(object).ok().filter(|own| classes.iter().any(|class| class.name == own.class)) {
                Some(ingress) => collector.add_ingress(reference, &ingress, &owners),
                None => collector.reject(reference, "", NOT_SERVED),
            }
        } else {
            parents.push(reference);
        }
    }
    gateways::collect(&parents, snapshot, &owners, &mut collector);
    collector.requests
}

pub(crate) struct Collector<'a> {
    requests: Requests,
    problems: &'a mut Problems,
    secrets: Store,
}

impl Collector<'_> {
    /// Rejects one host of an object or, if `host` is empty, all of them.
    pub(crate) fn reject(&mut self, object: &ObjectReference, host: &str, (cause, remedy): Rejection) {
        let host = if host.is_empty() { String::new() } else { format!(" for {}", printable(host)) };
        self.problems.add(object, "CertificateRejected", format!("cannot get a certificate{host}: {cause}"), remedy);
    }

    fn add_ingress(&mut self, object: &ObjectReference, ingress: &Ingress, owners: &HostRecord) {
        if ingress.certificates().next().is_none() {
            self.reject(object, "", NO_TLS);
        }
        for (host, secret) in BTreeSet::from_iter(ingress.certificates()) {
            let gateway = if owners.lists(&ingress.namespace, host) { Ok(None) } else { Err(NOT_OWNED) };
            self.add(object, NamespacedName::new(ingress.namespace.clone(), secret.clone()), host, gateway);
        }
    }

    /// Adds a host to a Secret's request. `gateway` answers its challenge; an error rejects the host.
    pub(crate) fn add(
        &mut self,
        object: &ObjectReference,
        secret: NamespacedName,
        host: &str,
        gateway: Result<Option<SmolStr>, Rejection>,
    ) {
        let result = if !names::subdomain(host).is_empty() {
            // A wildcard may have a certificate from elsewhere, beside the object's automatic ones.
            if self.secrets.get(&secret).is_some_and(|item| item.extract::<ManagedSecret>().is_none()) {
                return;
            }
            Err(("HTTP validation needs a host name without a wildcard", "name each host"))
        } else if object.namespace.as_deref() != Some(secret.namespace.as_str())
            || !names::subdomain(&secret.name).is_empty()
        {
            Err(("the host has no Secret in this namespace", "choose a name for one"))
        } else {
            gateway.and_then(|gateway| self.insert(object, secret, (host.into(), gateway)))
        };
        if let Err(rejection) = result {
            self.reject(object, host, rejection);
        }
    }

    fn insert(
        &mut self,
        object: &ObjectReference,
        secret: NamespacedName,
        site: (SmolStr, Option<SmolStr>),
    ) -> Result<(), Rejection> {
        let requests = self.requests.entry(secret.namespace.clone()).or_default();
        if requests.len() >= MAX_CERTIFICATES && !requests.contains_key(&secret.name) {
            return Err(("the namespace has too many certificates", "let several hosts share a Secret"));
        }
        let request = requests.entry(secret.name.clone()).or_insert_with(|| Request { secret, ..Request::default() });
        if request.sites.len() >= MAX_HOSTS && !request.sites.contains(&site) {
            return Err(("its Secret has too many hosts", "use another Secret"));
        }
        request.sites.insert(site);
        if request.objects.last() != Some(object) {
            request.objects.push(object.clone());
        }
        Ok(())
    }
}
