//! The controller's informers. Most of them run only while an annotated object needs them.

use crate::objects::core_resource;
use crate::requests::is_annotated;
use crate::secret::ManagedSecret;
use crate::settings;
use k8s_openapi::api::core::v1::ObjectReference;
use kybern_api::ingress::gateway::{GROUP, is_gateway_service};
use kybern_api::ingress::{HOSTS_CONFIG_MAP, NAMESPACE};
use kybern_api::kind::KindDef;
use kybern_api::object::Object;
use kybern_client::informer::Informer;
use kybern_client::store::{Delta, Extract, ExtractFn, NamespacedName, Store};
use kybern_client::transport::{Resource, Selection, Transport};
use kybern_gateway::objects::{KINDS, Kind, affects_routing};
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::Notify;
use tokio_util::sync::{CancellationToken, DropGuard};

/// The objects from which one plan is made.
#[derive(Default)]
pub(crate) struct Snapshot {
    /// The objects that ask for certificates, oldest first.
    pub(crate) annotated: Vec<(ObjectReference, Object)>,
    /// By the plural name of their resource.
    pub(crate) stores: HashMap<String, Store>,
}

impl Snapshot {
    pub(crate) fn store(&self, plural: &str) -> Store {
        self.stores.get(plural).cloned().unwrap_or_default()
    }
    pub(crate) fn get(&self, plural: &str, name: &NamespacedName) -> Option<&Object> {
        Some(&self.stores.get(plural)?.get(name)?.object)
    }
    pub(crate) fn config_map(&self, (namespace, name): (&str, &str)) -> Option<&Object> {
        self.get("configmaps", &NamespacedName::new(namespace, name))
    }
}

/// Returns the kinds of Gateway API that the cluster has.
pub(crate) fn served_kinds(custom_kinds: &[Arc<KindDef>]) -> Vec<&'static Kind> {
    let is_served = |kind: &&Kind| {
        let def = custom_kinds.iter().find(|def| def.group == GROUP && def.plural == kind.plural);
        def.is_some_and(|def| def.served.iter().any(|served| served.version == kind.versions[0]))
    };
    KINDS.iter().filter(is_served).collect()
}

/// The objects of a resource that an informer keeps.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Scope {
    Annotated,
    Namespace(&'static str),
    All,
}

struct Watch {
    informer: Arc<Informer>,
    is_used: bool,
    _guard: DropGuard,
}

pub(crate) struct Watches {
    transport: Arc<dyn Transport>,
    running: HashMap<(Resource, Scope), Watch>,
    /// Notified when the next snapshot may lead to another plan.
    pub(crate) changed: Arc<Notify>,
}

impl Watches {
    pub(crate) fn new(transport: Arc<dyn Transport>) -> Self {
        Self { transport, running: HashMap::new(), changed: Arc::default() }
    }

    /// Returns the current objects. Starts the informers that this takes, and stops all others.
    pub(crate) async fn snapshot(&mut self, gateway_kinds: &[&'static Kind]) -> Snapshot {
        let mut snapshot = Snapshot::default();
        let networking = |plural: &str| Resource::new("networking.k8s.io", "v1", plural);
        let parents = ["Gateway", "ListenerSet"];
        for kind in gateway_kinds {
            if parents.contains(&kind.name) {
                self.add_annotated(&mut snapshot, kind.resource(), kind.name).await;
            }
        }
        let mut wanted = vec![(core_resource("configmaps"), Scope::Namespace(NAMESPACE))];
        if !snapshot.annotated.is_empty() {
            wanted = ["configmaps", "namespaces", "services"].map(|plural| (core_resource(plural), Scope::All)).into();
            wanted.extend(gateway_kinds.iter().map(|kind| (kind.resource(), Scope::All)));
        }
        self.add_annotated(&mut snapshot, networking("ingresses"), "Ingress").await;
        if !snapshot.annotated.is_empty() {
            wanted.extend([(core_resource("secrets"), Scope::All), (networking("ingressclasses"), Scope::All)]);
        }
        for (resource, scope) in wanted {
            let store = self.store(&resource, scope).await;
            snapshot.stores.insert(resource.plural, store);
        }
        self.running.retain(|_, watch| std::mem::take(&mut watch.is_used));
        snapshot.annotated.sort_by_key(|(_, object)| object.metadata.creation_timestamp);
        snapshot
    }

    async fn add_annotated(&mut self, snapshot: &mut Snapshot, resource: Resource, kind: &str) {
        let store = self.store(&resource, Scope::Annotated).await;
        for item in store.iter() {
            let metadata = &item.object.metadata;
            let reference = ObjectReference {
                api_version: Some(format!("{}/{}", resource.group, resource.version)),
                kind: Some(kind.into()),
                namespace: Some(metadata.namespace.to_string()),
                name: Some(metadata.name.to_string()),
                uid: Some(metadata.uid.to_string()),
                ..ObjectReference::default()
            };
            snapshot.annotated.push((reference, item.object.clone()));
        }
    }

    async fn store(&mut self, resource: &Resource, scope: Scope) -> Store {
        let start = || start_watch(self.transport.clone(), resource.clone(), scope, self.changed.clone());
        let watch = self.running.entry((resource.clone(), scope)).or_insert_with(start);
        watch.is_used = true;
        watch.informer.wait_for_sync().await;
        watch.informer.store()
    }
}

fn start_watch(transport: Arc<dyn Transport>, resource: Resource, scope: Scope, changed: Arc<Notify>) -> Watch {
    let (cancel, plural) = (CancellationToken::new(), resource.plural.clone());
    let informer = if scope == Scope::Annotated {
        Informer::start_filtered(transport, resource, Box::new(is_annotated), cancel.clone())
    } else {
        let namespace = if let Scope::Namespace(namespace) = scope { namespace } else { "" };
        let selection = Selection { namespace: namespace.into(), ..Selection::default() };
        Informer::start(transport, resource, selection, extract_fn(&plural), cancel.clone())
    };
    informer.add_change_handler(Box::new(move |delta| {
        if delta.is_some_and(|delta| is_relevant(&plural, delta)) {
            changed.notify_one();
        }
        true
    }));
    Watch { informer, is_used: true, _guard: cancel.drop_guard() }
}

fn extract_fn(plural: &str) -> Option<ExtractFn> {
    fn parse_secret(secret: &Object) -> Extract {
        match ManagedSecret::from_object(secret) {
            Some(managed) => Arc::new(managed),
            None => Arc::new(()),
        }
    }
    match plural {
        "secrets" => Some(Arc::new(parse_secret)),
        _ => KINDS.iter().find(|kind| kind.plural == plural).map(Kind::extract_fn),
    }
}

/// Other ConfigMaps and Services matter only if they change a Gateway's status, which is a relevant change itself.
fn is_relevant(plural: &str, delta: &Delta) -> bool {
    let Some(metadata) = delta.latest().map(|item| &item.object.metadata) else { return false };
    match plural {
        "configmaps" => {
            let name = &metadata.name;
            metadata.namespace == NAMESPACE && (name.starts_with(settings::CONFIG_MAP) || name == HOSTS_CONFIG_MAP.1)
        }
        "services" => is_gateway_service(metadata),
        _ => affects_routing(delta),
    }
}
