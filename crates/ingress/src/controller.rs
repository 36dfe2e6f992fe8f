//! Applies the cluster's Ingresses to the proxy, and keeps the proxy's ports open as long as there is an Ingress to
//! serve.

use crate::backend::{self, Backend, Backends, Endpoints, service_of};
use crate::listeners::{Config, Listeners};
use crate::metrics::Metrics;
use crate::proxy::Proxy;
use crate::routes::Table;
use crate::secrets::SecretWatches;
use crate::tls::{self, Certificates};
use kybern_api::ingress::{self as api, Backend as ServiceRef, HOSTS_CONFIG_MAP, HostOwners, HostRecord};
use kybern_api::object::Object;
use kybern_client::informer::Informer;
use kybern_client::store::{Delta, Extract, ExtractFn, NamespacedName, SLICES_BY_SERVICE, Store};
use kybern_client::transport::{Resource, Selection, Transport};
use rustls::ServerConfig;
use rustls::crypto::CryptoProvider;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Delay before another attempt to open a port that is in use.
const BIND_RETRY_DELAY: Duration = Duration::from_secs(5);
/// How long the proxy waits for the record of the hosts' owners. Servers of older releases do not let it read the record.
const HOST_RECORD_TIMEOUT: Duration = Duration::from_secs(10);

/// The API clients and informers that the proxy reads from.
pub struct Sources {
    /// The client for Ingresses, IngressClasses and the record of the hosts' owners. It uses
    /// the proxy's service account.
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
    /// The API clients and informers.
    pub sources: Sources,
    /// The cryptography provider for TLS.
    pub provider: Arc<CryptoProvider>,
    /// The proxy's metrics.
    pub metrics: Arc<Metrics>,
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
        let (namespace, name) = HOSTS_CONFIG_MAP;
        let selection =
            Selection { namespace: namespace.into(), fields: format!("metadata.name={name}"), ..Selection::default() };
        let host_record = start_informer("", "configmaps", selection, None);
        let controller = Controller {
            proxy: Arc::new(Proxy::new(
                certificates.clone(),
                self.config.https.port(),
                self.metrics,
                cancel.child_token(),
            )),
            secrets: SecretWatches::new(self.sources.node_client, self.provider, cancel.child_token()),
            certificates,
            tls,
            node: NamespacedName::new("", self.node),
            config: self.config,
            ingresses,
            classes,
            host_record,
            nodes: self.sources.nodes,
            services: self.sources.services,
            slices: self.sources.slices,
            backends: Backends::default(),
            serving: None,
            tracker: TaskTracker::new(),
        };
        let tracker = controller.tracker.clone();
        cancel.run_until_cancelled(controller.run()).await;
        tracker.close();
        tracker.wait().await;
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
    host_record: Arc<Informer>,
    nodes: Arc<Informer>,
    services: Arc<Informer>,
    slices: Arc<Informer>,
    proxy: Arc<Proxy>,
    certificates: Arc<Certificates>,
    tls: Arc<ServerConfig>,
    secrets: SecretWatches,
    backends: Backends,
    /// Present while there is an Ingress to serve.
    serving: Option<ServingState>,
    tracker: TaskTracker,
}

/// State that only exists while there is an Ingress to serve.
struct ServingState {
    services: UnboundedReceiver<Delta>,
    slices: UnboundedReceiver<Delta>,
    /// The task that accepts connections. `None` once it has ended.
    accept_task: Option<JoinHandle<()>>,
    /// Closes the listeners when it is dropped.
    _listeners_guard: tokio_util::sync::DropGuard,
}

/// The update that the proxy needs after a change in the cluster.
enum PendingUpdate {
    Routes,
    Certificates,
    /// The endpoints of a Service, by namespace and name.
    Endpoints(NamespacedName),
    /// The change does not concern the proxy.
    NotNeeded,
}

