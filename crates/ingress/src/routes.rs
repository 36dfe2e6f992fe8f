//! The routing table: maps a host and path to a target, following Kubernetes' precedence rules.
//!
//! An exact host takes precedence over a wildcard (which matches one DNS label), and a wildcard over rules without a
//! host. Within a host the longest path wins; among equally long paths, Exact takes precedence over Prefix. A request
//! that matches no path goes to the default backend of the Ingress that defines the host's rules or, if it has none, to
//! the cluster's default backend. At each step, a host that a namespace owns matches only that namespace's rules.

use crate::access::NOT_APPLICABLE;
use crate::canary::CanaryTarget;
use crate::certificate_sources::CertificateSources;
use crate::gateway::{GatewayPort, GatewayTable};
use crate::headers::ClientInfo;
use crate::metrics;
use crate::path::normalize;
use crate::target::{Sampler, Target};
use kybern_api::ingress::acme::Challenge;
use kybern_api::ingress::{
    Backend as ServiceRef, HostOwners, Ingress, Path, PathRegex, PathType, ProxyPolicy, RegexQuota, RuleOwnership,
    literal_start, wildcard_for,
};
use kybern_client::store::NamespacedName;
use smol_str::SmolStr;
use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

/// Maximum total [cost](PathRegex::cost) of the regular expressions for one request. It allows a path of 8 KiB on a
/// host with a hundred usual expressions.
pub(crate) const MAX_REGEX_COST: usize = 20_000_000;

/// One path rule for a host.
#[derive(Debug)]
struct Route {
    namespace: SmolStr,
    matcher: PathMatcher,
    /// Routes are tried in this order.
    precedence: (Reverse<usize>, PathType),
    target: Option<Arc<Target>>,
}

/// A test for a decoded request path. Routes use it for headers and query parameters too.
#[derive(Debug)]
pub(crate) enum PathMatcher {
    Exact(String),
    /// Matches whole segments. The path has no trailing slash.
    Prefix(String),
    Regex(Arc<PathRegex>),
    /// Matches all paths that begin with this text, regardless of case.
    Start(String),
}

/// The result of a lookup.
#[derive(Debug, Clone, Copy)]
pub enum RouteMatch<'a> {
    /// The request matches this target, with the path's regular expression if it has one.
    Target(&'a Target, Option<&'a PathRegex>),
    /// The request matches a path whose backend is not a Service.
    NoService,
    /// The path is too long to be compared with the host's regular expressions.
    PathTooLong,
    /// The request matches no route.
    NotFound,
}

#[derive(Debug, Default)]
struct HostRoutes {
    /// The target for TLS connections that are not decrypted.
    passthrough: Option<Arc<Target>>,
    /// True if the host's counterpart with or without `www.` is redirected to it.
    redirects_www: bool,
    routes: Vec<Route>,
    default_target: Option<Arc<Target>>,
}

impl HostRoutes {
    /// An undecrypted connection reaches all paths of its Service, so it must pass the access rules of all of them.
    fn guard_passthrough(&mut self) {
        let Some(own) = self.passthrough.take() else { return };
        let targets = self.routes.iter().filter_map(|route| route.target.as_ref());
        let guards =
            targets.filter(|target| target.route.service == own.route.service).flat_map(|target| &target.guards);
        let mut seen = HashSet::new();
        self.passthrough = Some(Arc::new(Target {
            guards: guards.filter(|guard| seen.insert(Arc::as_ptr(&guard.settings))).cloned().collect(),
            failure: own.failure.clone(),
            ..Target::new(own.backend.clone(), own.settings.clone())
        }));
    }
}

/// Regular expressions by their text. Invalid ones are None.
type Regexes = HashMap<SmolStr, Option<Arc<PathRegex>>>;

/// All routes.
#[derive(Debug, Default)]
pub struct Table {
    owners: HostOwners,
    /// The rules by host name. Wildcard names include their `*.`.
    hosts: HashMap<SmolStr, HostRoutes>,
    /// Rules without a host.
    catch_all: HostRoutes,
    default_target: Option<Arc<Target>>,
    regexes: Regexes,
    pub(crate) gateways: Arc<GatewayTable>,
    pub(crate) policy: Arc<ProxyPolicy>,
    pub(crate) challenges: Vec<Challenge>,
    /// Each owned host with the Secrets that may contain its certificate, in order of preference.
    pub tls_secrets: Vec<(SmolStr, Vec<NamespacedName>)>,
}

