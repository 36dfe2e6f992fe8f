//! Serves the kinds that CustomResourceDefinitions declare, from the time their names are accepted until they are
//! deleted.
//!
//! Every server watches the definitions, and adds one row per served version to the table that also holds the built-in
//! kinds. A new schema gets a new watch cache, which is filled from the store after one revision has been applied and
//! before the next.

use crate::cache::selector::Selector;
use crate::cache::watcher::{WatchStart, Watcher, WatcherEvent, WatcherOptions};
use crate::documents::drop_outdated;
use crate::registry::kinds::{Kind, Kinds};
use crate::state::ServerState;
use kybern_api::kind::{DefaultStrategy, KindDef, ServedVersion, StrategyRef};
use kybern_api::object::{EventType, Object};
use kybern_extensions::definition::{GROUP, PLURAL};
use kybern_extensions::kind::custom_kind;
use kybern_store::store::Store;
use kybern_supervise::{catch_unwind, restart_on_panic};
use smol_str::{SmolStr, format_smolstr};
use std::collections::{BTreeMap, HashSet};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// How long a watch on CustomResourceDefinitions lasts before it is reopened.
const WATCH_DURATION: Duration = Duration::from_secs(3600);

/// A CustomResourceDefinition whose kinds are served.
struct ServedDefinition {
    revision: u64,
    uid: SmolStr,
    generation: i64,
    deleting: bool,
    /// The kind's storage version, without its schema. It is published to other components, which keep it until kinds
    /// are added or removed. Those components do not need the schema, and including it would keep outdated schemas in
    /// memory.
    schemaless_def: Arc<KindDef>,
}

fn schemaless_def(def: &KindDef) -> KindDef {
    let served = def.served.iter().map(|served| ServedVersion { custom: None, ..served.clone() }).collect();
    KindDef { served, columns: Vec::new(), strategy: StrategyRef::Builtin(&DefaultStrategy), ..def.clone() }
}

/// Watches CustomResourceDefinitions and keeps the served kinds up to date.
pub(crate) struct DefinitionWatcher {
    kinds: Arc<Kinds>,
    store: Arc<dyn Store>,
    definitions: Arc<Kind>,
    /// Sorted by name, so that changing one definition does not reorder the others.
    served: BTreeMap<SmolStr, ServedDefinition>,
}

impl DefinitionWatcher {
    /// Creates the watcher and starts serving the kinds of all existing definitions. Returns `None` if the
    /// CustomResourceDefinition resource itself is not served.
    pub(crate) fn start(server: &ServerState) -> Option<Self> {
        let definitions = server.storage.kinds.by_plural(GROUP, PLURAL)?;
        let (kinds, store) = (server.storage.kinds.clone(), server.storage.store.clone());
        let mut watcher = Self { kinds, store, definitions, served: BTreeMap::new() };
        watcher.sync_all(server);
        Some(watcher)
    }

    fn sync_all(&mut self, server: &ServerState) {
        let snapshot = self.definitions.cache.snapshot(0);
        let existing_names: HashSet<SmolStr> =
            snapshot.range("", None).map(|(_, object)| object.metadata.name.clone()).collect();
        for (_, object) in snapshot.range("", None) {
            self.sync_definition(object);
        }
        let deleted_names: Vec<SmolStr> =
            self.served.keys().filter(|name| !existing_names.contains(*name)).cloned().collect();
        deleted_names.iter().for_each(|name| self.remove_definition(name));
        self.publish(server, snapshot.revision);
    }

    /// Watches the definitions until the server stops or is dropped. After a panic, it backs off and continues.
    pub(crate) async fn run(self, server: Weak<ServerState>) {
        let (watcher, server) = (&tokio::sync::Mutex::new(self), &server);
        let start = move || async move { watcher.lock().await.sync_and_watch(server).await };
        restart_on_panic("definition-watcher", start).await;
    }

    async fn sync_and_watch(&mut self, server: &Weak<ServerState>) {
        loop {
            let mut watcher = match server.upgrade() {
                Some(server) if !server.tasks.stop.is_cancelled() => {
                    // The previous watch, which has ended or panicked, may have missed changes.
                    self.sync_all(&server);
                    self.watch(&server)
                }
                _ => return,
            };
            let mut events = Vec::new();
            while let Ok(true) = watcher.next(&mut events).await {
                let Some(server) = server.upgrade() else { return };
                let mut revision = 0;
                for event in events.drain(..) {
                    revision = self.apply(&event).max(revision);
                }
                self.publish(&server, revision);
            }
        }
    }

