//! The built-in kinds and custom resources, as seen by the controllers that work on every kind, such as the garbage
//! collector and the namespace controller.

use kybern_api::kind::{KindDef, Support};
use kybern_client::transport::{AggregatedResources, Resource};
use std::sync::Arc;

/// A resource, and whether its objects are namespaced.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Collection {
    pub(crate) resource: Resource,
    pub(crate) namespaced: bool,
}

/// A custom kind that had no objects left when it stopped being served.
#[derive(Debug, Clone)]
pub(crate) struct RemovedKind {
    pub(crate) group: String,
    pub(crate) kind: String,
    /// The name of its CustomResourceDefinition.
    pub(crate) definition: String,
    /// When it was removed, in seconds since the epoch.
    pub(crate) removed_at: i64,
}

/// Maximum number of removed kinds that are remembered.
const MAX_REMOVED_KINDS: usize = 1024;

/// The served kinds: built-in ones, one version of each custom resource, and the resources of extension API servers.
#[derive(Debug, Clone, Default)]
pub(crate) struct ServedKinds {
    custom: Arc<[Arc<KindDef>]>,
    aggregated: Arc<AggregatedResources>,
    /// The latest first.
    removed: Arc<[RemovedKind]>,
}

impl ServedKinds {
    pub(crate) fn new(custom: Arc<[Arc<KindDef>]>, aggregated: Arc<AggregatedResources>) -> Self {
        Self { custom, aggregated, removed: Arc::default() }
    }

    /// Remembers the kinds that `previous` has served or remembered, unless they are served now. `is_empty` tells
    /// whether a resource's objects were all deleted: those of a definition that is removed by force can come back.
    pub(crate) fn with_removed(self, previous: &Self, now: i64, is_empty: impl Fn(&Resource) -> bool) -> Self {
        let emptied = previous.custom.iter().filter(|def| resource(def).is_some_and(|resource| is_empty(&resource)));
        let emptied = emptied.map(|def| RemovedKind {
            group: def.group.to_string(),
            kind: def.kind.to_string(),
            definition: format!("{}.{}", def.plural, def.group),
            removed_at: now,
        });
        let is_gone = |old: &RemovedKind| {
            !self.custom.iter().any(|def| def.group == old.group.as_str() && def.kind == old.kind.as_str())
        };
        let removed = emptied.chain(previous.removed.iter().cloned()).filter(is_gone).take(MAX_REMOVED_KINDS).collect();
        Self { removed, ..self }
    }

    /// Returns the kind in an owner reference if it has been removed.
    pub(crate) fn find_removed(&self, api_version: &str, kind: &str) -> Option<&RemovedKind> {
        let (group, _) = api_version.split_once('/')?;
        self.removed.iter().find(|removed| removed.group == group && removed.kind == kind)
    }

    /// Returns the resources of extension API servers, which may not support watches.
    pub(crate) fn aggregated_resources(&self) -> Arc<AggregatedResources> {
        Arc::clone(&self.aggregated)
    }

    /// Returns every collection that has its own storage, supports list, watch and delete, and whose objects do not
    /// expire automatically.
    pub(crate) fn collections(&self) -> Vec<Collection> {
        self.all()
            .filter(|def| def.support != Support::NotServed && def.ttl.is_none() && def.storage_resource.is_none())
            .filter(|def| ["list", "watch", "delete"].iter().all(|v| def.verbs.iter().any(|verb| verb == v)))
            .filter_map(collection)
            .collect()
    }

    /// Returns the namespaced resources whose objects expire. Controllers do not watch them.
    pub(crate) fn expiring_resources(&self) -> Vec<Resource> {
        let is_expiring = |def: &&KindDef| def.ttl.is_some() && def.storage_resource.is_none() && def.namespaced();
        self.all().filter(is_expiring).filter_map(resource).collect()
    }

    /// Returns the collection for the kind in an owner reference, or None if the kind is not served.
    pub(crate) fn collection_for_kind(&self, api_version: &str, kind: &str) -> Option<Collection> {
        let group = api_version.split_once('/').map_or("", |(group, _)| group);
        let custom = || self.custom.iter().map(Arc::as_ref).find(|def| def.group == group && def.kind == kind);
        kybern_api::kinds::by_kind(group, kind).or_else(custom).and_then(collection)
    }

    /// Returns the definition of a resource.
    pub(crate) fn find(&self, resource: &Resource) -> Option<&KindDef> {
        let custom = || self.custom.iter().find(|def| def.group == resource.group && def.plural == resource.plural);
        kybern_api::kinds::find(&resource.group, &resource.plural).or_else(|| custom().map(Arc::as_ref))
    }

    /// Returns the definition of a resource if it has the scale subresource.
    pub(crate) fn find_scalable(&self, resource: &Resource) -> Option<&KindDef> {
        self.find(resource).filter(|def| is_scalable(def))
    }

    /// Returns every resource that has the scale subresource.
    pub(crate) fn scalable_resources(&self) -> Vec<Resource> {
        self.all().filter(|def| is_scalable(def) && def.support != Support::NotServed).filter_map(resource).collect()
    }

    /// Returns the custom resources.
    pub(crate) fn custom_collections(&self) -> impl Iterator<Item = Collection> {
        self.custom.iter().filter_map(|def| collection(def))
    }

    /// Returns all built-in and custom kinds, including those that `collections` leaves out.
    pub(crate) fn all(&self) -> impl Iterator<Item = &KindDef> {
        kybern_api::kinds::table().iter().chain(self.custom.iter().map(Arc::as_ref))
    }
}

fn is_scalable(def: &KindDef) -> bool {
    def.subresource("scale").is_some()
}

fn collection(def: &KindDef) -> Option<Collection> {
    Some(Collection { resource: resource(def)?, namespaced: def.namespaced() })
}

fn resource(def: &KindDef) -> Option<Resource> {
    def.served.first().map(|served| Resource::new(&def.group, &served.version, &def.plural))
}