impl Table {
    /// Builds the table from `ingresses`, which must be sorted by [`kybern_api::ingress::compare_age`]. Regular
    /// expressions that the `previous` table has are not compiled again. `target_for` returns the target for a
    /// Service port, with the settings and access rules of an Ingress.
    pub fn new(
        ingresses: &[&Ingress],
        owners: HostOwners,
        previous: &Self,
        mut target_for: impl FnMut(&Ingress, &ServiceRef) -> Target,
    ) -> Self {
        let mut table = Self::default();
        let (mut ownership, mut certificates) = (RuleOwnership::new(&owners), CertificateSources::default());
        let mut quota = RegexQuota::default();
        let (mut canaries, mut main_paths) = (Vec::new(), HashMap::new());
        for &ingress in ingresses {
            let accepted = ownership.assign(ingress);
            let patterns = ingress.regex_paths().chain(ingress.settings.canary.header_pattern.as_deref());
            for pattern in patterns.filter(|pattern| quota.admit(&ingress.namespace, pattern)) {
                let compile = || {
                    previous
                        .regexes
                        .get(pattern)
                        .cloned()
                        .unwrap_or_else(|| PathRegex::compile(pattern).ok().map(Arc::new))
                };
                table.regexes.entry(pattern.into()).or_insert_with(compile);
            }
            if ingress.settings.canary.enabled {
                canaries.push((ingress, accepted.rules));
                continue;
            }
            let key: Arc<str> = ingress.key().into();
            let mut target = |host: &Arc<str>, path: &str, service_ref: &ServiceRef| {
                labelled(
                    target_for(ingress, service_ref),
                    ingress,
                    service_ref,
                    [key.clone(), host.clone(), path.into()],
                )
            };
            let default_target =
                ingress.default_backend.as_ref().map(|service_ref| Arc::new(target(&"".into(), "", service_ref)));
            for (name, paths) in accepted.rules {
                let host =
                    if name.is_empty() { &mut table.catch_all } else { table.hosts.entry(name.clone()).or_default() };
                host.default_target = host.default_target.take().or_else(|| default_target.clone());
                host.redirects_www |= ingress.settings.redirects.from_to_www;
                let host_label: Arc<str> = name.as_str().into();
                for path in paths {
                    let is_admitted = ingress.is_regex(path) && quota.admit(&ingress.namespace, &path.path);
                    let regex = table.regexes.get(path.path.as_str()).filter(|_| is_admitted).cloned().flatten();
                    let start =
                        literal_start(&path.path).filter(|_| regex.is_none() && ingress.settings.restricts_clients());
                    let precedence = (Reverse(normalize(&path.path).trim_end_matches('/').len()), path.path_type);
                    let route =
                        |matcher, target| Route { namespace: ingress.namespace.clone(), matcher, precedence, target };
                    let mut new_target =
                        || path.backend.as_ref().map(|service| target(&host_label, &path.path, service));
                    if let Some(matcher) = PathMatcher::new(ingress, path, regex) {
                        let target = new_target().map(Arc::new);
                        if ingress.settings.ssl_passthrough && host.passthrough.is_none() {
                            host.passthrough.clone_from(&target);
                        }
                        main_paths.insert((&ingress.namespace, name, &path.path), (ingress, target.clone()));
                        host.routes.push(route(matcher, target));
                    }
                    // The path may be meant as a regular expression, so its requests must not pass to a shorter path.
                    // They cannot be forwarded either, because some may belong to a path with stricter rules.
                    if let Some(start) = start {
                        let target = new_target().map(|own| Arc::new(Target { failure: Some(NOT_APPLICABLE), ..own }));
                        host.routes.push(route(PathMatcher::Start(normalize(start).into_owned()), target));
                    }
                }
            }
            if accepted.is_default {
                table.default_target = default_target;
            }
            certificates.add(ingress, &accepted.certificates, &owners);
        }
        for (canary, rules) in canaries {
            for (host, path) in rules.iter().flat_map(|(host, paths)| paths.iter().map(|path| (*host, *path))) {
                if let (Some((main, Some(target))), Some(service)) =
                    (main_paths.get(&(&canary.namespace, host, &path.path)), &path.backend)
                {
                    let labels = [canary.key().into(), target.route.host.clone(), target.route.path.clone()];
                    let mut alternative = labelled(target_for(main, service), canary, service, labels);
                    // Canaries often repeat the access rules of their Ingress, which are checked only once.
                    if canary.settings.denies_all || canary.settings.access != main.settings.access {
                        alternative.guards.extend(target_for(canary, service).guards);
                    }
                    table.add_canary(target, canary, alternative);
                }
            }
        }
        for host in table.hosts.values_mut().chain([&mut table.catch_all]) {
            host.routes.sort_by_key(|route| route.precedence);
            host.guard_passthrough();
        }
        table.tls_secrets = certificates.by_host(&owners);
        table.owners = owners;
        table
    }

    /// Gives a target its canary, unless it has an older one.
    fn add_canary(&self, main: &Target, canary: &Ingress, target: Target) {
        let settings = canary.settings.clone();
        let header_pattern = settings.canary.header_pattern.as_deref().and_then(|text| self.regexes.get(text)?.clone());
        _ = main.canary.set(Box::new(CanaryTarget { target, settings, header_pattern, sampler: Sampler::default() }));
    }

    /// Returns the Gateway's port that serves a host on a connection. On a port that Ingresses share, the host's owner
    /// decides, and a host without an owner goes to the Gateway if that has a route for it.
    pub(crate) fn gateway_port(&self, peer: &ClientInfo, host: &str) -> Option<&GatewayPort> {
        let port = self.gateways.tcp.get(&peer.local?)?;
        let is_for_gateway = !port.is_shared
            || match self.owners.owner_of(host) {
                Some(owner) => !owner.is_ingress() && port.may_serve(host, &owner.namespace),
                None => self.is_empty() || port.first_rule(host).is_some(),
            };
        is_for_gateway.then_some(port)
    }

