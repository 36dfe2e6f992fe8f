//! Builds the Gateways' part of the routing table from their [`Model`].

use super::filters::{Filter, Mirror};
use super::matching::RequestMatcher;
use super::retry::RetryPolicy;
use super::{GatewayPort, GatewayTable, GatewayWatches, Listener, Route, Rule, server_tls};
use crate::access::Guard;
use crate::backend_tls::{BackendNames, BackendTls, SYSTEM_ROOTS};
use crate::listeners::{Config, PortRole};
use crate::metrics::RouteLabels;
use crate::path::normalize;
use crate::proxy::ErrorResponse;
use crate::resolver::{Resolver, WeakCache, identity_of};
use crate::target::{Sampler, Target};
use http::StatusCode;
use kybern_api::ingress::gateway::GROUP;
use kybern_api::ingress::{PathRegex, Port, Protocol, Settings};
use kybern_api::object::Object;
use kybern_client::store::{NamespacedName, Store};
use kybern_gateway::objects::{Header, Parsed};
use kybern_gateway::service::{self, ServiceInfo};
use kybern_gateway::{self as model, Cluster, Gateway, Model, Policy, PortProtocol, ca_bundle, hostname, spec};
use kybern_json::json;
use rustls::{RootCertStore, ServerConfig};
use smol_str::SmolStr;
use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;

/// Maximum number of mirrored requests that one namespace has in progress.
const MAX_MIRRORED_REQUESTS: usize = 64;
/// Maximum number of request bodies that one namespace keeps for retries.
const MAX_RETRY_BODIES: usize = 64;
const INVALID_BACKEND: ErrorResponse =
    ErrorResponse::new(StatusCode::INTERNAL_SERVER_ERROR, "the route has no valid backend; see its status");
const INVALID_RULE: ErrorResponse =
    ErrorResponse::new(StatusCode::INTERNAL_SERVER_ERROR, "the route cannot be applied; see its status");
const INVALID_TLS: ErrorResponse =
    ErrorResponse::new(StatusCode::INTERNAL_SERVER_ERROR, "the TLS settings for the backend are not valid");

/// The arguments of [`server_tls::config`], by identity.
type ServerTlsKey = (Vec<usize>, Option<(usize, bool)>, bool);

#[derive(Default)]
pub(crate) struct GatewayCaches {
    /// The Services that the table depends on, including missing ones. A change must remove the entry.
    pub(crate) services: HashMap<NamespacedName, Option<Arc<ServiceInfo>>>,
    regexes: WeakCache<String, PathRegex>,
    server_tls: WeakCache<ServerTlsKey, ServerConfig>,
    /// By whether the route is for gRPC, and by timeout.
    settings: WeakCache<(bool, Option<Duration>), Settings>,
    retry_permits: WeakCache<SmolStr, Semaphore>,
    mirror_permits: WeakCache<SmolStr, Semaphore>,
}

/// Builds the table for a node with these addresses.
pub(crate) fn build(
    watches: &GatewayWatches,
    resolver: &mut Resolver,
    config: Config,
    node_ips: &[IpAddr],
) -> GatewayTable {
    let previous_services = std::mem::take(&mut resolver.gateway.services);
    let mut builder =
        Builder { resolver, namespaces: watches.namespaces.store(), previous_services, routes: HashMap::new() };
    let stores = watches.stores();
    let model = Model::new(&Vec::from_iter(stores.iter().flat_map(Store::iter)), &mut builder);
    let mut table = GatewayTable::default();
    for gateway in &model.gateways {
        let Ok(addresses) = gateway.addresses(&mut builder) else { continue };
        // Traffic for a node's external address may arrive at its internal one.
        let is_on_node = !addresses.is_requested || node_ips.iter().any(|ip| addresses.ips.contains(ip));
        let ips = if addresses.is_from_pool {
            &addresses.ips
        } else if is_on_node {
            node_ips
        } else {
            continue;
        };
        for (number, protocol) in gateway.ports() {
            let ingress_sockets = [(config.http, PortRole::Http), (config.https, PortRole::Https)];
            let ingress_socket =
                ingress_sockets.into_iter().find(|(own, _)| own.port() == number && protocol != PortProtocol::Udp);
            let is_shared = ingress_socket.is_some() && !addresses.is_from_pool;
            if is_shared && ingress_socket.is_some_and(|(_, role)| role.protocol() != Some(protocol)) {
                continue;
            }
            let port = Arc::new(builder.port(&model, gateway, (number, protocol), is_shared));
            let (ports, role) = match protocol {
                PortProtocol::Udp => (&mut table.udp, PortRole::GatewayUdp),
                _ => (&mut table.tcp, PortRole::GatewayTcp),
            };
            for address in ips.iter().map(|ip| SocketAddr::new(*ip, number)) {
                ports.entry(address).or_insert_with(|| port.clone());
                let covers = |own: SocketAddr| {
                    own == address || (own.ip().is_unspecified() && (own.is_ipv6() || address.is_ipv4()))
                };
                table.sockets.insert(ingress_socket.filter(|(own, _)| covers(*own)).unwrap_or((address, role)));
            }
        }
    }
    table.routes = builder.routes.into_values().collect();
    table
}

