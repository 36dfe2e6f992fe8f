//! A node's view of the NetworkPolicies (the policies and address sets that its pods need), and the differences between
//! two views.

use bytes::Bytes;
use kybern_wire::node::{AddressSet, PolicyPod, PolicyRules, PolicyUpdate, SetMember};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

/// The members of an address set: addresses with ports (0 for all ports).
pub(super) type Members = BTreeSet<(IpAddr, u16)>;

/// The policies for a node's pods.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct NodePolicies {
    /// The names of the policies that select each pod.
    pub(super) pods: BTreeMap<String, Vec<String>>,
    pub(super) policies: BTreeMap<String, Arc<PolicyRules>>,
    /// Address sets by ID. The flag is true if the set's members have ports.
    pub(super) sets: BTreeMap<String, (bool, Arc<Members>)>,
}

impl NodePolicies {
    /// Returns the update that changes `old` to `self`, or `None` if they are equal.
    pub(super) fn diff(&self, old: &Self) -> Option<PolicyUpdate> {
        let mut update = PolicyUpdate {
            removed_pods: removed_keys(&old.pods, &self.pods),
            removed_policies: removed_keys(&old.policies, &self.policies),
            removed_sets: removed_keys(&old.sets, &self.sets),
            ..PolicyUpdate::default()
        };
        for (name, policies) in changed_entries(&old.pods, &self.pods) {
            update.pods.push(PolicyPod { name: name.clone(), policies: policies.clone() });
        }
        update.policies = changed_entries(&old.policies, &self.policies).map(|(_, p)| p.as_ref().clone()).collect();
        for (id, (with_ports, new_members)) in &self.sets {
            match old.sets.get(id) {
                Some((_, old_members)) if Arc::ptr_eq(old_members, new_members) => {}
                Some((_, old_members)) if old_members == new_members => {}
                old_members => {
                    update.sets.push(diff_set(id, *with_ports, old_members.map(|(_, m)| m.as_ref()), new_members))
                }
            }
        }
        (update != PolicyUpdate::default()).then_some(update)
    }
}

fn removed_keys<T>(old: &BTreeMap<String, T>, new: &BTreeMap<String, T>) -> Vec<String> {
    old.keys().filter(|k| !new.contains_key(*k)).cloned().collect()
}

fn changed_entries<'a, T: PartialEq>(
    old: &'a BTreeMap<String, T>,
    new: &'a BTreeMap<String, T>,
) -> impl Iterator<Item = (&'a String, &'a T)> {
    new.iter().filter(|(k, v)| old.get(*k) != Some(v))
}

fn diff_set(id: &str, with_ports: bool, old: Option<&Members>, new: &Members) -> AddressSet {
    let member = |(address, port): &(IpAddr, u16)| match address {
        IpAddr::V4(a) => SetMember { address: (*a).into(), port: (*port).into(), address6: Bytes::new() },
        IpAddr::V6(a) => SetMember { address: 0, port: (*port).into(), address6: Bytes::copy_from_slice(&a.octets()) },
    };
    let empty = Members::new();
    let old_members = old.unwrap_or(&empty);
    AddressSet {
        id: id.to_owned(),
        with_ports,
        is_new: old.is_none(),
        add: new.difference(old_members).map(member).collect(),
        remove: old_members.difference(new).map(member).collect(),
    }
}