    /// Returns the rules that name a host, or a wildcard of its owner.
    fn routes_of(&self, host: &str) -> Option<&HostRoutes> {
        self.hosts.get(host).or_else(|| {
            let (wildcard, routes) = self.hosts.get_key_value(&*wildcard_for(host)?)?;
            (self.namespace_of(wildcard) == self.namespace_of(host)).then_some(routes)
        })
    }

    /// Returns the target of a host whose TLS connections are not decrypted.
    pub(crate) fn passthrough(&self, host: &str) -> Option<&Arc<Target>> {
        self.routes_of(host)?.passthrough.as_ref()
    }

    /// Returns the host with or without `www.` to which a host without rules of its own is redirected.
    pub(crate) fn www_redirect(&self, host: &str) -> Option<String> {
        if self.hosts.contains_key(host) {
            return None;
        }
        let other = host.strip_prefix("www.").map_or_else(|| format!("www.{host}"), str::to_owned);
        let is_allowed = || self.namespace_of(host).is_none_or(|owner| Some(owner) == self.namespace_of(&other));
        (self.hosts.get(other.as_str())?.redirects_www && is_allowed()).then_some(other)
    }

    /// Returns the namespace that owns a host, which must be in lower case.
    pub(crate) fn namespace_of(&self, host: &str) -> Option<&SmolStr> {
        self.owners.namespace_of(host)
    }

    /// Looks up the route for a request. `host` must be in lower case and without a port, and `path` must be decoded.
    pub fn find(&self, host: &str, path: &str) -> RouteMatch<'_> {
        let owner = self.namespace_of(host);
        let is_allowed = |namespace: &SmolStr| owner.is_none_or(|owner| owner == namespace);
        let host = self.routes_of(host).unwrap_or(&self.catch_all);
        let mut regex_cost = 0;
        for route in host.routes.iter().filter(|route| is_allowed(&route.namespace)) {
            let regex = if let PathMatcher::Regex(regex) = &route.matcher { Some(&**regex) } else { None };
            regex_cost += regex.map_or(0, |regex| regex.cost(path));
            if regex_cost > MAX_REGEX_COST {
                return RouteMatch::PathTooLong;
            }
            if route.matcher.matches(path) {
                return route.target.as_ref().map_or(RouteMatch::NoService, |target| RouteMatch::Target(target, regex));
            }
        }
        let default = host.default_target.iter().chain(&self.default_target).find(|t| is_allowed(&t.namespace));
        default.map_or(RouteMatch::NotFound, |target| RouteMatch::Target(target, None))
    }

    /// Returns the metric labels of all routes.
    pub(crate) fn route_labels(&self) -> impl Iterator<Item = &metrics::RouteLabels> {
        let hosts = self.hosts.values().chain([&self.catch_all]);
        let targets = hosts.flat_map(|h| h.routes.iter().filter_map(|r| r.target.as_ref()).chain(&h.default_target));
        targets
            .chain(&self.default_target)
            .flat_map(|t| t.canary.get().map(|c| &c.target.route).into_iter().chain([&t.route]))
            .chain(self.gateways.route_labels())
    }

    /// Returns true if no Ingress has a route.
    pub fn is_empty(&self) -> bool {
        let has_default = self.default_target.is_some() || self.catch_all.default_target.is_some();
        self.hosts.is_empty() && self.catch_all.routes.is_empty() && !has_default
    }
}

fn labelled(target: Target, owner: &Ingress, service: &ServiceRef, [ingress, host, path]: [Arc<str>; 3]) -> Target {
    let route = metrics::RouteLabels { ingress, host, path, service: service.service.as_str().into() };
    Target { route, namespace: owner.namespace.clone(), service: Some(service.clone()), ..target }
}

impl PathMatcher {
    /// Returns the matcher for a path, whose compiled expression is `regex`. Returns None for a regular expression that
    /// is invalid or over the quota, so that the path is ignored. The Ingress controller reports it.
    fn new(ingress: &Ingress, path: &Path, regex: Option<Arc<PathRegex>>) -> Option<Self> {
        if let Some(regex) = regex {
            return Some(Self::Regex(regex));
        }
        match path.path_type {
            _ if ingress.is_regex(path) => None,
            PathType::Exact => Some(Self::Exact(normalize(&path.path).into_owned())),
            _ => Some(Self::Prefix(normalize(&path.path).trim_end_matches('/').to_owned())),
        }
    }

    pub(crate) fn matches(&self, path: &str) -> bool {
        match self {
            Self::Exact(exact) => path == exact,
            Self::Prefix(prefix) => {
                path.strip_prefix(prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
            }
            Self::Regex(regex) => regex.is_match(path),
            Self::Start(start) => path.get(..start.len()).is_some_and(|text| text.eq_ignore_ascii_case(start)),
        }
    }
}
