//! The routing table: maps a host and path to a target, following Kubernetes' precedence rules.
//!
//! An exact host takes precedence over a wildcard (which matches one DNS label), and a wildcard over rules without a
//! host. Within a host the longest path wins; among equally long paths, Exact takes precedence over Prefix. A request
//! that matches no path goes to the default backend of the Ingress that defines the host's rules or, if it has none, to
//! the cluster's default backend. At each step, a host that a namespace owns matches only that namespace's rules.

use crate::backend::Backend;
use crate::certificate_sources::CertificateSources;
use crate::metrics;
use crate::path::normalize;
use kybern_api::ingress::{
    Backend as ServiceRef, HostOwners, Ingress, Path, PathRegex, PathType, RegexQuota, RuleOwnership, Settings,
    literal_start, wildcard_for,
};
use kybern_client::store::NamespacedName;
use smol_str::SmolStr;
use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;

/// Maximum total [cost](PathRegex::cost) of the regular expressions for one request. It allows a path of 8 KiB on a
/// host with a hundred usual expressions.
const MAX_REGEX_COST: usize = 20_000_000;

/// The destination of a route and its settings.
#[derive(Debug)]
pub struct Target {
    /// The route's metric labels.
    pub route: metrics::RouteLabels,
    /// The route's time series.
    pub(crate) series: metrics::RouteSeries,
    /// The namespace of the Ingress and the Service.
    pub namespace: SmolStr,
    /// The Service and port.
    pub service: ServiceRef,
    /// The Service's endpoints.
    pub backend: Arc<Backend>,
    /// The settings from the annotations on the Ingress.
    pub settings: Arc<Settings>,
}

/// One path rule for a host.
#[derive(Debug)]
struct Route {
    namespace: SmolStr,
    matcher: PathMatcher,
    /// Routes are tried in this order.
    precedence: (Reverse<usize>, PathType),
    target: Option<Arc<Target>>,
}

/// A test for a decoded request path.
#[derive(Debug)]
enum PathMatcher {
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
    routes: Vec<Route>,
    default_target: Option<Arc<Target>>,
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
    /// Each owned host with the Secrets that may contain its certificate, in order of preference.
    pub tls_secrets: Vec<(SmolStr, Vec<NamespacedName>)>,
}

impl Table {
    /// Builds the table from `ingresses`, which must be sorted by [`kybern_api::ingress::compare_age`]. Regular
    /// expressions that the `previous` table has are not compiled again. `backend_for` returns the backend for a
    /// Service port in a namespace.
    pub fn new(
        ingresses: &[&Ingress],
        owners: HostOwners,
        previous: &Self,
        mut backend_for: impl FnMut(&SmolStr, &ServiceRef) -> Arc<Backend>,
    ) -> Self {
        let mut table = Self::default();
        let (mut ownership, mut certificates) = (RuleOwnership::new(&owners), CertificateSources::default());
        let mut quota = RegexQuota::default();
        for ingress in ingresses {
            let accepted = ownership.assign(ingress);
            for pattern in ingress.regex_paths().filter(|pattern| quota.admit(&ingress.namespace, pattern)) {
                let compile = || {
                    previous
                        .regexes
                        .get(pattern)
                        .cloned()
                        .unwrap_or_else(|| PathRegex::compile(pattern).ok().map(Arc::new))
                };
                table.regexes.entry(pattern.into()).or_insert_with(compile);
            }
            let key: Arc<str> = ingress.key().into();
            let mut target = |host: &Arc<str>, path: &str, service_ref: &ServiceRef| {
                let service = service_ref.service.as_str().into();
                Arc::new(Target {
                    route: metrics::RouteLabels {
                        ingress: key.clone(),
                        host: host.clone(),
                        path: path.into(),
                        service,
                    },
                    series: metrics::RouteSeries::default(),
                    namespace: ingress.namespace.clone(),
                    service: service_ref.clone(),
                    backend: backend_for(&ingress.namespace, service_ref),
                    settings: ingress.settings.clone(),
                })
            };
            let default_target =
                ingress.default_backend.as_ref().map(|service_ref| target(&"".into(), "", service_ref));
            for (name, paths) in accepted.rules {
                let host =
                    if name.is_empty() { &mut table.catch_all } else { table.hosts.entry(name.clone()).or_default() };
                host.default_target = host.default_target.take().or_else(|| default_target.clone());
                let host_label: Arc<str> = name.as_str().into();
                for path in paths {
                    let is_admitted = ingress.is_regex(path) && quota.admit(&ingress.namespace, &path.path);
                    let regex = table.regexes.get(path.path.as_str()).filter(|_| is_admitted).cloned().flatten();
                    let Some(matcher) = PathMatcher::new(ingress, path, regex) else { continue };
                    host.routes.push(Route {
                        namespace: ingress.namespace.clone(),
                        matcher,
                        precedence: (Reverse(normalize(&path.path).trim_end_matches('/').len()), path.path_type),
                        target: path.backend.as_ref().map(|service_ref| target(&host_label, &path.path, service_ref)),
                    });
                }
            }
            if accepted.is_default {
                table.default_target = default_target;
            }
            certificates.add(ingress, &accepted.certificates, &owners);
        }
        for host in table.hosts.values_mut().chain([&mut table.catch_all]) {
            host.routes.sort_by_key(|route| route.precedence);
        }
        table.tls_secrets = certificates.by_host(&owners);
        table.owners = owners;
        table
    }

    /// Returns the namespace that owns a host, which must be in lower case.
    pub(crate) fn namespace_of(&self, host: &str) -> Option<&SmolStr> {
        self.owners.namespace_of(host)
    }

    /// Looks up the route for a request. `host` must be in lower case and without a port, and `path` must be decoded.
    pub fn find(&self, host: &str, path: &str) -> RouteMatch<'_> {
        let owner = self.namespace_of(host);
        let is_allowed = |namespace: &SmolStr| owner.is_none_or(|owner| owner == namespace);
        let wildcard_routes = || {
            let (wildcard, routes) = self.hosts.get_key_value(&*wildcard_for(host)?)?;
            (self.namespace_of(wildcard) == owner).then_some(routes)
        };
        let host = self.hosts.get(host).or_else(wildcard_routes).unwrap_or(&self.catch_all);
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
        targets.chain(&self.default_target).map(|t| &t.route)
    }

    /// Returns true if there are no routes.
    pub fn is_empty(&self) -> bool {
        self.hosts.is_empty() && self.catch_all.routes.is_empty() && self.default_target.is_none()
    }
}

impl PathMatcher {
    /// Returns the matcher for a path, whose compiled expression is `regex`. Returns None for a regular expression that
    /// is invalid or over the quota, so that the path is ignored. The Ingress controller reports it.
    fn new(ingress: &Ingress, path: &Path, regex: Option<Arc<PathRegex>>) -> Option<Self> {
        if let Some(regex) = regex {
            return Some(Self::Regex(regex));
        }
        // The path may be meant as a regular expression. Its requests must be denied, not passed to a shorter path.
        if let Some(start) = literal_start(&path.path).filter(|_| ingress.settings.denies_all) {
            return Some(Self::Start(normalize(start).into_owned()));
        }
        match path.path_type {
            _ if ingress.is_regex(path) => None,
            PathType::Exact => Some(Self::Exact(normalize(&path.path).into_owned())),
            _ => Some(Self::Prefix(normalize(&path.path).trim_end_matches('/').to_owned())),
        }
    }

    fn matches(&self, path: &str) -> bool {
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
