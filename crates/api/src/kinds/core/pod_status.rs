//! Normalisation and validation of updates to a pod's status.

use crate::kind::Causes;
use crate::meta::names;
use crate::tree;
use crate::validate::{Field, validate_ip};
use kybern_json::{Value, json};
use std::collections::HashSet;
use std::net::IpAddr;

/// Keeps the stored QoS class if the update omits it, and makes `podIP` and `podIPs` agree. If they contradict each
/// other, `podIP` takes precedence, because older clients set only that field.
pub(super) fn prepare(pod: &mut Value, old_pod: &Value) {
    let old_class = tree::text(old_pod, "status.qosClass");
    if tree::text(pod, "status.qosClass").is_empty() && !old_class.is_empty() {
        set_status_field(pod, "qosClass", old_class.into());
    }
    let primary_ip = tree::text(pod, "status.podIP");
    let first_ip = tree::list(pod, "status.podIPs").first().map_or("", |entry| tree::text(entry, "ip"));
    if primary_ip == first_ip {
        return;
    }
    let (key, value) =
        if primary_ip.is_empty() { ("podIP", Value::from(first_ip)) } else { ("podIPs", json!([{"ip": primary_ip}])) };
    set_status_field(pod, key, value);
}

fn set_status_field(pod: &mut Value, key: &str, value: Value) {
    if let Some(status) = tree::object_or_insert(pod, "status") {
        status[key] = value;
    }
}

/// Validates the fields that an update changes, so that an invalid stored value does not block the node's reports.
pub(super) fn validate(status: &Field<'_, '_>, old_status: &Field<'_, '_>, out: &mut Causes) {
    let changed_field = |name: &'static str| {
        Some(status.field(name)).filter(|field| field.is_present() && field.value != old_status.field(name).value)
    };
    if let Some(node_name) = changed_field("nominatedNodeName") {
        node_name.validate_if_set(names::subdomain, out);
    }
    if let Some(generation) = changed_field("observedGeneration")
        && generation.int().is_some_and(|number| number < 0)
    {
        generation.invalid("must be a non-negative integer", out);
    }
    for addresses in ["podIPs", "hostIPs"].into_iter().filter_map(changed_field) {
        for entry in addresses.items() {
            // Kubernetes reports the error on the entry, not on its `ip` field.
            validate_ip(&entry.with_value(entry.field("ip").value), out);
        }
        validate_ip_families(&addresses, out);
    }
    if let Some(conditions) = changed_field("conditions") {
        validate_new_condition_types(&conditions, &old_status.field("conditions"), out);
    }
    if changed_field("hostIPs").is_some() || status.field("hostIP").value != old_status.field("hostIP").value {
        let host_ips = status.field("hostIPs");
        for entry in host_ips.items().take(1) {
            let address = entry.field("ip");
            if address.text() != status.field("hostIP").text() {
                address.or_empty().invalid("must be equal to `hostIP`", out);
            }
        }
    }
}

/// Checks that a list with several addresses consists of one IPv4 and one IPv6 address.
fn validate_ip_families(addresses: &Field<'_, '_>, out: &mut Causes) {
    if addresses.len() < 2 {
        return;
    }
    let ips: Vec<&str> = addresses.items().map(|entry| tree::text(entry.value, "ip")).collect();
    let is_ipv4 = |ip: &str| ip.parse::<IpAddr>().ok().map(|ip| ip.to_canonical().is_ipv4());
    let is_dual_stack = ips.len() == 2 && is_ipv4(ips[0]).zip(is_ipv4(ips[1])).is_some_and(|(a, b)| a != b);
    if !is_dual_stack {
        // Kubernetes shows its internal type, in which the field's name is capitalised.
        let value: Value = ips.iter().map(|ip| json!({"IP": *ip})).collect();
        addresses.invalid_value(&value, "may specify no more than one IP for each IP family", out);
    }
}

fn validate_new_condition_types(conditions: &Field<'_, '_>, old_conditions: &Field<'_, '_>, out: &mut Causes) {
    let old_types: HashSet<&str> = old_conditions.items().map(|old| tree::text(old.value, "type")).collect();
    for condition in conditions.items() {
        let condition_type = condition.field("type");
        if !old_types.contains(condition_type.text()) {
            // Kubernetes capitalises the field's name in this error.
            let problems = names::qualified_name(condition_type.text());
            condition.field("Type").with_value(condition_type.value).invalid_each(problems, out);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn omitted_qos_class_and_addresses_are_filled_in() {
        let old_pod = json!({"status": {"qosClass": "Burstable"}});
        let expected = json!({"qosClass": "Burstable", "podIP": "10.42.0.5", "podIPs": [{"ip": "10.42.0.5"}]});
        for status in [
            json!({"podIP": "10.42.0.5"}),
            json!({"podIPs": [{"ip": "10.42.0.5"}]}),
            json!({"podIP": "10.42.0.5", "podIPs": [{"ip": "10.42.0.6"}]}),
        ] {
            let mut pod = json!({ "status": status });
            prepare(&mut pod, &old_pod);
            assert_eq!(pod["status"], expected);
        }
    }
}
