//! The routing table: maps a host and path to a target, following Kubernetes' precedence rules.
//!
//! An exact host takes precedence over a wildcard (which matches one DNS label), and a wildcard over rules without a
//! host. Within a host the longest path wins; among equally long paths, Exact takes precedence over Prefix. A request
//! that matches no path goes to the default backend of the Ingress that defines the host's rules or, if it has none, to
//! the cluster's default backend.

use crate::backend::Backend;
use crate::metrics;
use crate::path::normalize;
use kybern_api::ingress::{Backend as ServiceRef, HostOwnership, Ingress, Path, PathType, Settings};
use regex::Regex;
use smol_str::SmolStr;
use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;

/// The destination of a route and its settings.
#[derive(Debug)]
pub struct Target {
    /// The route's metric labels.
    pub route: metrics::RouteLabels,
    /// The route's time series.
    pub(crate) series: metrics::RouteSeries,
    /// The Service and port.
    pub service: ServiceRef,
    /// The Service's endpoints.
    pub backend: Arc<Backend>,
    /// The settings from the annotations on the Ingress.
    pub settings: Arc<Settings>,
}

/// One path rule for a host.
#[derive(Debug)]
pub struct Route {
    kind: PathType,
    /// The decoded path. A trailing slash is removed unless the type is Exact.
    path: String,
    regex: Option<Regex>,
    target: Option<Arc<Target>>,
}

/// The result of a lookup.
#[derive(Debug, Clone, Copy)]
pub enum RouteMatch<'a> {
    /// The request matches this target, with the path's regular expression if it has one.
    Target(&'a Target, Option<&'a Regex>),
    /// The request matches a path whose backend is not a Service.
    NoService,
    /// The request matches no route.
    NotFound,
}

#[derive(Debug, Default)]
struct HostRoutes {
    routes: Vec<Route>,
    default_target: Option<Arc<Target>>,
}

/// All routes.
#[derive(Debug, Default)]
pub struct Table {
    /// The rules by host name. Wildcard names include their `*.`.
    hosts: HashMap<SmolStr, HostRoutes>,
    /// Rules without a host.
    catch_all: HostRoutes,
    default_target: Option<Arc<Target>>,
    /// The Secret that contains each host's certificate, as `(host, namespace, secret)`.
    pub tls_secrets: Vec<(SmolStr, SmolStr, SmolStr)>,
}

impl Table {
    /// Builds the table from `ingresses`, which must be sorted by [`kybern_api::ingress::compare_age`].
    /// `backend_for` returns the backend for a Service port in a namespace.
    pub fn new(ingresses: &[Ingress], mut backend_for: impl FnMut(&SmolStr, &ServiceRef) -> Arc<Backend>) -> Self {
        let (mut table, mut ownership) = (Self::default(), HostOwnership::default());
        for ingress in ingresses {
            let assignment = ownership.assign(ingress);
            let settings = Arc::new(Settings::from_annotations(&ingress.annotations).0);
            let key: Arc<str> = ingress.key().into();
            let mut target = |host: &str, path: &str, service_ref: &ServiceRef| {
                let service = service_ref.service.as_str().into();
                Arc::new(Target {
                    route: metrics::RouteLabels { ingress: key.clone(), host: host.into(), path: path.into(), service },
                    series: metrics::RouteSeries::default(),
                    service: service_ref.clone(),
                    backend: backend_for(&ingress.namespace, service_ref),
                    settings: settings.clone(),
                })
            };
            let default_target = ingress.default_backend.as_ref().map(|service_ref| target("", "", service_ref));
            for (name, paths) in assignment.rules {
                let host = table.host_routes_mut(name);
                host.default_target = host.default_target.take().or_else(|| default_target.clone());
                let mut target = |path: &str, service_ref: &ServiceRef| target(name, path, service_ref);
                host.routes.extend(paths.into_iter().filter_map(|p| Route::new(p, ingress, &settings, &mut target)));
            }
            if assignment.is_default {
                table.default_target = default_target;
            }
            let namespace = &ingress.namespace;
            let with_namespace =
                |(host, secret): (&SmolStr, &SmolStr)| (host.clone(), namespace.clone(), secret.clone());
            table.tls_secrets.extend(assignment.certificates.into_iter().map(with_namespace));
        }
        for host in table.hosts.values_mut().chain([&mut table.catch_all]) {
            host.routes.sort_by_key(|r| (Reverse(r.path.trim_end_matches('/').len()), r.kind));
        }
        table
    }

    fn host_routes_mut(&mut self, name: &SmolStr) -> &mut HostRoutes {
        if name.is_empty() { &mut self.catch_all } else { self.hosts.entry(name.clone()).or_default() }
    }

    /// Looks up the route for a request. `host` must be in lower case and without a port, and `path` must be decoded.
    pub fn find(&self, host: &str, path: &str) -> RouteMatch<'_> {
        let host = self.hosts.get(host).or_else(|| self.hosts.get(&*wildcard_for(host)?)).unwrap_or(&self.catch_all);
        if let Some(route) = host.routes.iter().find(|route| route.matches(path)) {
            let target = route.target.as_ref();
            return target.map_or(RouteMatch::NoService, |t| RouteMatch::Target(t, route.regex.as_ref()));
        }
        let default = host.default_target.as_ref().or(self.default_target.as_ref());
        default.map_or(RouteMatch::NotFound, |t| RouteMatch::Target(t, None))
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

/// Returns the wildcard that matches a host, such as `*.example.com` for `a.example.com`.
pub(crate) fn wildcard_for(host: &str) -> Option<String> {
    let (first_label, rest) = host.split_once('.')?;
    (!first_label.is_empty()).then(|| format!("*.{rest}"))
}

impl Route {
    /// Creates a route. Returns `None` if the path's regular expression is invalid, so that the path is ignored.
    fn new(
        path: &Path,
        ingress: &Ingress,
        settings: &Settings,
        target: &mut impl FnMut(&str, &ServiceRef) -> Arc<Target>,
    ) -> Option<Self> {
        let regex = path
            .compile_regex(settings.rewrite_target.is_some())
            .inspect_err(|e| tracing::warn!(ingress = %ingress.key(), path = path.path, "the path is not a valid regular expression; ignoring it: {e}"))
            .ok()?;
        let match_path = match path.path_type {
            _ if regex.is_some() => path.path.clone(),
            PathType::Exact => normalize(&path.path).into_owned(),
            _ => normalize(&path.path).trim_end_matches('/').to_owned(),
        };
        let target = path.backend.as_ref().map(|service_ref| target(&path.path, service_ref));
        Some(Self { kind: path.path_type, path: match_path, regex, target })
    }

    fn matches(&self, path: &str) -> bool {
        if let Some(regex) = &self.regex {
            return regex.is_match(path);
        }
        match self.kind {
            PathType::Exact => path == self.path,
            _ => path.strip_prefix(&*self.path).is_some_and(|rest| rest.is_empty() || rest.starts_with('/')),
        }
    }
}
