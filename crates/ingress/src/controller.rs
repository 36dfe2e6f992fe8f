//! Applies the cluster's Ingresses and Gateways to the proxy, and keeps their ports open.

use crate::backend::{EndpointFilter, service_of};
use crate::gateway::{self, GatewayCaches, GatewayTable, GatewayWatches};
use crate::listeners::{Config, PortRole};
use crate::metrics::Metrics;
use crate::ports::{OpenPorts, PortServer};
use crate::proxy::Proxy;
use crate::resolver::{Caches, Resolver};
use crate::routes::Table;
use crate::secrets::ObjectWatches;
use crate::tls::{self, Certificates};
use kybern_api::ingress::acme::{CHALLENGES_CONFIG_MAP, Challenge};
use kybern_api::ingress::gateway::{CLAIMS_CONFIG_MAP, is_gateway_service};
use kybern_api::ingress::{self as api, HOSTS_CONFIG_MAP, HostOwners, HostRecord, POLICY_CONFIG_MAP, ProxyPolicy};
use kybern_api::object::Object;
use kybern_api::tree::{list, text};
use kybern_client::informer::Informer;
use kybern_client::store::{Delta, Extract, ExtractFn, Item, NamespacedName, SLICES_BY_SERVICE, Store};
use kybern_client::transport::{Resource, Selection, Transport};
use kybern_client::write::Writer;
use kybern_gateway::service::ServiceInfo;
use rustls::crypto::CryptoProvider;
use rustls::sign::CertifiedKey;
use smol_str::SmolStr;
use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio_util::sync::CancellationToken;

/// Timeout for reading the ConfigMaps at startup. Servers of older releases do not let the proxy read them.
const CONFIG_MAP_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for loading the Secrets of a new table. The wait lets a host change its Secret without a gap.
const NEW_SECRET_TIMEOUT: Duration = Duration::from_millis(250);

/// The API clients and informers that the proxy reads from.
pub struct Sources {
    /// The client for Ingresses, Gateway API and the proxy's ConfigMaps. It uses the proxy's service account.
    pub proxy_client: Arc<dyn Transport>,
    /// The client for Secrets. It uses the node's identity, which may read the Secrets that the Ingresses on this node
    /// refer to.
    pub node_client: Arc<dyn Transport>,
    /// All nodes.
    pub nodes: Arc<Informer>,
    /// All Services.
    pub services: Arc<Informer>,
    /// All EndpointSlices.
    pub slices: Arc<Informer>,
}

/// The Ingress proxy of a node.
pub struct Ingress {
    /// The node's name.
    pub node: String,
    /// The addresses on which the proxy listens.
    pub config: Config,
    /// The origin of the listening sockets.
    pub sockets: crate::Sockets,
    /// The API clients and informers.
    pub sources: Sources,
    /// The cryptography provider for TLS.
    pub provider: Arc<CryptoProvider>,
    /// The proxy's metrics.
    pub metrics: Arc<Metrics>,
    /// Selects the addresses that may be backends.
    pub endpoint_filter: EndpointFilter,
}