impl Controller {
    async fn run(mut self) {
        self.ingresses.wait_for_sync().await;
        self.classes.wait_for_sync().await;
        self.services.wait_for_sync().await;
        self.slices.wait_for_sync().await;
        if tokio::time::timeout(HOST_RECORD_TIMEOUT, self.host_record.wait_for_sync()).await.is_err() {
            tracing::warn!("cannot read which namespaces own the hosts yet; each host goes to its oldest Ingress");
        }
        let mut host_record = self.host_record.subscribe();
        let mut ingresses = self.ingresses.subscribe();
        let mut classes = self.classes.subscribe();
        let mut nodes = self.nodes.subscribe();
        let mut update = PendingUpdate::Routes;
        loop {
            match update {
                PendingUpdate::Routes => {
                    // The informers' caches already reflect the queued changes, so discard the notifications.
                    while ingresses.try_recv().is_ok() || classes.try_recv().is_ok() || host_record.try_recv().is_ok() {
                    }
                    self.update_routes();
                    self.update_certificates();
                }
                PendingUpdate::Certificates => self.update_certificates(),
                PendingUpdate::Endpoints(service) => self.update_endpoints(&service),
                PendingUpdate::NotNeeded => {}
            }
            update = tokio::select! {
                Some(_) = ingresses.recv() => PendingUpdate::Routes,
                Some(_) = classes.recv() => PendingUpdate::Routes,
                Some(_) = host_record.recv() => PendingUpdate::Routes,
                Some(delta) = nodes.recv() => self.update_for_node_change(&delta),
                () = self.secrets.changed() => PendingUpdate::Certificates,
                update = next_endpoints_update(&mut self.serving) => update,
                else => return,
            };
        }
    }

    fn update_for_node_change(&self, delta: &Delta) -> PendingUpdate {
        let labels = |i: &Option<kybern_client::store::Item>| i.as_ref().map(|i| i.object.metadata.labels.clone());
        let is_this_node = delta.latest().is_some_and(|i| i.object.metadata.name == self.node.name);
        if is_this_node && labels(&delta.old) != labels(&delta.new) {
            PendingUpdate::Routes
        } else {
            PendingUpdate::NotNeeded
        }
    }

    /// Returns the Ingresses in `store` that this node serves, oldest first, and the owners of the hosts. A host has
    /// the same owner on all nodes, so the Ingresses that only other nodes serve count too.
    fn served_ingresses<'a>(&self, store: &'a Store) -> (Vec<&'a api::Ingress>, HostOwners) {
        let Some(node) = self.nodes.get(&self.node) else { return Default::default() };
        let mut classes = api::classes(self.classes.store().iter().map(|i| &i.object));
        let mut ingresses: Vec<&api::Ingress> = store.iter().filter_map(|item| item.extract()).collect();
        ingresses.retain(|i| classes.iter().any(|c| c.name == i.class));
        ingresses.sort_by(|a, b| api::compare_age(a, b));
        let record = self.host_record.get(&NamespacedName::new(HOSTS_CONFIG_MAP.0, HOSTS_CONFIG_MAP.1));
        let record = record.map(|item| HostRecord::from_object(&item.object));
        let owners = HostOwners::new(record.as_ref(), ingresses.iter().flat_map(|i| i.host_claims()));
        classes.retain(|c| c.is_served_by(&node.object.metadata));
        ingresses.retain(|i| classes.iter().any(|c| c.name == i.class));
        (ingresses, owners)
    }

    fn update_routes(&mut self) {
        let store = self.ingresses.store();
        let (ingresses, owners) = self.served_ingresses(&store);
        if ingresses.is_empty() {
            // Requests on connections that are still open get a 404 from now on.
            self.serving = None;
        } else if self.serving.is_none() {
            self.serving = Some(self.start_listening());
        }
        let mut new_backends = Vec::new();
        let backends = &mut self.backends;
        let table = Table::new(&ingresses, owners, &self.proxy.routes(), |namespace, service_ref| {
            let (backend, is_new) = backends.get_or_create(namespace, service_ref);
            if is_new {
                new_backends.push((namespace.clone(), service_ref.clone(), backend.clone()));
            }
            backend
        });
        for (namespace, service_ref, backend) in new_backends {
            self.load_endpoints(&namespace, &service_ref, &backend);
        }
        self.secrets.watch(table.tls_secrets.iter().flat_map(|(_, secrets)| secrets).cloned().collect());
        self.proxy.set_routes(table);
        self.backends.remove_unused();
        tracing::debug!(ingresses = ingresses.len(), "routes updated");
    }

    fn start_listening(&self) -> ServingState {
        self.slices.add_index(SLICES_BY_SERVICE);
        let cancel = CancellationToken::new();
        let listen_future = listen(self.config, self.proxy.clone(), self.tls.clone(), cancel.clone());
        ServingState {
            services: self.services.subscribe(),
            slices: self.slices.subscribe(),
            accept_task: Some(self.tracker.spawn(listen_future)),
            _listeners_guard: cancel.drop_guard(),
        }
    }

    fn update_certificates(&mut self) {
        let secrets = &mut self.secrets;
        let routes = self.proxy.routes();
        let certificates_by_host = routes
            .tls_secrets
            .iter()
            .map(|(host, candidates)| (host.clone(), candidates.iter().find_map(|secret| secrets.certificate(secret))));
        self.certificates.set(certificates_by_host.collect());
    }

    fn update_endpoints(&self, service: &NamespacedName) {
        for (service_ref, backend) in self.backends.for_service(service) {
            self.load_endpoints(&service.namespace, service_ref, &backend);
        }
    }

    fn load_endpoints(&self, namespace: &str, service_ref: &ServiceRef, backend: &Backend) {
        let name = NamespacedName::new(namespace, service_ref.service.clone());
        let slices = self.slices.store();
        let service_slices = slices.lookup(SLICES_BY_SERVICE, Some(namespace), &name.name).map(|i| &i.object);
        let decoded_endpoints = match self.services.get(&name) {
            Some(service) => backend::select_endpoints(&service.object, &service_ref.port, service_slices),
            None => Ok(Endpoints::default()),
        };
        match decoded_endpoints {
            Ok(endpoints) => backend.set_endpoints(endpoints),
            // Keep the previous endpoints, which may still work.
            Err(e) => {
                tracing::warn!(service = %format!("{namespace}/{}", name.name), "cannot decode the Service or its endpoints: {e}")
            }
        }
    }
}

