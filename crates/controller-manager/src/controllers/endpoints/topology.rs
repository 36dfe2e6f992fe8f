//! Topology Aware Routing: zone hints that divide a Service's ready endpoints among the zones, in proportion to the
//! allocatable CPU of each zone's nodes.

use super::ZONE_LABEL;
use super::slices::SliceGroup;
use crate::extracts::NodeExtract;
use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointHints, ForZone};
use kybern_api::codec::{members, nested_members};
use kybern_client::store::{Delta, Index, Item, Store};
use kybern_reconcile::def::Key;
use kybern_reconcile::plan::{EventRecord, reference};
use kybern_reconcile::view::View;
use parking_lot::Mutex;
use smol_str::SmolStr;
use std::collections::BTreeMap;

/// The annotations that enable the hints. If a Service has both, the first (deprecated) one counts.
const MODE_ANNOTATIONS: [&str; 2] =
    ["service.kubernetes.io/topology-aware-hints", "service.kubernetes.io/topology-mode"];
/// Nodes with one of these labels do not count toward the CPU of their zone.
const CONTROL_PLANE_LABELS: [&str; 2] = ["node-role.kubernetes.io/control-plane", "node-role.kubernetes.io/master"];
/// The fraction by which the expected traffic to an endpoint may exceed an even share.
const MAX_OVERLOAD: f64 = 0.2;

/// The Services that request the hints, all under the empty value.
pub(super) const TOPOLOGY_AWARE_SERVICES: Index = Index::Computed {
    name: "topology-aware",
    values: |item| is_topology_aware(item).then(SmolStr::default).into_iter().collect(),
};

/// Each zone's fraction of the cluster's CPU. Empty if a node lacks its zone or its CPU.
type ZoneShares = BTreeMap<String, f64>;

/// Returns true if the Service requests the hints. The index calls this, so it does not decode the Service.
pub(super) fn is_topology_aware(service: &Item) -> bool {
    let bytes = service.object.bytes.unpack();
    let json = std::str::from_utf8(&bytes).unwrap_or_default();
    let found = nested_members(json).find(|(parent, member)| *parent == "metadata" && member.name == "annotations");
    let Some((_, annotations)) = found else { return false };
    let mode = MODE_ANNOTATIONS.iter().find_map(|name| members(annotations.value).find(|member| member.name == *name));
    mode.is_some_and(|mode| matches!(mode.value.trim_matches('"'), "Auto" | "auto"))
}

/// Caches that save the EndpointSlice controller work. They do not affect the contents of plans.
#[derive(Default)]
pub(super) struct Topology {
    /// The shares at one revision of the nodes, so that not every Service has to visit all nodes.
    shares: Mutex<Option<(u64, ZoneShares)>>,
    /// The revision of the nodes when the Services were last requeued.
    requeued_at: Mutex<Option<u64>>,
}

impl Topology {
    /// If a change to a node affects the zones' shares, returns the keys of the Services that request the hints.
    pub(super) fn keys_for_node(&self, delta: &Delta, view: &View) -> Vec<Key> {
        if delta.old.as_ref().and_then(zone_and_cpu) == delta.new.as_ref().and_then(zone_and_cpu) {
            return Vec::new();
        }
        // The view may be ahead of the change. One requeue covers all changes that the view already contains, such as
        // the addition of every node when the controller starts.
        let revision = view.of::<Node>().revision();
        if self.requeued_at.lock().replace(revision) == Some(revision) {
            return Vec::new();
        }
        view.of::<Service>().lookup(TOPOLOGY_AWARE_SERVICES, None, "").map(Key::of).collect()
    }

    /// Adds the hints if the Service requests them, separately for each IP family. Returns true if the Service
    /// now has hints, and the events to record.
    pub(super) fn add_hints(
        &self,
        view: &View,
        service: &Item,
        had_hints: bool,
        families: &[bool],
        groups: &mut BTreeMap<SliceGroup, Vec<Endpoint>>,
    ) -> (bool, Vec<EventRecord>) {
        if !is_topology_aware(service) {
            let disabled = |is_ipv6: &bool| event(service, *is_ipv6, Err("Topology Aware Hints has been disabled"));
            return (false, if had_hints { families.iter().map(disabled).collect() } else { Vec::new() });
        }
        let shares = self.zone_shares(view.of::<Node>());
        let (mut has_hints, mut events) = (false, Vec::new());
        for &is_ipv6 in families {
            let endpoints =
                groups.iter_mut().filter(|(group, _)| group.0 == is_ipv6).flat_map(|(_, all)| all.iter_mut());
            let ready = endpoints.filter(|e| e.conditions.as_ref().is_some_and(|c| c.ready == Some(true)));
            if let Err(cause) = assign_zones(&shares, ready.collect()) {
                events.push(event(service, is_ipv6, Err(cause.as_str())));
            } else if !std::mem::replace(&mut has_hints, true) && !had_hints {
                events.push(event(service, is_ipv6, Ok(())));
            }
        }
        (has_hints, events)
    }

    fn zone_shares(&self, nodes: &Store) -> ZoneShares {
        let mut cached = self.shares.lock();
        cached.take_if(|(revision, _)| *revision != nodes.revision());
        cached.get_or_insert_with(|| (nodes.revision(), compute_shares(nodes))).1.clone()
    }
}

