//! Normalises the subsets in an Endpoints object: subsets with the same addresses are merged into one that has all
//! their ports, and addresses are deduplicated and sorted.

use crate::tree;
use kybern_json::{Map, Value};
use std::collections::{BTreeMap, HashMap};

/// The names of a subset's two address lists, each with a flag that is true if the list holds ready addresses.
const ADDRESS_LISTS: [(&str, bool); 2] = [("addresses", true), ("notReadyAddresses", false)];

/// Maximum number of (port, address) pairs. Subsets with more pairs are not repacked, because a small request could
/// otherwise exhaust the server's memory.
const PAIRS_MAX: usize = 1 << 20;

/// An IP address and the UID of its `targetRef`.
type AddressKey<'a> = (&'a str, &'a str);
/// Addresses by key, each with a flag that is true if it is ready.
type Addresses<'a> = BTreeMap<AddressKey<'a>, (&'a Value, bool)>;

/// Normalises `subsets`. Invalid subsets are left unchanged so that validation rejects them.
pub(super) fn repack_subsets(obj: &mut Value) {
    let subsets = tree::list(obj, "subsets");
    let address_count =
        |subset: &Value| ADDRESS_LISTS.iter().map(|(list, _)| tree::list(subset, list).len()).sum::<usize>();
    let pair_count = |subset: &Value| address_count(subset) * tree::list(subset, "ports").len().max(1);
    let are_subsets_valid = !subsets.is_empty() && subsets.iter().all(|subset| address_count(subset) > 0);
    if !are_subsets_valid || subsets.iter().map(pair_count).sum::<usize>() > PAIRS_MAX {
        return;
    }
    let packed: Vec<Value> = group_ports(addresses_by_port(subsets))
        .into_iter()
        .map(|(ports, addresses)| build_subset(&ports, &addresses))
        .collect();
    obj["subsets"] = packed.into();
}

/// Returns the ports in their original order, each with its addresses. The addresses from subsets without ports are
/// listed under a JSON null.
fn addresses_by_port(subsets: &[Value]) -> Vec<(&Value, Addresses<'_>)> {
    let mut port_indexes: HashMap<&Value, usize> = HashMap::new();
    let mut entries: Vec<(&Value, Addresses<'_>)> = Vec::new();
    for subset in subsets {
        let ports = tree::list(subset, "ports");
        let ports = if ports.is_empty() { std::slice::from_ref(&tree::NULL) } else { ports };
        for port in ports {
            let index = *port_indexes.entry(port).or_insert_with(|| {
                entries.push((port, Addresses::new()));
                entries.len() - 1
            });
            for (list, ready) in ADDRESS_LISTS {
                tree::list(subset, list).iter().for_each(|address| add_address(&mut entries[index].1, address, ready));
            }
        }
    }
    entries
}

/// Adds an address. An address that occurs several times is ready only if every occurrence is ready.
fn add_address<'a>(addresses: &mut Addresses<'a>, address: &'a Value, ready: bool) {
    let key = (tree::text(address, "ip"), tree::text(address, "targetRef.uid"));
    addresses.entry(key).or_insert((address, true)).1 &= ready;
}

/// Groups ports with the same addresses.
fn group_ports<'a>(ports: Vec<(&'a Value, Addresses<'a>)>) -> Vec<(Vec<&'a Value>, Addresses<'a>)> {
    let mut group_indexes: HashMap<Vec<(AddressKey<'a>, bool)>, usize> = HashMap::new();
    let mut groups: Vec<(Vec<&Value>, Addresses<'_>)> = Vec::new();
    for (port, addresses) in ports {
        let address_set = addresses.iter().map(|(key, (_, ready))| (*key, *ready)).collect();
        let index = *group_indexes.entry(address_set).or_insert_with(|| {
            groups.push((Vec::new(), addresses));
            groups.len() - 1
        });
        groups[index].0.push(port);
    }
    groups
}

fn build_subset(ports: &[&Value], addresses: &Addresses<'_>) -> Value {
    let mut subset = Map::new();
    for (list, is_ready) in ADDRESS_LISTS {
        let list_addresses = addresses.values().filter(|(_, ready)| *ready == is_ready);
        let list_addresses: Vec<Value> = list_addresses.map(|(address, _)| (*address).clone()).collect();
        if !list_addresses.is_empty() {
            subset.insert(list.to_owned(), list_addresses.into());
        }
    }
    let ports: Vec<Value> = ports.iter().filter(|port| !port.is_null()).map(|port| (*port).clone()).collect();
    if !ports.is_empty() {
        subset.insert("ports".to_owned(), ports.into());
    }
    subset.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use kybern_json::json;

    #[test]
    fn repacking_merges_subsets_and_is_idempotent() {
        let mut endpoints = json!({"subsets": [
            {"addresses": [{"ip": "10.0.0.2"}, {"ip": "10.0.0.1"}], "ports": [{"name": "a", "port": 1}]},
            {"addresses": [{"ip": "10.0.0.1"}, {"ip": "10.0.0.2"}, {"ip": "10.0.0.1"}], "ports": [{"name": "b", "port": 2}]},
            {"addresses": [{"ip": "10.0.0.3"}], "notReadyAddresses": [{"ip": "10.0.0.3"}, {"ip": "10.0.0.1"}]},
        ]});
        let packed = json!({"subsets": [
            {"addresses": [{"ip": "10.0.0.1"}, {"ip": "10.0.0.2"}],
                "ports": [{"name": "a", "port": 1}, {"name": "b", "port": 2}]},
            {"notReadyAddresses": [{"ip": "10.0.0.1"}, {"ip": "10.0.0.3"}]},
        ]});
        for _ in 0..2 {
            repack_subsets(&mut endpoints);
            assert_eq!(endpoints, packed);
        }
        let mut invalid = json!({"subsets": [{"ports": []}, 5]});
        repack_subsets(&mut invalid);
        assert_eq!(invalid, json!({"subsets": [{"ports": []}, 5]}));
    }

    #[test]
    fn subsets_with_too_many_pairs_stay_unchanged() {
        let ports: Vec<Value> = (0..2_000).map(|i| json!({ "port": i })).collect();
        let addresses: Vec<Value> = (0..2_000).rev().map(|i| json!({"ip": format!("10.0.0.{i}")})).collect();
        let original = json!({"subsets": [{"addresses": addresses, "ports": ports}]});
        let mut endpoints = original.clone();
        repack_subsets(&mut endpoints);
        assert_eq!(endpoints, original);
    }
}