struct Builder<'r> {
    resolver: &'r mut Resolver,
    namespaces: Store,
    previous_services: HashMap<NamespacedName, Option<Arc<ServiceInfo>>>,
    /// By the route's index and its parent. The listeners of one parent share a route.
    routes: HashMap<(usize, *const Header), Arc<Route>>,
}

/// A route on one Gateway.
#[derive(Clone, Copy)]
struct RouteContext<'a> {
    model: &'a Model<'a>,
    gateway: &'a Gateway<'a>,
    route: &'a model::Route<'a>,
}

impl Cluster for Builder<'_> {
    fn namespace(&self, name: &str) -> Option<Object> {
        self.namespaces.get(&NamespacedName::new("", name)).map(|item| item.object.clone())
    }
    fn service(&mut self, name: &NamespacedName) -> Option<Arc<ServiceInfo>> {
        let Resolver { services, gateway, .. } = &mut *self.resolver;
        let read = || services.get(name).map(|item| Arc::new(ServiceInfo::from_object(&item.object)));
        gateway
            .services
            .entry(name.clone())
            .or_insert_with(|| self.previous_services.remove(name).unwrap_or_else(read))
            .clone()
    }
    fn config_map(&mut self, name: &NamespacedName) -> Option<Object> {
        self.resolver.config_maps.get(name)
    }
    fn has_certificate(&mut self, secret: &NamespacedName) -> bool {
        self.resolver.secrets.certificate(secret).is_some()
    }
    fn port_conflict(&mut self, gateway: &Parsed<spec::Gateway>, port: u16, protocol: PortProtocol) -> Option<String> {
        let has_port =
            self.service(&service::name(&gateway.header.name)).is_some_and(|own| own.has_listener_port(port, protocol));
        (!has_port).then(|| "the Gateway's Service does not have the port".into())
    }
    fn external_name_problem(&self, name: &str) -> Option<String> {
        self.resolver.policy.check_external_name(name).err()
    }
    fn regex(&mut self, pattern: &str) -> Result<Arc<PathRegex>, String> {
        self.resolver.gateway.regexes.get_or_try_create(pattern.into(), || PathRegex::compile(pattern))
    }
}