impl Ingress {
    /// Serves the cluster's Ingresses until `cancel` is cancelled, and then lets the requests in progress finish.
    ///
    /// # Errors
    /// If TLS cannot be configured.
    pub async fn run(self, cancel: CancellationToken) -> Result<(), rustls::Error> {
        let certificates = Arc::new(Certificates::default());
        let tls = tls::server_config(certificates.clone(), self.provider.clone())?;
        let start_informer = |group, plural, selection, extract| {
            let resource = Resource::new(group, "v1", plural);
            Informer::start(self.sources.proxy_client.clone(), resource, selection, extract, cancel.clone())
        };
        let extract: ExtractFn = Arc::new(parse_ingress);
        let ingresses = start_informer("networking.k8s.io", "ingresses", Selection::default(), Some(extract));
        let classes = start_informer("networking.k8s.io", "ingressclasses", Selection::default(), None);
        let config_maps = [HOSTS_CONFIG_MAP, POLICY_CONFIG_MAP, CLAIMS_CONFIG_MAP, CHALLENGES_CONFIG_MAP];
        let config_maps = config_maps.map(|(namespace, name)| {
            let selection = Selection {
                namespace: namespace.into(),
                fields: format!("metadata.name={name}"),
                ..Selection::default()
            };
            start_informer("", "configmaps", selection, None)
        });
        let proxy =
            Arc::new(Proxy::new(certificates.clone(), self.config.https.port(), self.metrics, cancel.child_token()));
        let watches = |plural| {
            ObjectWatches::new(plural, self.sources.node_client.clone(), self.provider.clone(), cancel.child_token())
        };
        let resolver = Resolver {
            secrets: watches("secrets"),
            config_maps: watches("configmaps"),
            gateway: GatewayCaches::default(),
            services: self.sources.services,
            slices: self.sources.slices,
            policy: Arc::default(),
            endpoint_filter: self.endpoint_filter,
            caches: Caches::default(),
        };
        let mut controller = Controller {
            ports: OpenPorts::new(PortServer {
                proxy: proxy.clone(),
                tls,
                sockets: self.sockets,
                node: self.node.clone(),
                writer: Writer::new(self.sources.node_client, "ingress-proxy", 0),
            }),
            client: self.sources.proxy_client,
            gateway_services: HashSet::new(),
            gateway_watches: None,
            proxy,
            resolver,
            certificates,
            node: NamespacedName::new("", self.node),
            config: self.config,
            ingresses,
            classes,
            config_maps: config_maps.into(),
            nodes: self.sources.nodes,
            changed: Arc::default(),
            slice_changes: None,
        };
        cancel.run_until_cancelled(controller.run()).await;
        controller.ports.set(HashSet::new());
        controller.ports.join().await;
        Ok(())
    }
}

/// Parses an Ingress once for each change. The informer keeps the result.
fn parse_ingress(object: &Object) -> Extract {
    match api::Ingress::from_object(object) {
        Ok(ingress) => Arc::new(ingress),
        Err(e) => {
            tracing::warn!(ingress = %object.metadata.key(), "cannot decode the Ingress; ignoring it: {e}");
            Arc::new(())
        }
    }
}

struct Controller {
    node: NamespacedName,
    config: Config,
    ingresses: Arc<Informer>,
    classes: Arc<Informer>,
    /// One informer for each of the proxy's ConfigMaps.
    config_maps: Vec<Arc<Informer>>,
    nodes: Arc<Informer>,
    /// Notified when the table must be built again.
    changed: Arc<Notify>,
    /// Present while there is something to serve.
    slice_changes: Option<UnboundedReceiver<Delta>>,
    proxy: Arc<Proxy>,
    certificates: Arc<Certificates>,
    resolver: Resolver,
    ports: OpenPorts,
    client: Arc<dyn Transport>,
    /// The Services that belong to Gateways.
    gateway_services: HashSet<NamespacedName>,
    gateway_watches: Option<GatewayWatches>,
}

/// Everything that the proxy needs to serve one state of the cluster.
struct ProxyState {
    table: Table,
    certificates: HashMap<SmolStr, Option<Arc<CertifiedKey>>>,
    sockets: HashSet<(SocketAddr, PortRole)>,
}

/// Notifies `changed` of each change to an informer's objects for which `is_relevant` returns true.
pub(crate) fn notify_on_change(informer: &Informer, changed: &Arc<Notify>, is_relevant: fn(&Delta) -> bool) {
    let changed = changed.clone();
    informer.add_handler(Box::new(move |delta| {
        if delta.is_some_and(is_relevant) {
            changed.notify_one();
        }
        true
    }));
}

fn is_host_record(delta: &Delta) -> bool {
    delta
        .latest()
        .is_some_and(|item| [HOSTS_CONFIG_MAP.1, CLAIMS_CONFIG_MAP.1].contains(&item.object.metadata.name.as_str()))
}

fn node_addresses(node: &Object) -> Vec<IpAddr> {
    list(&node.tree().unwrap_or_default(), "status.addresses")
        .iter()
        .filter_map(|entry| text(entry, "address").parse().ok())
        .collect()
}

async fn wait_for_sync(informers: &[Arc<Informer>]) {
    for informer in informers {
        informer.wait_for_sync().await;
    }
}

