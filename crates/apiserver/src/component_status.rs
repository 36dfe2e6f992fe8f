//! ComponentStatuses: the health of the store, the scheduler and the controllers, computed for each request.

use crate::cache::selector::Selector;
use crate::error::not_allowed;
use crate::registry::kinds::Resource;
use crate::request::authorized::AuthorizedRequest;
use crate::request::info::Verb;
use crate::response::{ListPage, VerbOutput};
use crate::storage::Storage;
use kybern_api::error::Status;
use kybern_api::kind::KindDef;
use kybern_api::object::Object;
use kybern_json::json;

/// The components that run in the leader, with the names of their Leases in `kube-system`.
const LEADER_COMPONENTS: [(&str, &str); 2] =
    [("scheduler", "kube-scheduler"), ("controller-manager", "kube-controller-manager")];
/// The component name of the store, which clients expect to be etcd.
const ETCD_NAME: &str = "etcd-0";

/// True for ComponentStatus, whose objects are computed here and never stored.
pub(crate) fn is_component_status(def: &KindDef) -> bool {
    def.group.is_empty() && def.plural == "componentstatuses"
}

/// Handles a request for component statuses.
pub(crate) async fn run(
    storage: &Storage,
    resource: &Resource,
    auth: &AuthorizedRequest,
) -> Result<VerbOutput, Status> {
    let (def, attributes) = (resource.def(), &auth.attributes);
    let all_statuses = statuses(storage).await;
    match auth.verb {
        Verb::Get => {
            let found = all_statuses.into_iter().find(|o| o.metadata.name == attributes.name);
            let missing = || Status::not_found(&def.group, &def.plural, &attributes.name);
            found.map(|o| VerbOutput::Object(o, 200)).ok_or_else(missing)
        }
        Verb::List => {
            let selector = Selector::parse(def, &attributes.label_selector, &attributes.field_selector)?;
            let items = all_statuses.into_iter().filter(|o| selector.matches(&o.metadata)).collect();
            Ok(VerbOutput::List(ListPage {
                revision: storage.caches.applied_revision(),
                items,
                continue_token: None,
                remaining_item_count: None,
            }))
        }
        verb => Err(not_allowed(&def.group, &def.plural, verb)),
    }
}

async fn statuses(storage: &Storage) -> Vec<Object> {
    let store_health = storage.read_barrier().await.map(drop).map_err(|status| status.message);
    // Without a quorum there is no leader, regardless of the Leases.
    let components = LEADER_COMPONENTS
        .iter()
        .map(|(name, lease)| (*name, store_health.clone().and_then(|()| check_leader(storage, lease))));
    components
        .chain([(ETCD_NAME, store_health.clone())])
        .filter_map(|(name, health)| component_status(name, health))
        .collect()
}

/// Checks that a server has taken the component's Lease, and therefore runs the component.
fn check_leader(storage: &Storage, lease: &str) -> Result<(), String> {
    let leases = storage.kinds.by_plural("coordination.k8s.io", "leases");
    let lease_object = leases.and_then(|kind| {
        let keys = kind.cache.keys();
        kind.cache.get(&keys.suffix_of(&keys.object_key("kube-system", lease)))
    });
    lease_object.map(drop).ok_or_else(|| format!("no server has taken the lease kube-system/{lease}"))
}

fn component_status(name: &str, health: Result<(), String>) -> Option<Object> {
    let condition = match health {
        Ok(()) => json!({"type": "Healthy", "status": "True", "message": "ok"}),
        Err(error) => json!({"type": "Healthy", "status": "False", "error": error}),
    };
    let object = json!({"metadata": {"name": name}, "conditions": [condition]});
    kybern_client::codec::parse_object(object.to_string().as_bytes()).ok()
}
