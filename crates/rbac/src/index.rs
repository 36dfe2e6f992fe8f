//! An index from subjects to their rules. When roles or bindings change, only the changed objects are parsed, and only
//! the affected namespaces are rebuilt. A query takes two or three hash lookups for each of the user's groups.

use crate::rules::Rule;
use arc_swap::ArcSwapOption;
use kybern_api::attributes::UserInfo;
use kybern_api::environment::Lister;
use kybern_api::object::Object;
use parking_lot::Mutex;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use smol_str::{SmolStr, format_smolstr};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::ControlFlow;
use std::sync::Arc;

pub(crate) const GROUP: &str = "rbac.authorization.k8s.io";
const RESOURCES: [&str; 4] = ["clusterroles", "clusterrolebindings", "roles", "rolebindings"];

/// The rules that a binding grants to its subjects.
#[derive(Debug, Clone)]
pub(crate) struct Grant {
    /// The rules of the role.
    pub(crate) rules: Arc<[Rule]>,
    binding: Arc<Binding>,
}

impl Grant {
    /// Returns the reason for allowing a request, for the audit log.
    pub(crate) fn allow_reason(&self) -> String {
        let binding = &self.binding;
        let (kind, name) = match binding.namespace.is_empty() {
            true => ("ClusterRoleBinding", binding.name.clone()),
            false => ("RoleBinding", format_smolstr!("{}/{}", binding.name, binding.namespace)),
        };
        let (role_kind, role_name) = (binding.role_ref.kind.as_str(), binding.role_ref.name.as_str());
        ["RBAC: allowed by ", kind, " \"", name.as_str(), "\" of ", role_kind, " \"", role_name, "\""].concat()
    }
}

/// The index. It is updated lazily, on the first query after a change.
#[derive(Debug, Default)]
pub(crate) struct Index {
    current_snapshot: ArcSwapOption<Snapshot>,
    parsed_objects: Mutex<ParsedObjects>,
}

#[derive(Debug, Default)]
struct Snapshot {
    /// The last revision of each resource in `RESOURCES`.
    revisions: [u64; 4],
    cluster_grants: Arc<Grants>,
    namespace_grants: imbl::HashMap<SmolStr, Arc<Grants>>,
}

#[derive(Debug, Default)]
struct Grants {
    users: HashMap<SmolStr, Vec<Grant>>,
    groups: HashMap<SmolStr, Vec<Grant>>,
}

impl Index {
    /// Calls `callback` for every grant that applies to `user` in `namespace`. If `namespace` is empty, only
    /// cluster-wide grants are visited.
    pub(crate) fn visit_grants<B>(
        &self,
        user: &UserInfo,
        namespace: &str,
        objects: &dyn Lister,
        mut callback: impl FnMut(&Grant) -> ControlFlow<B>,
    ) -> ControlFlow<B> {
        let snapshot = self.snapshot(objects);
        snapshot.cluster_grants.visit_grants(user, &mut callback)?;
        match snapshot.namespace_grants.get(namespace) {
            Some(grants) if !namespace.is_empty() => grants.visit_grants(user, &mut callback),
            _ => ControlFlow::Continue(()),
        }
    }

    fn snapshot(&self, objects: &dyn Lister) -> Arc<Snapshot> {
        let snapshot_if_current =
            |revisions: &[u64; 4]| self.current_snapshot.load_full().filter(|s| s.revisions == *revisions);
        if let Some(current_snapshot) = snapshot_if_current(&revisions(objects)) {
            return current_snapshot;
        }
        let mut parsed_objects = self.parsed_objects.lock();
        // The revisions are read before the objects, so a concurrent change is never missed: at worst, it causes
        // another rebuild.
        let revisions = revisions(objects);
        if let Some(current_snapshot) = snapshot_if_current(&revisions) {
            return current_snapshot;
        }
        let previous = self.current_snapshot.load_full();
        let new_snapshot = Arc::new(parsed_objects.build_snapshot(revisions, previous.as_deref(), objects));
        self.current_snapshot.store(Some(new_snapshot.clone()));
        new_snapshot
    }
}

fn revisions(objects: &dyn Lister) -> [u64; 4] {
    RESOURCES.map(|resource| objects.last_revision(GROUP, resource))
}