impl Controller {
    async fn run(&mut self) {
        wait_for_sync(
            &[&self.ingresses, &self.classes, &self.resolver.services, &self.resolver.slices].map(Arc::clone),
        )
        .await;
        if tokio::time::timeout(CONFIG_MAP_TIMEOUT, wait_for_sync(&self.config_maps)).await.is_err() {
            tracing::warn!(
                "cannot read the proxy's ConfigMaps yet; each host goes to its oldest Ingress, and no other proxy is trusted"
            );
        }
        let hosts_changed = Arc::new(Notify::new());
        for informer in &self.config_maps {
            notify_on_change(informer, &hosts_changed, is_host_record);
            notify_on_change(informer, &self.changed, |delta| !is_host_record(delta));
        }
        for informer in [&self.ingresses, &self.classes] {
            notify_on_change(informer, &self.changed, |_| true);
        }
        let (mut nodes, mut services) = (self.nodes.subscribe(), self.resolver.services.subscribe());
        loop {
            let is_outdated = tokio::select! {
                // Cheap updates come first, so that changing routes cannot delay the endpoints.
                biased;
                Some(delta) = services.recv() => self.apply_service_change(&delta),
                Some(delta) = async { self.slice_changes.as_mut()?.recv().await } => self.apply_slice_change(&delta),
                Some(delta) = nodes.recv() => self.affects_this_node(&delta),
                () = self.ports.join(), if self.ports.has_tasks() => false,
                () = self.resolver.secrets.changed() => true,
                () = self.resolver.config_maps.changed() => true,
                () = self.changed.notified() => {
                    self.update_routes(None).await;
                    false
                }
                // Each new host changes two records, which the Gateways' part of the table does not depend on.
                () = hosts_changed.notified() => {
                    let gateways = self.gateway_watches.as_ref().map(|_| self.proxy.routes().gateways.clone());
                    self.update_routes(gateways).await;
                    false
                }
            };
            if is_outdated {
                self.changed.notify_one();
            }
        }
    }

    /// Updates a Service's endpoints. Returns true if the table depends on the change too.
    fn apply_service_change(&mut self, delta: &Delta) -> bool {
        let Some(item) = delta.latest() else { return false };
        let name = NamespacedName::of(&item.object);
        self.resolver.update_endpoints(&name);
        let is_referenced = self.resolver.gateway.services.remove(&name).is_some();
        let is_for_gateway = delta.new.is_some() && is_gateway_service(&item.object.metadata);
        let has_new_role = match is_for_gateway {
            true => self.gateway_services.insert(name),
            false => self.gateway_services.remove(&name),
        };
        is_referenced || is_for_gateway || has_new_role
    }

    /// Updates the endpoints of a slice's Service. The table never depends on them, so this returns false.
    fn apply_slice_change(&self, delta: &Delta) -> bool {
        if let Some(item) = delta.latest()
            && let Some(service) = service_of(&item.object)
        {
            self.resolver.update_endpoints(&NamespacedName::new(item.object.metadata.namespace.clone(), service));
        }
        false
    }

    fn affects_this_node(&self, delta: &Delta) -> bool {
        let state = |item: &Item| (item.object.metadata.labels.clone(), node_addresses(&item.object));
        delta.latest().is_some_and(|item| item.object.metadata.name == self.node.name)
            && delta.old.as_ref().map(state) != delta.new.as_ref().map(state)
    }

    fn config_map<T>(&self, (namespace, name): (&str, &str), parse: fn(&Object) -> T) -> Option<T> {
        let name = NamespacedName::new(namespace, name);
        self.config_maps.iter().find_map(|informer| informer.get(&name)).map(|item| parse(&item.object))
    }