    fn watch(&self, server: &ServerState) -> Watcher {
        let options = WatcherOptions {
            selector: Selector::default(),
            prefix: String::new(),
            bookmarks: false,
            initial_events_end: false,
            immediate: true,
            deadline: Instant::now() + WATCH_DURATION,
            stop: server.tasks.stop.clone(),
        };
        let published_revision = *server.storage.custom_kinds.revision.borrow();
        Watcher::open(
            server.storage.caches.clone(),
            self.definitions.cache.clone(),
            WatchStart::After(published_revision),
            options,
        )
    }

    /// Applies a change and returns its revision.
    fn apply(&mut self, event: &WatcherEvent) -> u64 {
        match event {
            WatcherEvent::Initial(object) => {
                self.sync_definition(object);
                object.revision
            }
            WatcherEvent::Change(EventType::Deleted, change) => {
                if let Some(deleted) = &change.previous {
                    self.remove_definition(&deleted.metadata.name);
                }
                change.revision
            }
            WatcherEvent::Change(_, change) => {
                if let Some(object) = &change.current {
                    self.sync_definition(object);
                }
                change.revision
            }
            WatcherEvent::Bookmark(revision, _) => *revision,
        }
    }

    fn sync_definition(&mut self, object: &Object) {
        let metadata = &object.metadata;
        let previous = self.served.get(&metadata.name);
        if previous.is_some_and(|served| served.revision == object.revision) {
            return;
        }
        // A definition that causes a panic is skipped. Otherwise every restart would fail on it again.
        let Some(result) = catch_unwind("definition-watcher", || custom_kind(&object.bytes.to_bytes())) else {
            tracing::error!(name = %metadata.name, "skipping a CustomResourceDefinition that caused a panic");
            return;
        };
        let kind = match result {
            Ok(kind) => kind,
            Err(error) => {
                tracing::error!(name = %metadata.name, %error, "cannot decode the stored CustomResourceDefinition");
                return;
            }
        };
        let Some(kind) = kind else { return self.remove_definition(&metadata.name) };
        // The storage version stands in for all versions.
        let Some(storage_def) = kind.defs.iter().find(|def| def.storage_resource.is_none()) else { return };
        if self.kinds.by_plural(&storage_def.group, &storage_def.plural).is_some_and(|kind| !kind.def.is_custom()) {
            tracing::warn!(name = %metadata.name, "ignoring a CustomResourceDefinition for a built-in kind");
            return;
        }
        let deleting = metadata.deletion_timestamp.is_some();
        // Marking a definition for deletion increments its generation, but does not affect its custom objects. A
        // different UID means that the definition was deleted and recreated with the same name.
        let objects_unaffected = previous.filter(|served| served.uid == metadata.uid).is_some_and(|served| {
            served.generation == metadata.generation
                || (deleting && !served.deleting && served.generation + 1 == metadata.generation)
        });
        let schemaless_def = Arc::new(schemaless_def(storage_def));
        let crd_identity = format_smolstr!("{}/{}", metadata.uid, metadata.generation);
        self.kinds.replace_custom_kind(kind, &crd_identity, objects_unaffected, self.store.as_ref());
        let served = ServedDefinition {
            revision: object.revision,
            uid: metadata.uid.clone(),
            generation: metadata.generation,
            deleting,
            schemaless_def,
        };
        self.served.insert(metadata.name.clone(), served);
    }

    fn remove_definition(&mut self, name: &str) {
        if let Some(served) = self.served.remove(name) {
            self.kinds.remove_custom_kind(&served.schemaless_def.group, &served.schemaless_def.plural);
        }
    }

    fn publish(&self, server: &ServerState, revision: u64) {
        let kinds: Arc<[Arc<KindDef>]> = self.served.values().map(|served| served.schemaless_def.clone()).collect();
        let changed = server.storage.custom_kinds.kinds.send_if_modified(|old| {
            let same = old.len() == kinds.len() && old.iter().zip(kinds.iter()).all(|(a, b)| Arc::ptr_eq(a, b));
            *old = kinds;
            !same
        });
        if changed {
            drop_outdated(server);
        }
        server.storage.custom_kinds.revision.send_if_modified(|published| {
            let advanced = revision > *published;
            *published = revision.max(*published);
            advanced
        });
    }
}