impl Grants {
    fn is_empty(&self) -> bool {
        self.users.is_empty() && self.groups.is_empty()
    }

    fn visit_grants<B>(&self, user: &UserInfo, callback: &mut impl FnMut(&Grant) -> ControlFlow<B>) -> ControlFlow<B> {
        let by_user = self.users.get(user.name.as_str()).into_iter();
        let by_group = user.groups.iter().filter_map(|group| self.groups.get(group.as_str()));
        by_user.chain(by_group).flatten().try_for_each(callback)
    }

    fn add(&mut self, grant: &Grant) {
        for subject in &grant.binding.subjects {
            let map = if subject.is_group { &mut self.groups } else { &mut self.users };
            match map.get_mut(&subject.name) {
                Some(list) => list.push(grant.clone()),
                None => {
                    map.insert(subject.name.clone(), vec![grant.clone()]);
                }
            }
        }
    }
}

/// The parsed objects by namespace and name, with the revision from which they were parsed.
#[derive(Debug, Default)]
struct ParsedObjects {
    cluster_roles: Cache<Role>,
    roles: Cache<Role>,
    cluster_bindings: Cache<Binding>,
    bindings: Cache<Binding>,
}

/// Parsed objects with their revisions. Ordered by namespace and name, so that the objects in a namespace are adjacent.
type Cache<T> = BTreeMap<(SmolStr, SmolStr), (u64, Arc<T>)>;

impl ParsedObjects {
    /// Builds a new snapshot by applying the changes that were made since `previous` was built.
    fn build_snapshot(&mut self, revisions: [u64; 4], previous: Option<&Snapshot>, objects: &dyn Lister) -> Snapshot {
        // `i` is an index into `RESOURCES`.
        let list_if_changed = |i: usize| {
            let has_changed = previous.is_none_or(|previous| previous.revisions[i] != revisions[i]);
            has_changed.then(|| objects.list(GROUP, RESOURCES[i], None))
        };
        let changed_cluster_roles = refresh_cache(&mut self.cluster_roles, list_if_changed(0), Role::parse);
        let changed_cluster_bindings = refresh_cache(&mut self.cluster_bindings, list_if_changed(1), Binding::parse);
        let mut changed_namespaces = refresh_cache(&mut self.roles, list_if_changed(2), Role::parse);
        changed_namespaces.append(&mut refresh_cache(&mut self.bindings, list_if_changed(3), Binding::parse));
        let mut snapshot = Snapshot { revisions, ..Snapshot::default() };
        // Any binding may refer to a ClusterRole, so if a ClusterRole has changed, all grants are rebuilt.
        match previous.filter(|_| changed_cluster_roles.is_empty()) {
            Some(previous) => {
                snapshot.cluster_grants = previous.cluster_grants.clone();
                snapshot.namespace_grants = previous.namespace_grants.clone();
            }
            None => changed_namespaces.extend(self.bindings.keys().map(|(namespace, _)| namespace.clone())),
        }
        if !changed_cluster_roles.is_empty() || !changed_cluster_bindings.is_empty() {
            snapshot.cluster_grants = Arc::new(self.grants(self.cluster_bindings.values()));
        }
        for namespace in changed_namespaces {
            let first_key = (namespace.clone(), SmolStr::default());
            let in_namespace = self
                .bindings
                .range(first_key..)
                .take_while(|((binding_namespace, _), _)| *binding_namespace == namespace);
            let grants = self.grants(in_namespace.map(|(_, binding)| binding));
            if grants.is_empty() {
                snapshot.namespace_grants.remove(&namespace);
            } else {
                snapshot.namespace_grants.insert(namespace, Arc::new(grants));
            }
        }
        snapshot
    }

    fn grants<'a>(&self, bindings: impl Iterator<Item = &'a (u64, Arc<Binding>)>) -> Grants {
        let mut grants = Grants::default();
        for grant in bindings.filter_map(|(_, binding)| self.grant(binding)) {
            grants.add(&grant);
        }
        grants
    }

    /// Returns the binding with the rules of its role, or `None` if the role does not exist.
    fn grant(&self, binding: &Arc<Binding>) -> Option<Grant> {
        let (cache, namespace) = match binding.role_ref.kind.as_str() {
            "ClusterRole" => (&self.cluster_roles, SmolStr::default()),
            "Role" if !binding.namespace.is_empty() => (&self.roles, binding.namespace.clone()),
            _ => return None,
        };
        let (_, role) = cache.get(&(namespace, binding.role_ref.name.clone()))?;
        Some(Grant { rules: role.rules.clone(), binding: binding.clone() })
    }
}