/// Waits for the next change to a Service or its endpoints. Never returns while there is no Ingress to serve.
async fn next_endpoints_update(serving: &mut Option<ServingState>) -> PendingUpdate {
    let Some(serving) = serving else { return std::future::pending().await };
    let service_name = |delta: &Delta| delta.latest().map(|i| NamespacedName::of(&i.object));
    let slice_service_name = |delta: &Delta| {
        let object = &delta.latest()?.object;
        Some(NamespacedName::new(object.metadata.namespace.clone(), service_of(object)?))
    };
    let service = tokio::select! {
        delta = serving.services.recv() => delta.and_then(|d| service_name(&d)),
        delta = serving.slices.recv() => delta.and_then(|d| slice_service_name(&d)),
        () = propagate_panic(&mut serving.accept_task) => None,
    };
    service.map_or(PendingUpdate::NotNeeded, PendingUpdate::Endpoints)
}

/// Waits until a task ends. If it panicked, resumes the panic in the caller, so that the node agent restarts the proxy.
async fn propagate_panic(task: &mut Option<JoinHandle<()>>) {
    let Some(handle) = task.as_mut() else { return std::future::pending().await };
    let result = handle.await;
    *task = None;
    if let Some(panic) = result.err().and_then(|error| error.try_into_panic().ok()) {
        std::panic::resume_unwind(panic);
    }
}

/// Opens the HTTP and HTTPS ports and serves requests. If a port is in use, waits until it is free.
async fn listen(config: Config, proxy: Arc<Proxy>, tls: Arc<ServerConfig>, cancel: CancellationToken) {
    let bind_with_retry = async {
        loop {
            match Listeners::bind(&config).await {
                Ok(listeners) => return listeners,
                Err(e) => tracing::error!("cannot serve Ingresses: {e}; retrying"),
            }
            tokio::time::sleep(BIND_RETRY_DELAY).await;
        }
    };
    let Some(listeners) = cancel.run_until_cancelled(bind_with_retry).await else { return };
    tracing::info!(http = %config.http, https = %config.https, "serving Ingresses");
    listeners.serve(proxy, tls, cancel).await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::mpsc::unbounded_channel;

    #[tokio::test]
    #[should_panic(expected = "injected")]
    async fn a_panic_while_accepting_connections_reaches_the_controller() {
        let ((_service_sender, services), (_slice_sender, slices)) = (unbounded_channel(), unbounded_channel());
        let accept_task: JoinHandle<()> = tokio::spawn(async { panic!("injected") });
        let guard = CancellationToken::new().drop_guard();
        let serving = ServingState { services, slices, accept_task: Some(accept_task), _listeners_guard: guard };
        next_endpoints_update(&mut Some(serving)).await;
    }
}