    /// Returns the Ingresses in `store` that this node serves, oldest first, and the owners of the hosts. A host has
    /// the same owner on all nodes, so the Ingresses that only other nodes serve count too.
    fn served_ingresses<'a>(&self, store: &'a Store) -> (Vec<&'a api::Ingress>, HostOwners) {
        let Some(node) = self.nodes.get(&self.node) else { return Default::default() };
        let mut classes = api::classes(self.classes.store().iter().map(|i| &i.object));
        let mut ingresses: Vec<&api::Ingress> = store.iter().filter_map(|item| item.extract()).collect();
        ingresses.retain(|i| classes.iter().any(|c| c.name == i.class));
        ingresses.sort_by(|a, b| api::compare_age(a, b));
        let record = self.config_map(HOSTS_CONFIG_MAP, HostRecord::from_object);
        let of_routes = self.config_map(CLAIMS_CONFIG_MAP, HostRecord::from_object).unwrap_or_default();
        let owners = HostOwners::new(
            record.as_ref(),
            ingresses.iter().flat_map(|i| i.host_claims()).chain(of_routes.gateway_claims()),
        );
        classes.retain(|c| c.is_served_by(&node.object.metadata));
        ingresses.retain(|i| classes.iter().any(|c| c.name == i.class));
        (ingresses, owners)
    }

    /// Replaces the table. If `gateways` is given, that part is not built again.
    async fn update_routes(&mut self, gateways: Option<Arc<GatewayTable>>) {
        if gateways.is_none() {
            self.resolver.set_policy(self.config_map(POLICY_CONFIG_MAP, ProxyPolicy::from_object).unwrap_or_default());
            self.resolver.secrets.mark_unused();
            self.resolver.config_maps.mark_unused();
        }
        let mut state = self.build(gateways.clone());
        let new_watches = [self.resolver.secrets.new_watches(), self.resolver.config_maps.new_watches()].concat();
        if !new_watches.is_empty() {
            _ = tokio::time::timeout(NEW_SECRET_TIMEOUT, wait_for_sync(&new_watches)).await;
            state = self.build(gateways);
        }
        self.certificates.set(state.certificates);
        self.proxy.set_routes(state.table);
        self.ports.set(state.sockets);
        self.resolver.remove_unused();
        tracing::debug!("routes updated");
    }

    fn build(&mut self, gateways: Option<Arc<GatewayTable>>) -> ProxyState {
        let store = self.ingresses.store();
        let (ingresses, owners) = self.served_ingresses(&store);
        let mut sockets = HashSet::new();
        if !ingresses.is_empty() {
            sockets.extend([(self.config.http, PortRole::Http), (self.config.https, PortRole::Https)]);
        }
        self.watch_endpoints(!ingresses.is_empty() || !self.gateway_services.is_empty());
        let tls_quota = api::ProxyTlsQuota::new(&ingresses);
        let mut table = Table::new(&ingresses, owners, &self.proxy.routes(), |ingress, service| {
            self.resolver.ingress_target(ingress, service, &tls_quota)
        });
        table.policy = self.resolver.policy.clone();
        table.gateways = gateways.unwrap_or_else(|| Arc::new(self.build_gateways()));
        sockets.extend(&table.gateways.sockets);
        table.challenges = self.config_map(CHALLENGES_CONFIG_MAP, Challenge::list).unwrap_or_default();
        // A Gateway on the nodes' addresses gets certificates without an HTTP listener.
        if !table.gateways.tcp.is_empty() && table.challenges.iter().any(|challenge| challenge.gateway.is_none()) {
            sockets.insert((self.config.http, PortRole::Http));
        }
        let secrets = &mut self.resolver.secrets;
        let certificates = table
            .tls_secrets
            .iter()
            .map(|(host, names)| (host.clone(), names.iter().find_map(|name| secrets.certificate(name))))
            .collect();
        ProxyState { table, certificates, sockets }
    }

    fn build_gateways(&mut self) -> GatewayTable {
        let node =
            self.nodes.get(&self.node).filter(|node| node.object.metadata.label(api::NODE_LABEL) != Some("false"));
        let Some(node) = node.filter(|_| !self.gateway_services.is_empty()) else {
            (self.gateway_watches, self.resolver.gateway) = Default::default();
            return GatewayTable::default();
        };
        let watches = self
            .gateway_watches
            .get_or_insert_with(|| GatewayWatches::start(self.client.clone(), self.changed.clone()));
        let node_ips = node_addresses(&node.object);
        let mut table = gateway::build(watches, &mut self.resolver, self.config, &node_ips);
        table.pool_addresses = self.pool_addresses(&node_ips);
        table
    }

    /// Reads the Gateways' pool addresses from their Services, which are known before the Gateways are.
    fn pool_addresses(&self, node_ips: &[IpAddr]) -> HashSet<IpAddr> {
        let items = self.gateway_services.iter().filter_map(|name| self.resolver.services.get(name));
        let services = items.map(|item| ServiceInfo::from_object(&item.object)).filter(ServiceInfo::has_pool_address);
        // A pool may overlap with the nodes' addresses, which must keep serving Ingresses.
        services.flat_map(|service| service.addresses()).filter(|ip| !node_ips.contains(ip)).collect()
    }

    fn watch_endpoints(&mut self, is_needed: bool) {
        if !is_needed {
            self.slice_changes = None;
        } else if self.slice_changes.is_none() {
            self.resolver.slices.add_index(SLICES_BY_SERVICE);
            self.slice_changes = Some(self.resolver.slices.subscribe());
        }
    }
}