/// Updates a cache from the listed objects, or does nothing if `objects` is `None`. Only new and changed objects are
/// parsed. Returns the namespaces with new, changed or deleted objects; the empty string stands for cluster scope.
fn refresh_cache<T>(
    cache: &mut Cache<T>,
    objects: Option<Vec<Object>>,
    parse: impl Fn(&Object) -> T,
) -> BTreeSet<SmolStr> {
    let mut changed_namespaces = BTreeSet::new();
    let Some(objects) = objects else { return changed_namespaces };
    let mut old_cache = std::mem::take(cache);
    for object in objects {
        let key = (object.metadata.namespace.clone(), object.metadata.name.clone());
        let entry = match old_cache.remove(&key) {
            Some(cached_entry) if cached_entry.0 == object.revision => cached_entry,
            _ => {
                changed_namespaces.insert(key.0.clone());
                (object.revision, Arc::new(parse(&object)))
            }
        };
        cache.insert(key, entry);
    }
    changed_namespaces.extend(old_cache.into_keys().map(|(namespace, _)| namespace));
    changed_namespaces
}

#[derive(Debug)]
struct Role {
    rules: Arc<[Rule]>,
}

impl Role {
    fn parse(object: &Object) -> Self {
        #[derive(Deserialize, Default)]
        struct View {
            #[serde(default)]
            rules: Option<Vec<Rule>>,
        }
        Self { rules: decode_or_default::<View>(object).rules.unwrap_or_default().into() }
    }
}

#[derive(Debug)]
struct Binding {
    namespace: SmolStr,
    name: SmolStr,
    role_ref: RoleRef,
    subjects: Vec<Subject>,
}

#[derive(Debug, Default, Deserialize)]
struct RoleRef {
    #[serde(default)]
    kind: SmolStr,
    #[serde(default)]
    name: SmolStr,
}

/// A user or a group. Service accounts are represented by their user name.
#[derive(Debug)]
struct Subject {
    is_group: bool,
    name: SmolStr,
}

impl Binding {
    fn parse(object: &Object) -> Self {
        #[derive(Deserialize, Default)]
        #[serde(rename_all = "camelCase")]
        struct View {
            #[serde(default)]
            role_ref: RoleRef,
            #[serde(default)]
            subjects: Option<Vec<SubjectView>>,
        }
        let fields: View = decode_or_default(object);
        let namespace = object.metadata.namespace.clone();
        let subjects = fields.subjects.unwrap_or_default().into_iter();
        Self {
            subjects: subjects.filter_map(|subject| subject.resolve(&namespace)).collect(),
            namespace,
            name: object.metadata.name.clone(),
            role_ref: fields.role_ref,
        }
    }
}

#[derive(Deserialize)]
struct SubjectView {
    #[serde(default)]
    kind: SmolStr,
    #[serde(default)]
    name: SmolStr,
    #[serde(default)]
    namespace: SmolStr,
}

impl SubjectView {
    /// Converts the subject to a user or group name. A service account without a namespace belongs to the binding's
    /// namespace.
    fn resolve(self, binding_namespace: &SmolStr) -> Option<Subject> {
        let namespace = if self.namespace.is_empty() { binding_namespace } else { &self.namespace };
        match self.kind.as_str() {
            "User" => Some(Subject { is_group: false, name: self.name }),
            "Group" => Some(Subject { is_group: true, name: self.name }),
            "ServiceAccount" if !namespace.is_empty() => Some(Subject {
                is_group: false,
                name: format_smolstr!("system:serviceaccount:{namespace}:{}", self.name),
            }),
            _ => None,
        }
    }
}

/// Decodes a stored object. An object that cannot be decoded grants nothing.
fn decode_or_default<T: DeserializeOwned + Default>(object: &Object) -> T {
    object.deserialize().unwrap_or_else(|error| {
        tracing::error!(object = %object.metadata.key(), %error, "cannot decode a stored role or binding; it grants nothing");
        T::default()
    })
}
