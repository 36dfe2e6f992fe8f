//! The Gateways' part of the routing table: maps a local address to listeners, and a request to a route's target.
//!
//! Only the most specific listener for a host is used. Within it, routes with a more specific host name come first,
//! then the [more specific match](matching), then the older route.

mod build;
pub(crate) mod filters;
mod matching;
pub(crate) mod retry;
mod server_tls;
mod watches;

pub(crate) use build::{GatewayCaches, build};
pub(crate) use watches::GatewayWatches;

use crate::listeners::PortRole;
use crate::metrics::RouteLabels;
use crate::proxy::{ErrorResponse, MISDIRECTED};
use crate::request::ClientRequest;
use crate::target::{Sampler, Target};
use http::StatusCode;
use kybern_gateway::PortProtocol;
use kybern_gateway::hostname::lookup_keys;
use kybern_json::Value;
use matching::RequestMatcher;
use rustls::ServerConfig;
use smol_str::SmolStr;
use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

pub(crate) const NO_ROUTE: ErrorResponse = ErrorResponse::new(StatusCode::NOT_FOUND, "no route matches this request");

/// The ports of all Gateways on this node.
#[derive(Debug, Default)]
pub(crate) struct GatewayTable {
    pub(crate) tcp: HashMap<SocketAddr, Arc<GatewayPort>>,
    pub(crate) udp: HashMap<SocketAddr, Arc<GatewayPort>>,
    /// The sockets that receive the ports' traffic.
    pub(crate) sockets: HashSet<(SocketAddr, PortRole)>,
    /// The addresses that Gateways have from pools. Ingresses are not served on them.
    pub(crate) pool_addresses: HashSet<IpAddr>,
    routes: Vec<Arc<Route>>,
}

impl GatewayTable {
    pub(crate) fn route_labels(&self) -> impl Iterator<Item = &RouteLabels> {
        self.routes.iter().flat_map(|route| &route.rules).flat_map(Rule::targets).map(|target| &target.route)
    }
}

/// One port of a Gateway.
#[derive(Debug)]
pub(crate) struct GatewayPort {
    /// The reference to the Gateway in events.
    pub(crate) gateway: Value,
    pub(crate) protocol: PortProtocol,
    /// True if Ingresses are served on the same addresses and port.
    pub(crate) is_shared: bool,
    /// On a shared port, the keys of the host names that each namespace lets the Gateway serve.
    entrusted_hosts: HashMap<SmolStr, HashSet<SmolStr>>,
    /// By the key of their host name.
    listeners: HashMap<SmolStr, Listener>,
}

#[derive(Debug)]
pub(crate) struct Listener {
    /// The key of its host name.
    pub(crate) key: SmolStr,
    pub(crate) is_http: bool,
    /// Present if the listener terminates TLS.
    pub(crate) tls: Option<Arc<ServerConfig>>,
    /// By the key of their host name, oldest first.
    routes: HashMap<SmolStr, Vec<Arc<Route>>>,
}

#[derive(Debug)]
struct Route {
    rules: Box<[Rule]>,
}

#[derive(Debug)]
pub(crate) struct Rule {
    matchers: Box<[RequestMatcher]>,
    /// At least one target, each with the sum of the weights up to and including its own.
    targets: Box<[(u32, Arc<Target>)]>,
    sampler: Sampler,
}

impl Rule {
    pub(crate) fn targets(&self) -> impl Iterator<Item = &Arc<Target>> {
        self.targets.iter().map(|(_, target)| target)
    }

    /// Selects a target by weight.
    pub(crate) fn next_target(&self) -> &Arc<Target> {
        let point = match &*self.targets {
            [_, .., (total, _)] => self.sampler.next_below(*total),
            _ => 0,
        };
        &self.targets[self.targets.partition_point(|(sum, _)| *sum <= point)].1
    }
}

impl GatewayPort {
    /// Returns true if the namespace that owns a host lets this shared port serve it.
    pub(crate) fn may_serve(&self, host: &str, owner: &str) -> bool {
        self.entrusted_hosts.get(owner).is_some_and(|keys| lookup_keys(host).any(|key| keys.contains(key)))
    }

    pub(crate) fn listener(&self, host: &str) -> Option<&Listener> {
        lookup_keys(host).find_map(|key| self.listeners.get(key))
    }

    /// Returns the rule for connections and datagrams: that of the oldest route with the most specific host name.
    pub(crate) fn first_rule(&self, host: &str) -> Option<&Rule> {
        let listener = self.listener(host)?;
        lookup_keys(host).find_map(|key| listener.routes.get(key))?.first()?.rules.first()
    }

    /// Returns a request's target. `tls_listener` is the key of the listener that has made the TLS handshake.
    pub(crate) fn route(
        &self,
        request: &ClientRequest<'_>,
        decoded_path: &str,
        tls_listener: Option<&SmolStr>,
    ) -> Result<&Target, ErrorResponse> {
        let listener = self.listener(&request.host).ok_or(NO_ROUTE)?;
        if !listener.is_http || tls_listener != listener.tls.as_ref().map(|_| &listener.key) {
            return Err(MISDIRECTED);
        }
        let mut regex_cost = 0;
        for routes in lookup_keys(&request.host).filter_map(|key| listener.routes.get(key)) {
            let mut best: Option<(&RequestMatcher, &Rule)> = None;
            for rule in routes.iter().flat_map(|route| &route.rules) {
                for matcher in &rule.matchers {
                    if best.is_none_or(|(best, _)| matcher.rank > best.rank)
                        && matcher.matches(request, decoded_path, &mut regex_cost)?
                    {
                        best = Some((matcher, rule));
                    }
                }
            }
            if let Some((_, rule)) = best {
                return Ok(rule.next_target());
            }
        }
        Err(NO_ROUTE)
    }
}
