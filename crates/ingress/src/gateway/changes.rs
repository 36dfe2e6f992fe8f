//! Finds the routes that must be evaluated again after a change.
//!
//! Listeners, policies and grants never depend on routes. A route depends on other routes only through its namespace's
//! quota for regular expressions.

use super::route_index::RouteKey;
use kybern_client::store::{Delta, Item, NamespacedName, Store};
use kybern_gateway::objects::{KINDS, Parsed, affects_routing};
use kybern_gateway::spec;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

/// The objects at one time.
pub(super) struct Snapshot {
    /// One store for each of [`KINDS`], or none.
    pub(super) stores: Vec<Store>,
    pub(super) namespaces: Store,
}

/// The current version of each affected route, or None if it was deleted.
pub(super) type ChangedRoutes<'a> = BTreeMap<RouteKey, Option<&'a Item>>;

impl Snapshot {
    /// Returns either the routes or the objects of all other kinds.
    pub(super) fn items(&self, wants_routes: bool) -> impl Iterator<Item = &Item> {
        let stores =
            KINDS.iter().zip(&self.stores).filter(move |(kind, _)| kind.name.ends_with("Route") == wants_routes);
        stores.flat_map(|(_, store)| store.iter())
    }

    /// Returns the routes that the changes since `previous` and those to `services` affect, or None if that may be all.
    pub(super) fn changed_routes(
        &self,
        previous: &Self,
        services: &HashSet<NamespacedName>,
    ) -> Option<ChangedRoutes<'_>> {
        if previous.stores.len() != self.stores.len() {
            return None;
        }
        let (mut changed, mut quotas, mut namespaces) = (ChangedRoutes::new(), HashSet::new(), HashSet::new());
        for (old, new) in differences(&previous.namespaces, &self.namespaces) {
            namespaces.insert(&old.or(new)?.object.metadata.name);
        }
        // The labels of a namespace also decide about its ListenerSets.
        if self.items(false).any(|item| namespaces.contains(&item.object.metadata.namespace)) {
            return None;
        }
        for (old, new) in previous.stores.iter().zip(&self.stores).flat_map(|(old, new)| differences(old, new)) {
            if !affects_routing(&Delta { old: old.cloned(), new: new.cloned() }) {
                continue;
            }
            // Only a complete build finds out whether a Secret is still needed.
            let old_access = old.and_then(route).and_then(|old| old.header.access.as_ref());
            if old_access.is_some_and(|settings| settings.access.auth_secret.is_some()) {
                return None;
            }
            for (item, current) in old.map(|old| (old, None)).into_iter().chain(new.map(|item| (item, new))) {
                changed.insert(RouteKey::of(item)?, current);
                quotas.extend(has_regex(item).then_some(&item.object.metadata.namespace));
            }
        }
        if !services.is_empty() || !namespaces.is_empty() {
            for item in self.items(true) {
                let namespace = &item.object.metadata.namespace;
                if namespaces.contains(namespace) || route(item).is_some_and(|route| refers_to(route, services)) {
                    changed.insert(RouteKey::of(item)?, Some(item));
                    quotas.extend(has_regex(item).then_some(namespace));
                }
            }
        }
        if !quotas.is_empty() {
            for item in
                self.items(true).filter(|item| quotas.contains(&item.object.metadata.namespace) && has_regex(item))
            {
                changed.insert(RouteKey::of(item)?, Some(item));
            }
        }
        Some(changed)
    }
}

fn route(item: &Item) -> Option<&Parsed<spec::Route>> {
    item.extract()
}

fn has_regex(item: &Item) -> bool {
    let matches = route(item).into_iter().flat_map(|route| &route.spec.rules).flat_map(|rule| &rule.matches);
    matches
        .flat_map(|own| own.headers.iter().chain(&own.query_params).chain([&own.path]))
        .any(spec::ValueMatch::is_regex)
}

fn refers_to(route: &Parsed<spec::Route>, services: &HashSet<NamespacedName>) -> bool {
    route.spec.rules.iter().any(|rule| {
        let filters = rule.filters.iter().chain(rule.backend_refs.iter().flat_map(|backend| &backend.filters));
        let mirrors = filters.filter_map(|filter| filter.request_mirror.as_ref()).map(|mirror| &mirror.backend_ref);
        rule.backend_refs.iter().map(|backend| &backend.target).chain(mirrors).any(|service| {
            let namespace = service.namespace.as_ref().unwrap_or(&route.header.name.namespace);
            services.contains(&NamespacedName::new(namespace.clone(), service.name.clone()))
        })
    })
}

/// Returns the old and the new version of each object that differs. An unchanged one costs a comparison of pointers.
fn differences<'o, 'n>(old: &'o Store, new: &'n Store) -> Vec<(Option<&'o Item>, Option<&'n Item>)> {
    let (mut old, mut new, mut pairs) = (old.iter().peekable(), new.iter().peekable(), Vec::new());
    let identity = |item: &Item| {
        (
            item.object.revision,
            Arc::as_ptr(&item.object.metadata),
            item.extract.as_ref().map(|extract| Arc::as_ptr(extract).addr()),
        )
    };
    while let (Some(&a), Some(&b)) = (old.peek(), new.peek()) {
        if identity(a) == identity(b) {
            _ = (old.next(), new.next());
            continue;
        }
        let order = NamespacedName::of(&a.object).cmp(&NamespacedName::of(&b.object));
        pairs.push((old.next_if(|_| order.is_le()), new.next_if(|_| order.is_ge())));
    }
    pairs.extend(old.map(|item| (Some(item), None)).chain(new.map(|item| (None, Some(item)))));
    pairs
}

#[cfg(test)]
mod tests {
    use super::*;
    use kybern_json::{Value, json};

    /// Returns a copy of a snapshot with one more version of an object.
    fn with(snapshot: &Snapshot, kind: &str, name: &str, spec: Value) -> Snapshot {
        let text = json!({"metadata": {"namespace": "ns", "name": name}, "spec": spec}).to_string();
        let object = kybern_client::codec::parse_object(text.as_bytes()).unwrap();
        let (mut stores, index) = (snapshot.stores.clone(), KINDS.iter().position(|own| own.name == kind).unwrap());
        stores[index].insert(Item { extract: Some(KINDS[index].extract_fn()(&object)), object });
        Snapshot { stores, namespaces: Store::default() }
    }

    #[test]
    fn a_change_affects_only_the_routes_that_depend_on_it() {
        let to = |service: &str| json!({"rules": [{"backendRefs": [{"name": service}]}]});
        let regex = || json!({"rules": [{"matches": [{"path": {"type": "RegularExpression", "value": "/.*"}}]}]});
        let mut old = Snapshot { stores: vec![Store::default(); KINDS.len()], namespaces: Store::default() };
        for (name, spec) in [("a", to("one")), ("c", to("two")), ("e", regex())] {
            old = with(&old, "HTTPRoute", name, spec);
        }
        let changed = |new: &Snapshot, service: &str| {
            let routes = new.changed_routes(&old, &HashSet::from([NamespacedName::new("ns", service)]));
            routes.map_or("all".to_owned(), |routes| routes.keys().map(|key| key.name.name.as_str()).collect())
        };
        assert_eq!(changed(&with(&old, "HTTPRoute", "b", to("one")), ""), "b");
        assert_eq!(changed(&with(&old, "HTTPRoute", "a", to("one")), ""), "");
        assert_eq!(changed(&with(&old, "HTTPRoute", "a", regex()), ""), "ae");
        assert_eq!(changed(&old, "two"), "c");
        assert_eq!(changed(&with(&old, "Gateway", "g", json!({})), ""), "all");
    }
}
