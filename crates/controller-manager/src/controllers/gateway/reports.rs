//! Writes what follows from the routes: statuses, events, and their claims to hosts.

use super::cluster::ClusterView;
use crate::controllers::ingress::{host_record, policy};
use k8s_openapi::api::core::v1::ObjectReference;
use kybern_api::ingress::gateway::{CLAIMS_CONFIG_MAP, GROUP};
use kybern_api::ingress::{HostClaim, HostOwners};
use kybern_client::transport::MERGE_PATCH;
use kybern_gateway::objects::Header;
use kybern_gateway::{Model, status};
use kybern_json::{Value, json};
use kybern_reconcile::Error;
use kybern_reconcile::plan::{Action, EventRecord, ObjectRef, Plan, time_after};
use kybern_reconcile::view::PlanContext;
use serde::Deserialize;
use smol_str::SmolStr;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of annotations that are reported for one object.
const MAX_EVENTS: usize = 10;

/// The work that the next plan need not repeat.
#[derive(Debug, Default, PartialEq)]
struct Reported {
    /// The problems already reported in an event, as UID and message.
    problems: BTreeSet<(SmolStr, String)>,
    /// The routes that need no new status, by UID: their revision, and a hash of the status's other inputs. Comparing
    /// thousands of stored statuses would take most of a plan's time.
    routes: HashMap<SmolStr, (u64, u64)>,
}

#[derive(Default, Deserialize)]
struct StatusView {
    #[serde(default)]
    status: Value,
}

pub(super) fn event_reference(object: &Header) -> ObjectReference {
    ObjectReference {
        api_version: Some(format!("{GROUP}/v1")),
        kind: Some(object.kind.name.into()),
        namespace: Some(object.name.namespace.to_string()),
        name: Some(object.name.name.to_string()),
        uid: Some(object.uid.to_string()),
        ..ObjectReference::default()
    }
}

/// Returns the hosts that routes have on the nodes' addresses, where they compete with Ingresses.
fn shared_hosts<'a>(model: &Model<'a>, cluster: &mut ClusterView<'_>) -> Vec<(&'a Header, SmolStr)> {
    let record = host_record::read(cluster.view).unwrap_or_default();
    let gateways = model.gateways.iter().filter(|gateway| !gateway.has_pool_address(cluster));
    let mut hosts = BTreeSet::<(usize, &str)>::new();
    for listener in gateways.flat_map(|gateway| &gateway.listeners) {
        for (index, names) in &listener.routes {
            let namespace = &model.routes[*index].object.header.name.namespace;
            // A rejection may be brief, so the listener keeps the hosts that it has. It gains no new ones.
            let claimed = names.iter().filter(|host| listener.is_accepted() || record.lists(namespace, host));
            hosts.extend(claimed.map(|host| (*index, *host)));
        }
    }
    hosts
        .into_iter()
        .filter(|(_, host)| !host.is_empty())
        .map(|(index, host)| (&model.routes[index].object.header, host.into()))
        .collect()
}

/// Publishes the routes' hosts. The Ingress controller and the proxies treat them like the hosts of Ingresses.
pub(super) fn plan_hosts(model: &Model<'_>, cluster: &mut ClusterView<'_>) -> Result<Plan, Error> {
    let hosts = shared_hosts(model, cluster);
    let claims = hosts.iter().map(|(route, host)| HostClaim {
        host,
        namespace: &route.name.namespace,
        name: &route.name.name,
        is_exclusive_wildcard: false,
    });
    let (record, _) = HostOwners::new(host_record::read(cluster.view).as_ref(), claims).to_record();
    let mut plan = Plan::none();
    plan.add_action(host_record::write(cluster.view, CLAIMS_CONFIG_MAP, &record)?);
    Ok(plan)
}

pub(super) fn plan_statuses(model: &Model<'_>, cluster: &mut ClusterView<'_>, context: &PlanContext<'_>) -> Plan {
    let (mut plan, reported, mut current) = (Plan::none(), context.memory.get::<Arc<Reported>>(), Reported::default());
    for (object, reason, message) in problems(model, cluster) {
        let entry = (object.uid.clone(), message.clone());
        if current.problems.insert(entry.clone()) && !reported.problems.contains(&entry) {
            plan.add_event(EventRecord {
                involved_object: event_reference(object),
                warning: true,
                reason: reason.into(),
                message,
            });
        }
    }
    let (now, mut patches) = (time_after(context.now, Duration::ZERO).to_string(), Vec::new());
    let stored = |header: &Header| context.view.store(GROUP, header.kind.plural).get(&header.name);
    let mut is_current = |header: &Header, hash| {
        let inputs = (stored(header).map_or(0, |item| item.object.revision), hash);
        current.routes.insert(header.uid.clone(), inputs);
        reported.routes.get(&header.uid) == Some(&inputs)
    };
    let mut outdated = Vec::new();
    model.visit_statuses(cluster, &mut is_current, &mut |header, new| {
        let Some(item) = stored(header) else { return };
        let old = item.object.deserialize::<StatusView>().unwrap_or_default().status;
        let Some(status) = status::merge(&old, new, item.object.metadata.generation, &now) else { return };
        outdated.push(&header.uid);
        patches.push(Action::Patch {
            to: ObjectRef::to(&header.kind.resource(), &item.object),
            subresource: "status",
            media_type: MERGE_PATCH,
            patch: json!({"metadata": {"resourceVersion": item.object.revision.to_string()}, "status": status}),
        });
    });
    // Their patches may fail.
    outdated.into_iter().for_each(|uid| _ = current.routes.remove(uid));
    plan.remember(Arc::new(current));
    // A failure ends a batch. Retries start elsewhere, so that one object cannot hold up all that follow it.
    if context.failure.is_some() && !patches.is_empty() {
        let start = context.steady_now.subsec_microsecond().unsigned_abs() as usize % patches.len();
        patches.rotate_left(start);
    }
    plan.add_batch(patches);
    plan
}

/// Returns the problems for which Gateway API has no condition.
fn problems<'a>(model: &Model<'a>, cluster: &mut ClusterView<'_>) -> Vec<(&'a Header, &'static str, String)> {
    let mut problems = Vec::new();
    let routes = || model.routes.iter().filter(|route| route.is_served()).map(|route| route.object);
    let parents = model.gateways.iter().flat_map(|gateway| &gateway.listeners).map(|listener| listener.owner);
    for object in parents.chain(routes().map(|route| &route.header)) {
        let annotations = object
            .problems
            .iter()
            .take(MAX_EVENTS)
            .map(|problem| (problem.kind.event_reason(), problem.message.clone()));
        let access = object
            .access
            .iter()
            .flat_map(|settings| policy::access_problems(&settings.access, &object.name.namespace, cluster.view));
        problems.extend(annotations.chain(access).map(|(reason, message)| (object, reason, message)));
    }
    for route in routes().filter(|route| route.spec.rules.iter().any(|rule| rule.session_persistence.is_some())) {
        problems.push((
            &route.header,
            "UnsupportedField",
            "the experimental field sessionPersistence has no effect".into(),
        ));
    }
    let hosts = shared_hosts(model, cluster);
    let owners = if hosts.is_empty() { HostOwners::default() } else { host_record::owners(cluster.view) };
    for (route, host) in hosts {
        let owner = owners.owner_of(&host).filter(|owner| owner.is_ingress());
        problems.extend(
            owner.map(|owner| {
                (route, "Conflict", format!("on the ports of Ingresses, host {host:?} belongs to {owner}"))
            }),
        );
    }
    problems
}