impl Builder<'_> {
    fn port(
        &mut self,
        model: &Model<'_>,
        gateway: &Gateway<'_>,
        (number, protocol): (u16, PortProtocol),
        is_shared: bool,
    ) -> GatewayPort {
        let on_port = gateway.accepted_listeners().filter(|own| (own.spec.port, own.protocol) == (number, protocol));
        let listeners =
            on_port.filter_map(|own| self.listener(model, gateway, own)).map(|own| (own.key.clone(), own)).collect();
        let Header { name: NamespacedName { namespace, name }, uid, .. } = &gateway.object.header;
        let gateway = json!({
            "apiVersion": format!("{GROUP}/v1"), "kind": "Gateway", "namespace": namespace, "name": name, "uid": uid,
        });
        let entrusted_hosts = if is_shared { hosts_entrusted_to(namespace, model) } else { HashMap::new() };
        GatewayPort { gateway, protocol, is_shared, entrusted_hosts, listeners }
    }

    fn listener(
        &mut self,
        model: &Model<'_>,
        gateway: &Gateway<'_>,
        listener: &model::Listener<'_>,
    ) -> Option<Listener> {
        let is_http = listener.spec.protocol.starts_with("HTTP");
        let tls = match &listener.certificates {
            Some(secrets) => Some(self.server_tls(secrets, listener, is_http)?),
            None => None,
        };
        let set = Some(listener.owner).filter(|owner| owner.kind.name == "ListenerSet");
        let guards =
            Vec::from_iter([&gateway.object.header].into_iter().chain(set).filter_map(|owner| self.guard(owner)));
        let mut routes = HashMap::<SmolStr, Vec<Arc<Route>>>::with_capacity(listener.routes.len());
        for (index, hosts) in &listener.routes {
            let key = (*index, std::ptr::from_ref(listener.owner));
            let route = self.routes.get(&key).cloned().unwrap_or_else(|| {
                Arc::new(self.route(RouteContext { model, gateway, route: &model.routes[*index] }, guards.clone()))
            });
            hosts.iter().for_each(|host| routes.entry(hostname::key(host).into()).or_default().push(route.clone()));
            self.routes.insert(key, route);
        }
        Some(Listener { key: hostname::key(&listener.spec.hostname).into(), is_http, tls, routes })
    }

    fn guard(&mut self, owner: &Header) -> Option<Arc<Guard>> {
        self.resolver.guard(owner.kind.name, &owner.name, owner.access.as_ref()?)
    }

    fn roots(&mut self, config_maps: &[Object]) -> Arc<RootCertStore> {
        let versions = config_maps.iter().map(|object| (NamespacedName::of(object), object.revision)).collect();
        self.resolver.roots(versions, || config_maps.iter().map(ca_bundle).collect::<String>().into_bytes())
    }

    fn server_tls(
        &mut self,
        secrets: &[NamespacedName],
        listener: &model::Listener<'_>,
        is_http: bool,
    ) -> Option<Arc<ServerConfig>> {
        let certificates = Vec::from_iter(secrets.iter().filter_map(|name| self.resolver.secrets.certificate(name)));
        let clients = listener.client_validation.as_ref().map(|rule| (self.roots(&rule.authorities), rule.is_optional));
        let key = (
            certificates.iter().map(identity_of).collect(),
            clients.as_ref().map(|(roots, is_optional)| (identity_of(roots), *is_optional)),
            is_http,
        );
        let Resolver { gateway, secrets, .. } = &mut *self.resolver;
        let config = gateway
            .server_tls
            .get_or_try_create(key, || server_tls::config(certificates, clients, is_http, &secrets.provider));
        config.inspect_err(|e| tracing::warn!(listener = ?listener.spec.name, "cannot configure TLS: {e}")).ok()
    }

    fn route(&mut self, context: RouteContext<'_>, mut guards: Vec<Arc<Guard>>) -> Route {
        let Parsed { header, spec } = context.route.object;
        guards.extend(self.guard(header));
        Route { rules: spec.rules.iter().map(|rule| self.rule(context, rule, &guards)).collect() }
    }

    fn rule(&mut self, context: RouteContext<'_>, rule: &spec::Rule, guards: &[Arc<Guard>]) -> Rule {
        let Parsed { header, spec } = context.route.object;
        let filters = self.filters(context, rule, &rule.filters);
        let complete = |target: Target, service: &str, own_filters: Vec<Filter>| {
            let route = RouteLabels {
                ingress: [header.kind.name, &header.name.namespace, &header.name.name].join("/").into(),
                host: spec.hostnames.first().map_or("", SmolStr::as_str).into(),
                path: first_path(rule).into(),
                service: service.into(),
            };
            let filters = filters.iter().cloned().chain(own_filters).collect();
            Arc::new(Target {
                route,
                namespace: header.name.namespace.clone(),
                guards: guards.to_vec(),
                filters,
                ..target
            })
        };
        let (mut targets, mut sum) = (Vec::with_capacity(rule.backend_refs.len()), 0_u32);
        for backend in rule.backend_refs.iter().filter(|backend| backend.weight != Some(0)) {
            sum = sum.saturating_add(backend.weight.unwrap_or(1));
            let target = self.target(context, rule, Some(&backend.target));
            targets.push((sum, complete(target, &backend.target.name, self.filters(context, rule, &backend.filters))));
        }
        if targets.is_empty() {
            targets.push((1, complete(self.target(context, rule, None), "", Vec::new())));
        }
        let matchers = rule.matches.iter().map(|spec| RequestMatcher::new(spec, context.route)).collect();
        Rule { matchers, targets: targets.into(), sampler: Sampler::default() }
    }

    fn target(&mut self, context: RouteContext<'_>, rule: &spec::Rule, reference: Option<&spec::Reference>) -> Target {
        let header = &context.route.object.header;
        let (is_grpc, timeout) = (header.kind.name == "GRPCRoute", rule.timeouts.shortest());
        let settings = self.resolver.gateway.settings.get_or_create((is_grpc, timeout), || {
            let defaults = Settings::default();
            // A gRPC stream may send its headers late, and has its own deadline.
            let timeout = if is_grpc || timeout.is_some() { Duration::MAX } else { defaults.timeout };
            Settings { ssl_redirect: false, protocol: is_grpc.then_some(Protocol::H2c), timeout, ..defaults }
        });
        let Some(backend) = reference.and_then(|reference| context.model.backend(header, reference, self).ok()) else {
            return Target { failure: Some(INVALID_BACKEND), ..Target::new(Arc::default(), settings) };
        };
        let endpoints = self.resolver.backend(&backend.service, (Port::Number(backend.port), backend.transport));
        let tls = backend.policy.and_then(|policy| self.backend_tls(policy, context.gateway));
        let failure = (backend.policy.is_some() && tls.is_none()).then_some(INVALID_TLS);
        let retry = rule.retry.as_ref().map(|retry| {
            let namespace = header.name.namespace.clone();
            let permits =
                self.resolver.gateway.retry_permits.get_or_create(namespace, || Semaphore::new(MAX_RETRY_BODIES));
            Box::new(RetryPolicy::new(retry, &rule.timeouts, permits))
        });
        Target {
            tls,
            retry,
            failure,
            total_timeout: timeout.filter(|timeout| !timeout.is_zero()),
            ..Target::new(endpoints, settings)
        }
    }

    fn backend_tls(&mut self, policy: &Policy<'_>, gateway: &Gateway<'_>) -> Option<Arc<BackendTls>> {
        let secret = gateway.client_certificate.as_ref().ok().filter(|_| policy.invalid.is_none())?;
        let identity = secret.as_ref().and_then(|name| self.resolver.secrets.certificate(name));
        let roots = if policy.authorities.is_empty() { SYSTEM_ROOTS.clone() } else { self.roots(&policy.authorities) };
        let validation = &policy.object.spec.validation;
        let alternatives = validation
            .subject_alt_names
            .iter()
            .flat_map(|name| name.hostname.iter().chain(&name.uri))
            .cloned()
            .collect();
        Some(self.resolver.backend_tls(
            BackendNames { server: validation.hostname.clone(), sends_sni: true, alternatives },
            Some(roots),
            identity,
        ))
    }

    fn filters(&mut self, context: RouteContext<'_>, rule: &spec::Rule, specs: &[spec::Filter]) -> Vec<Filter> {
        if context.route.invalid.is_some() || !specs.iter().all(spec::Filter::is_supported) {
            return vec![Filter::Unsupported(INVALID_RULE)];
        }
        let prefix = || normalize(first_path(rule)).trim_end_matches('/').len();
        let mut filters = Vec::new();
        for spec in specs {
            filters.extend(spec.request_header_modifier.clone().map(Filter::RequestHeaders));
            filters.extend(spec.response_header_modifier.clone().map(Filter::ResponseHeaders));
            filters.extend(spec.request_redirect.clone().map(|change| Filter::Redirect(change, prefix())));
            filters.extend(spec.url_rewrite.clone().map(|change| Filter::Rewrite(change, prefix())));
            filters.extend(spec.cors.clone().map(Filter::Cors));
            filters.extend(
                spec.request_mirror.as_ref().map(|mirror| Filter::Mirror(Arc::new(self.mirror(context, rule, mirror)))),
            );
        }
        filters
    }

    fn mirror(&mut self, context: RouteContext<'_>, rule: &spec::Rule, spec: &spec::Mirror) -> Mirror {
        let fraction = spec.fraction.as_ref().map(|fraction| (fraction.numerator, fraction.denominator.unwrap_or(100)));
        let namespace = context.route.object.header.name.namespace.clone();
        Mirror {
            target: self.target(context, rule, Some(&spec.backend_ref)),
            share: fraction.unwrap_or((spec.percent.unwrap_or(100), 100)),
            sampler: Sampler::default(),
            permits: self
                .resolver
                .gateway
                .mirror_permits
                .get_or_create(namespace, || Semaphore::new(MAX_MIRRORED_REQUESTS)),
        }
    }
}

/// Returns, for each namespace, the keys of the hosts that its routes have on the Gateways in `namespace`. All their
/// listeners count, so that one route on port 80 can redirect the hosts that tenants have on port 443.
fn hosts_entrusted_to(namespace: &SmolStr, model: &Model<'_>) -> HashMap<SmolStr, HashSet<SmolStr>> {
    let mut keys = HashMap::<SmolStr, HashSet<SmolStr>>::new();
    // The empty key matches all hosts.
    keys.entry(namespace.clone()).or_default().insert(SmolStr::default());
    let gateways = model.gateways.iter().filter(|gateway| gateway.object.header.name.namespace == *namespace);
    for (index, hosts) in gateways.flat_map(|gateway| &gateway.listeners).flat_map(|listener| &listener.routes) {
        let owner = model.routes[*index].object.header.name.namespace.clone();
        keys.entry(owner).or_default().extend(hosts.iter().map(|host| SmolStr::new(hostname::key(host))));
    }
    keys
}

fn first_path(rule: &spec::Rule) -> &str {
    rule.matches.first().map_or("", |first| &first.path.value)
}