/// Returns the event that reports that the hints are enabled, or why they are disabled.
fn event(service: &Item, is_ipv6: bool, outcome: Result<(), &str>) -> EventRecord {
    let (reason, text) = match outcome {
        Ok(()) => ("TopologyAwareHintsEnabled", "Topology Aware Hints has been enabled"),
        Err(cause) => ("TopologyAwareHintsDisabled", cause),
    };
    EventRecord {
        involved_object: reference::<Service>(&service.object),
        warning: outcome.is_err(),
        reason: reason.into(),
        message: format!("{text}, addressType: {}", if is_ipv6 { "IPv6" } else { "IPv4" }),
    }
}

/// Returns a node's zone (or an empty string) and its allocatable millicores, if the node counts toward the shares.
fn zone_and_cpu(node: &Item) -> Option<(&str, i64)> {
    let (metadata, extract) = (&node.object.metadata, node.extract::<NodeExtract>()?);
    let counts = extract.ready && CONTROL_PLANE_LABELS.iter().all(|label| metadata.label(label).is_none());
    counts.then(|| (metadata.label(ZONE_LABEL).unwrap_or_default(), extract.allocatable_millicores))
}

fn compute_shares(nodes: &Store) -> ZoneShares {
    let mut cpu_by_zone: BTreeMap<&str, f64> = BTreeMap::new();
    for (zone, millicores) in nodes.iter().filter_map(zone_and_cpu) {
        if zone.is_empty() || millicores <= 0 {
            return ZoneShares::new();
        }
        *cpu_by_zone.entry(zone).or_default() += millicores as f64;
    }
    let total: f64 = cpu_by_zone.values().sum();
    cpu_by_zone.into_iter().map(|(zone, cpu)| (zone.to_owned(), cpu / total)).collect()
}

/// Gives each endpoint a hint: its own zone, unless that zone has too many endpoints and another has too few. If that
/// is not possible, changes nothing and returns the cause, in the words of Kubernetes.
fn assign_zones(shares: &ZoneShares, endpoints: Vec<&mut Endpoint>) -> Result<(), String> {
    let targets = target_counts(shares, endpoints.len())?;
    let mut surpluses: BTreeMap<&str, f64> = targets.into_iter().map(|(zone, target)| (zone, -target)).collect();
    for endpoint in &endpoints {
        let zone = endpoint.zone.as_deref().filter(|zone| !zone.is_empty());
        let zone = zone.ok_or("One or more endpoints do not have a zone specified")?;
        if let Some(surplus) = surpluses.get_mut(zone) {
            *surplus += 1.0;
        }
    }
    let mut recipients = recipients_by_donor(surpluses);
    for endpoint in endpoints {
        let own_zone = endpoint.zone.as_deref().unwrap_or_default();
        let name = recipients.get_mut(own_zone).and_then(Vec::pop).unwrap_or(own_zone).to_owned();
        endpoint.hints = Some(EndpointHints { for_zones: Some(vec![ForZone { name }]), for_nodes: None });
    }
    Ok(())
}

/// Returns the number of endpoints that each zone should get, which may be fractional.
fn target_counts(shares: &ZoneShares, endpoint_count: usize) -> Result<BTreeMap<&str, f64>, String> {
    let with_counts = |cause: &str| format!("{cause} ({endpoint_count} endpoints, {} zones)", shares.len());
    if shares.len() < 2 {
        return Err("Insufficient Node information: allocatable CPU or zone not specified on one or more nodes".into());
    }
    if endpoint_count < shares.len() {
        return Err(with_counts("Insufficient number of endpoints"));
    }
    let total = endpoint_count as f64;
    let minimum = |share: f64| (share * total * (1.0 + MAX_OVERLOAD).recip()).ceil();
    if shares.values().copied().map(minimum).sum::<f64>() > total {
        let cause = "Unable to allocate minimum required endpoints to each zone without exceeding overload threshold";
        return Err(with_counts(cause));
    }
    Ok(shares.iter().map(|(zone, &share)| (zone.as_str(), minimum(share).max(share * total))).collect())
}

/// Moves endpoints, one at a time, from the zone with the largest surplus to the zone with the largest deficit. Returns
/// the recipient of each moved endpoint, grouped by the zone that it comes from.
fn recipients_by_donor(surpluses: BTreeMap<&str, f64>) -> BTreeMap<&str, Vec<&str>> {
    let mut zones: Vec<(&str, f64)> = surpluses.into_iter().collect();
    let mut recipients: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    loop {
        zones.sort_by(|a, b| a.1.total_cmp(&b.1));
        let [recipient, .., donor] = zones.as_mut_slice() else { return recipients };
        let (deficit, surplus) = (-recipient.1, donor.1);
        // As in Kubernetes, a move must be worth half an endpoint to both zones, and a whole one to either of them.
        if deficit.min(surplus) < 0.5 || deficit.max(surplus) < 1.0 {
            return recipients;
        }
        recipient.1 += 1.0;
        donor.1 -= 1.0;
        recipients.entry(donor.0).or_default().push(recipient.0);
    }
}
