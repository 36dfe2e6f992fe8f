//! Records in a Service's status which ports it has been given, so that the first claimant of a port keeps it.
//!
//! Neither the Service's age nor its addresses can tell this: a tenant can add a port to an old Service, and a Service
//! has no addresses while its nodes restart. Tenants cannot write the status.

use super::{assigned_addresses, service_ports};
use k8s_openapi::api::core::v1::Service;
use kybern_api::load_balancer::{PORTS_CONDITION, lists_port};
use std::collections::BTreeSet;

/// The type of the condition. Its reason is the [`Scope`].
pub(super) const CONDITION: &str = PORTS_CONDITION;

/// The addresses on which a Service has its ports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    /// The nodes' addresses, even if the Ingress proxy wants the same ports later.
    AllNodes,
    /// The addresses of the nodes on which the Ingress proxy does not use the ports.
    NodesWithoutIngress,
    /// Addresses from a pool.
    Pool,
}

impl Scope {
    pub(super) fn reason(self) -> &'static str {
        match self {
            Self::AllNodes => "AllNodes",
            Self::NodesWithoutIngress => "NodesWithoutIngress",
            Self::Pool => "AddressOfPool",
        }
    }
}

/// The ports that a Service has been given.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct PortClaim<'a> {
    reason: &'a str,
    ports: &'a str,
}

impl<'a> PortClaim<'a> {
    pub(super) fn of(service: &'a Service) -> Option<Self> {
        let condition = service.status.as_ref()?.conditions.as_ref()?.iter().find(|c| c.type_ == CONDITION)?;
        Some(Self { reason: &condition.reason, ports: &condition.message })
    }

    /// Returns true if the Service has a port in one of these scopes.
    pub(super) fn covers(&self, (port, protocol): (i32, &str), scopes: &[Scope]) -> bool {
        scopes.iter().any(|scope| scope.reason() == self.reason) && lists_port(self.ports, port, protocol)
    }
}

/// Returns true if a Service has been given a port in one of these scopes. Older releases write no condition, so a
/// Service with addresses and without a condition has all its ports.
pub(super) fn holds(service: &Service, port: (i32, &str), scopes: &[Scope]) -> bool {
    PortClaim::of(service).map_or_else(|| !assigned_addresses(service).is_empty(), |claim| claim.covers(port, scopes))
}

/// Returns the condition's message for the ports in a Service's spec.
pub(super) fn describe_ports(service: &Service) -> String {
    let mut ranges: Vec<(&str, i32, i32)> = Vec::new();
    for (protocol, port) in service_ports(service).map(|(port, protocol)| (protocol, port)).collect::<BTreeSet<_>>() {
        match ranges.last_mut() {
            Some((last_protocol, _, last)) if *last_protocol == protocol && *last + 1 == port => *last = port,
            _ => ranges.push((protocol, port, port)),
        }
    }
    let describe = |(protocol, first, last): (&str, i32, i32)| match first == last {
        true => format!("{first}/{protocol}"),
        false => format!("{first}-{last}/{protocol}"),
    };
    ranges.into_iter().map(describe).collect::<Vec<_>>().join(", ")
}
