//! Creates, updates and deletes objects of any kind.
//!
//! A create or update has these steps: set the system metadata, reset the fields that the request may not change (such
//! as the status), update the managed fields, run mutating admission, run the kind's strategy (prepare, validate), run
//! validating admission, update the generation, and commit. Managed fields come before admission, because no manager
//! owns the fields that the server sets. Webhooks and policies may return any object, so the first two steps are
//! repeated if they changed it. After a conflict, an update runs again with the newest object, unless the client
//! specified a resource version.

use crate::access::external_calls::ExternalCalls;
use crate::admission::pipeline::AdmissionPipeline;
use crate::error::retry_later;
use crate::registry::commit::{CommitOutcome, Expect, Mutation, Proposal, commit};
use crate::registry::consistent_read::may_be_caused_by_lag;
use crate::registry::kinds::Resource;
use crate::registry::writable_fields::reset_fields;
use crate::registry::{allocator, field_ownership, metadata, names, quota};
use crate::request::authorized::AuthorizedRequest;
use crate::request::info::Verb;
use crate::request::write_options::WriteOptions;
use crate::state::ServerState;
use kybern_admission::Operation;
use kybern_api::attributes::Attributes;
use kybern_api::codec::{self, Encoded};
use kybern_api::error::{Reason, Status};
use kybern_api::kind::Context;
use kybern_api::object::Object;
use kybern_raftstore::model::{Guard, KeyValue, MAX_TXN_BYTES, Op};
use kybern_rbac::RoleWrite;
use serde_json::Value;
use std::sync::Arc;

/// The outcome of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteOutcome {
    /// The object was created.
    Created,
    /// The object was updated, or needed no change.
    Updated,
    /// The object was deleted, or its last finalizer was removed.
    Deleted,
}

/// The result of a write.
#[derive(Debug, Clone)]
pub struct WrittenObject {
    /// The object after the write, or its last state if it was deleted.
    pub object: Object,
    /// The outcome.
    pub outcome: WriteOutcome,
}

/// A stored object, as bytes and as a JSON tree.
#[derive(Debug)]
pub struct StoredObject {
    /// The object.
    pub object: Object,
    /// Its tree, with defaults. The managed fields are a JSON string ([`codec::decode_for_update`]).
    pub tree: Value,
}

/// A function that computes the new state of an object. Its argument is the stored object, or `None` if there is none.
pub type UpdateFn<'a> = dyn FnMut(Option<&StoredObject>) -> Result<Value, Status> + Send + 'a;

/// Maximum number of attempts to update an object. Each attempt uses the object's newest state.
const MAX_UPDATE_ATTEMPTS: usize = 20;
/// Maximum size of an object including its managed fields, in bytes. The rest of the transaction limit is left for
/// keys.
const MAX_BYTES_WITH_MANAGED_FIELDS: usize = MAX_TXN_BYTES - (16 << 10);

/// One write in progress.
pub struct ObjectWriter<'a> {
    /// The server.
    pub server: &'a ServerState,
    /// The authorised request.
    pub auth: &'a AuthorizedRequest,
    /// The resource that the object belongs to.
    pub resource: &'a Resource,
    /// The request's subresource, or empty.
    pub subresource: &'a str,
    /// The object's namespace, or empty.
    pub namespace: &'a str,
    /// The options.
    pub options: &'a WriteOptions,
    /// The options as sent by the client, for admission.
    pub raw_options: &'a Value,
    /// True if the request has already passed admission in the form in which it was sent (a Binding or an
    /// Eviction).
    pub admitted: bool,
}

impl ObjectWriter<'_> {
    /// Creates an object from its JSON tree, which is in the stored API version.
    pub async fn create(&self, mut obj: Value) -> Result<WrittenObject, Status> {
        let def = self.resource.def();
        if def.terminating {
            let message = "create not allowed while custom resource definition is terminating";
            return Err(Status::new(Reason::MethodNotAllowed, message));
        }
        metadata::check_and_set_namespace(&mut obj, self.namespace)?;
        let has_revision = metadata::text(&obj, "resourceVersion").parse::<u64>().is_ok_and(|revision| revision != 0);
        // A dry run stores nothing, so it may have a resource version.
        if has_revision && !self.options.dry_run {
            return Err(Status::new(Reason::Unknown, "resourceVersion should not be set on objects to be created"));
        }
        self.set_system_fields(&mut obj, self.server.ids.uid());
        let origin = names::assign_name(def, &mut obj, self.server.ids.as_ref())?;
        let result = self.create_named(&mut obj, origin).await;
        match origin {
            names::NameOrigin::Given => result,
            names::NameOrigin::Generated => {
                result.map_err(|status| names::replace_generated_name(status, metadata::text(&obj, "generateName")))
            }
        }
    }

    /// Sets the fields that the server, not the client, determines for a new object.
    fn set_system_fields(&self, obj: &mut Value, uid: String) {
        let def = self.resource.def();
        metadata::fill_system_fields(obj, uid, self.auth.now, def.strategy.tracks_generation(def));
        if def.has_status() && !def.strategy.keeps_status_on_create() {
            codec::reset_status(def, obj);
        }
    }

    async fn create_named(&self, obj: &mut Value, origin: names::NameOrigin) -> Result<WrittenObject, Status> {
        let def = self.resource.def();
        let uid = metadata::text(obj, "uid").to_owned();
        self.update_managed_fields(obj, None)?;
        if self.mutate(Operation::Create, obj, None).await? {
            metadata::check_and_set_namespace(obj, self.namespace)?;
            self.set_system_fields(obj, uid);
        }
        def.strategy.set_creator(obj, &self.auth.attributes.user);
        def.strategy.prepare(&self.context(), obj, None);
        self.validate(obj, None)?;
        self.check_escalation(obj, None).await?;
        self.check_parameter_access(obj, None).await?;
        self.run_validating_admission(Operation::Create, obj, None).await?;
        for _ in 0..names::MAX_ATTEMPTS {
            if let Some(written) = self.propose_new(obj).await? {
                return Ok(written);
            }
            if origin == names::NameOrigin::Given {
                return Err(self.already_exists(obj));
            }
            names::generate(obj, self.server.ids.as_ref());
        }
        Err(names::no_unique_name(def, metadata::text(obj, "name")))
    }

    /// Tries to commit a new object. Returns `None` if the name is already in use. After a successful commit, `obj` may
    /// be null, because its tree is freed early.
    async fn propose_new(&self, obj: &mut Value) -> Result<Option<WrittenObject>, Status> {
        let name = metadata::text(obj, "name").to_owned();
        let key = self.key(&name);
        if self.options.dry_run && self.server.storage.store.get(&key).is_some() {
            return Ok(None);
        }
        let charges = self.quota_delta(&name, Some(obj), None).await?;
        let allocations = allocator::Allocations::for_create(&self.server.storage, self.resource.def(), obj);
        if self.options.dry_run {
            allocations.preview(self.server, obj).await?;
            self.encode(obj).await?;
            return Ok(Some(WrittenObject { object: self.dry_run_object(obj, None), outcome: WriteOutcome::Created }));
        }
        loop {
            let (guards, ops) = allocations.assign_values(self.server, obj).await?;
            let (first_quota_index, ops) = append_charges(&charges, &guards, ops);
            let (mut encoded, unconverted) = (self.encode_within_limit(obj).await?, self.encode_unconverted(obj));
            let meta = std::mem::take(&mut encoded.metadata);
            // The JSON tree is much cheaper to free now than after the commit, by which time it is no longer in the CPU
            // cache. If the commit fails, the tree is rebuilt from its bytes. A custom resource cannot be rebuilt this
            // way, because its bytes may be in another version.
            let can_drop_tree = allocations.allocates_nothing() && !self.resource.def().is_custom();
            let tree_bytes = can_drop_tree.then(|| encoded.bytes.clone());
            if can_drop_tree {
                *obj = Value::Null;
            }
            let proposal = Proposal {
                key: key.clone(),
                expect: Expect::Absent,
                change: Mutation::Put(Box::new(encoded)),
                guards,
                ops,
                term: self.auth.term,
            };
            let outcome = commit(&self.server.storage, self.resource, proposal).await;
            if let Some(bytes) = tree_bytes.filter(|_| !matches!(outcome, Ok(CommitOutcome::Applied { .. }))) {
                *obj = rebuild_tree(&bytes)?;
            }
            match outcome? {
                CommitOutcome::Applied { entry: Some(entry), .. } => {
                    let object =
                        self.convert_for_response(self.object_from_entry(&entry, Arc::new(meta))?, unconverted).await;
                    return Ok(Some(WrittenObject { object, outcome: WriteOutcome::Created }));
                }
                CommitOutcome::Applied { entry: None, .. } => {
                    return Err(Status::internal("the store returned no object after a write"));
                }
                CommitOutcome::Conflict(_) => return Ok(None),
                CommitOutcome::GuardFailed(index) if index >= first_quota_index => {
                    return Err(charges.exceeded_status(
                        &self.server.storage,
                        index - first_quota_index,
                        self.resource.def(),
                        &name,
                    ));
                }
                CommitOutcome::GuardFailed(index) => allocations.handle_failed_guard(index, obj)?,
            }
        }
    }

    fn already_exists(&self, obj: &Value) -> Status {
        let def = self.resource.def();
        let name = metadata::text(obj, "name");
        let mut status = Status::already_exists(&def.group, &def.plural, name);
        if self.server.storage.kinds.by_plural(&def.group, &def.plural).is_some_and(|k| {
            k.cache
                .get(k.cache.keys().suffix(self.namespace, name).as_bytes())
                .is_some_and(|o| o.metadata.deletion_timestamp.is_some())
        }) {
            status.message = format!("object is being deleted: {}", status.message);
        }
        status
    }

    /// Updates one object. `change` is called again with the newest object after a conflict. If the object does not
    /// exist, `change` is called with `None` and returns the object to create, if the kind allows that.
    pub async fn update(&self, name: &str, change: &mut UpdateFn<'_>) -> Result<WrittenObject, Status> {
        let mut stored = self.read(name).await?;
        let mut has_reread = false;
        for _ in 0..MAX_UPDATE_ATTEMPTS {
            if let Some(old) = &mut stored {
                self.convert_stored(old).await?;
            }
            let new_state = change(stored.as_ref());
            let Some(old) = stored else {
                let mut obj = new_state?;
                // Permission to update or patch an object does not include permission to create it.
                let create = Verb::Create.as_str().into();
                self.server.access.check_access(&Attributes { verb: create, ..self.auth.attributes.clone() }).await?;
                // A resource version precondition does not apply to a new object.
                metadata::fields_mut(&mut obj).remove("resourceVersion");
                return self.create(obj).await;
            };
            let checked_object = old.object.clone();
            let attempt = match new_state {
                Ok(obj) => self.update_once(name, obj, old).await,
                Err(error) => Err(error),
            };
            match attempt {
                Ok(WriteAttempt::Done(written)) => return Ok(*written),
                Ok(WriteAttempt::Conflict(current)) => stored = current.map(|e| self.decode_entry(&e)).transpose()?,
                Err(e) if may_be_caused_by_lag(&e) && !has_reread => {
                    has_reread = true;
                    stored = self.read_if_changed(&checked_object, e).await?;
                }
                Err(e) => return Err(e),
            }
        }
        Err(retry_later())
    }

    async fn update_once(&self, name: &str, mut obj: Value, old: StoredObject) -> Result<WriteAttempt, Status> {
        let def = self.resource.def();
        let has_revision_precondition = self.check_preconditions(&obj, &old.object)?;
        metadata::check_name_and_set_namespace(&mut obj, self.namespace, name)?;
        metadata::keep_system_fields(&mut obj, &old.tree);
        reset_fields(def, self.subresource, &mut obj, &old.tree);
        self.update_managed_fields(&mut obj, Some(&old.tree))?;
        self.update_managers_of_other_versions(&mut obj, &old.tree).await?;
        let is_changed = self.mutate(Operation::Update, &mut obj, Some(&old.tree)).await?;
        metadata::keep_system_fields(&mut obj, &old.tree);
        if is_changed {
            reset_fields(def, self.subresource, &mut obj, &old.tree);
        }
        def.strategy.prepare(&self.context(), &mut obj, Some(&old.tree));
        self.validate(&obj, Some(&old.tree))?;
        self.check_escalation(&obj, Some(&old.tree)).await?;
        self.check_parameter_access(&obj, Some(&old.tree)).await?;
        self.run_validating_admission(Operation::Update, &obj, Some(&old.tree)).await?;
        let tracks_generation = self.subresource != "status" && def.strategy.tracks_generation(def);
        if tracks_generation && def.strategy.spec_changed(&obj, &old.tree) {
            let generation = metadata::number(&old.tree, "generation").unwrap_or_default() + 1;
            metadata::fields_mut(&mut obj).insert("generation".into(), generation.into());
        }
        if field_ownership::is_unchanged(&obj, &old.tree) && !self.is_stale(name) {
            return self.confirm_unchanged(&old.object, has_revision_precondition).await;
        }
        if self.completes_deletion(&obj) {
            return self.commit_delete(Some(obj), old).await;
        }
        self.commit_update(obj, old, has_revision_precondition).await
    }

    fn is_stale(&self, name: &str) -> bool {
        let (decoder, def) = (&self.resource.kind.decoder, self.resource.def());
        (def.encrypted || def.is_custom())
            && self.server.storage.store.get(&self.key(name)).is_some_and(|e| decoder.is_stale(&e))
    }

    /// Returns true if the object is being deleted and nothing delays the deletion any more.
    fn completes_deletion(&self, obj: &Value) -> bool {
        metadata::is_deleting(obj)
            && metadata::finalizers(obj).is_empty()
            && metadata::number(obj, "deletionGracePeriodSeconds").unwrap_or_default() == 0
            && !self.resource.def().strategy.blocks_deletion(obj)
    }

    /// Proposes a new state for a stored object. `has_revision_precondition` means that the client specified a resource
    /// version, so a conflict is returned to the client instead of being retried.
    ///
    /// JSON trees are dropped as early as possible: a tree takes ten times as much memory as its text, and many writes
    /// may wait for the store at the same time.
    pub(crate) async fn commit_update(
        &self,
        mut obj: Value,
        old: StoredObject,
        has_revision_precondition: bool,
    ) -> Result<WriteAttempt, Status> {
        let charges = self.quota_delta(&old.object.metadata.name, Some(&obj), Some(&old.tree)).await?;
        codec::keep_stored_template(self.resource.def(), &mut obj, &old.object.bytes);
        let allocations =
            allocator::Allocations::for_update(&self.server.storage, self.resource.def(), &obj, &old.tree);
        drop(old.tree);
        let old = old.object;
        if self.options.dry_run {
            allocations.preview(self.server, &mut obj).await?;
            self.encode(&obj).await?;
            return Ok(WriteAttempt::done(self.dry_run_object(&obj, Some(&old)), WriteOutcome::Updated));
        }
        loop {
            let (guards, ops) = allocations.assign_values(self.server, &mut obj).await?;
            let (first_quota_index, ops) = append_charges(&charges, &guards, ops);
            let (mut encoded, unconverted) = (self.encode_within_limit(&mut obj).await?, self.encode_unconverted(&obj));
            if allocations.allocates_nothing() {
                obj = Value::Null;
            }
            let meta = Arc::new(std::mem::take(&mut encoded.metadata));
            match self.propose(&old, Mutation::Put(Box::new(encoded)), guards, ops).await? {
                CommitOutcome::Applied { entry: Some(entry), .. } => {
                    let object = self.convert_for_response(self.object_from_entry(&entry, meta)?, unconverted).await;
                    return Ok(WriteAttempt::done(object, WriteOutcome::Updated));
                }
                CommitOutcome::Applied { entry: None, .. } => {
                    return Err(Status::internal("the store returned no object after a write"));
                }
                CommitOutcome::Conflict(_) if has_revision_precondition => return Err(self.conflict(&old)),
                CommitOutcome::Conflict(current) => return Ok(WriteAttempt::Conflict(current)),
                CommitOutcome::GuardFailed(index) if index >= first_quota_index => {
                    return Err(charges.exceeded_status(
                        &self.server.storage,
                        index - first_quota_index,
                        self.resource.def(),
                        &old.metadata.name,
                    ));
                }
                CommitOutcome::GuardFailed(_) if obj.is_null() => return Err(retry_later()),
                CommitOutcome::GuardFailed(index) => allocations.handle_failed_guard(index, &obj)?,
            }
        }
    }

    /// Proposes the deletion of a stored object. `final_state` is the object's state after the update that completed
    /// the deletion, if there was such an update.
    pub(super) async fn commit_delete(
        &self,
        final_state: Option<Value>,
        old: StoredObject,
    ) -> Result<WriteAttempt, Status> {
        let obj = final_state.as_ref().unwrap_or(&old.tree);
        if self.options.dry_run {
            return Ok(WriteAttempt::done(self.dry_run_object(obj, Some(&old.object)), WriteOutcome::Deleted));
        }
        let mut ops = allocator::Allocations::release(&self.server.storage, self.resource.def(), &old.tree);
        ops.extend(quota::QuotaDelta::of(self.server, self.kind_and_namespace(), None, Some(&old.tree))?.ops());
        let encoded = codec::encode(self.resource.def(), obj);
        drop((final_state, old.tree));
        match self.propose(&old.object, Mutation::Delete, Vec::new(), ops).await? {
            CommitOutcome::Applied { revision, .. } => {
                let bytes = codec::stamp(&encoded, revision);
                let object = Object { metadata: Arc::new(encoded.metadata), revision, bytes };
                Ok(WriteAttempt::done(object, WriteOutcome::Deleted))
            }
            CommitOutcome::Conflict(current) => Ok(WriteAttempt::Conflict(current)),
            CommitOutcome::GuardFailed(_) => Err(retry_later()),
        }
    }

    fn kind_and_namespace(&self) -> (&kybern_api::kind::KindDef, &str) {
        (self.resource.def(), self.namespace)
    }

    /// Returns the changes in quota usage that a write causes. If a quota seems to be exceeded, it is checked again
    /// with the latest state, because another server may just have released some usage.
    async fn quota_delta(
        &self,
        name: &str,
        new: Option<&Value>,
        old: Option<&Value>,
    ) -> Result<quota::QuotaDelta, Status> {
        let compute = || quota::QuotaDelta::of(self.server, self.kind_and_namespace(), new, old);
        let charges = compute()?;
        if charges.check(&self.server.storage, self.resource.def(), name).is_ok() {
            return Ok(charges);
        }
        self.server.storage.cache_barrier().await?;
        let charges = compute()?;
        charges.check(&self.server.storage, self.resource.def(), name)?;
        Ok(charges)
    }

    async fn propose(
        &self,
        old: &Object,
        change: Mutation,
        guards: Vec<Guard>,
        ops: Vec<Op>,
    ) -> Result<CommitOutcome, Status> {
        let key = self.key(&old.metadata.name);
        let expect = Expect::Revision(old.revision);
        commit(&self.server.storage, self.resource, Proposal { key, expect, change, guards, ops, term: self.auth.term })
            .await
    }

    /// Checks the UID and resource version in a body. Returns true if the body has a resource version.
    fn check_preconditions(&self, obj: &Value, old: &Object) -> Result<bool, Status> {
        let def = self.resource.def();
        let uid = metadata::text(obj, "uid");
        if !uid.is_empty() && uid != old.metadata.uid {
            let message =
                format!("Precondition failed: UID in precondition: {uid}, UID in object meta: {}", old.metadata.uid);
            return Err(Status::conflict(&def.group, &def.plural, &old.metadata.name, &message));
        }
        let parse_error = |revision: &str| {
            Status::new(Reason::Unknown, format!("strconv.ParseUint: parsing {revision:?}: invalid syntax"))
        };
        let revision: u64 = match metadata::text(obj, "resourceVersion") {
            "" => 0,
            revision => revision.parse().map_err(|_| parse_error(revision))?,
        };
        if revision != 0 && revision != old.revision {
            return Err(self.conflict(old));
        }
        Ok(revision != 0)
    }

    pub(super) fn conflict(&self, old: &Object) -> Status {
        let def = self.resource.def();
        let message = "the object has been modified; please apply your changes to the latest version and try again";
        Status::conflict(&def.group, &def.plural, &old.metadata.name, message)
    }

    /// Returns the admission pipeline, or `None` if the request has already passed admission.
    pub(super) fn admission(&self) -> Option<AdmissionPipeline<'_>> {
        (!self.admitted).then(|| AdmissionPipeline {
            server: self.server,
            auth: self.auth,
            resource: self.resource,
            def: self.resource.def(),
            subresource: self.subresource,
            namespace: self.namespace,
            dry_run: self.options.dry_run,
            options: self.raw_options,
        })
    }

    /// Runs mutating admission. Returns true if a webhook or a policy has changed the object.
    async fn mutate(&self, operation: Operation, obj: &mut Value, old: Option<&Value>) -> Result<bool, Status> {
        let Some(admission) = self.admission() else { return Ok(false) };
        let name = metadata::text(obj, "name").to_owned();
        admission.mutate(operation, &name, Some(obj), old).await
    }

    async fn run_validating_admission(
        &self,
        operation: Operation,
        obj: &Value,
        old: Option<&Value>,
    ) -> Result<(), Status> {
        let Some(admission) = self.admission() else { return Ok(()) };
        admission.validate(operation, metadata::text(obj, "name"), Some(obj), old).await
    }

    /// Checks that users do not grant permissions that they do not have themselves.
    async fn check_escalation(&self, obj: &Value, old: Option<&Value>) -> Result<(), Status> {
        let def = self.resource.def();
        let name = metadata::text(obj, "name");
        let write = RoleWrite {
            user: &self.auth.attributes.user,
            group: &def.group,
            resource: &def.plural,
            namespace: self.namespace,
            name,
            new: obj,
            old,
        };
        let (authorizer, objects) = (&self.server.access.authorizer, self.server.storage.kinds.as_ref());
        let check = |calls: &ExternalCalls<'_>| {
            authorizer.check_escalation(&write, &|attributes| calls.is_allowed(attributes), objects)
        };
        if self.server.access.resolve_decision(check).await.is_ok() {
            return Ok(());
        }
        self.server.storage.cache_barrier().await?;
        let decision = self.server.access.resolve_decision(check).await;
        decision.map_err(|message| Status::forbidden(&def.group, &def.plural, name, &message))
    }

    fn validate(&self, obj: &Value, old: Option<&Value>) -> Result<(), Status> {
        let def = self.resource.def();
        let context = self.context();
        let mut causes = Vec::new();
        kybern_api::validate::metadata(&context, obj, old, &mut causes);
        let warnings = def.strategy.validate_and_warn(&context, obj, old, &mut causes);
        if !causes.is_empty() {
            return Err(Status::invalid(&def.group, &def.kind, metadata::text(obj, "name"), causes));
        }
        self.auth.warn(warnings);
        self.auth.warn(kybern_api::validate::warnings(&context, obj, old));
        Ok(())
    }

    pub(super) fn context(&self) -> Context<'_> {
        let dual_stack = self.server.storage.ranges.services.v6.is_some();
        Context { def: self.resource.def(), subresource: self.subresource, now: self.auth.now, dual_stack }
    }

    /// Updates the managed fields, unless this is an apply, which has already updated them.
    fn update_managed_fields(&self, obj: &mut Value, old: Option<&Value>) -> Result<(), Status> {
        if self.options.applied {
            return Ok(());
        }
        field_ownership::update_managed_fields(
            self.resource,
            (&self.options.field_manager, self.subresource, self.auth.now),
            obj,
            old,
        )
    }

    /// Serialises an object for the store. If it would be too large, its managed fields are dropped, since they can be
    /// as large as the rest of the object. Server-side apply needs the managed fields, so an oversized apply fails
    /// instead, as in Kubernetes.
    async fn encode_within_limit(&self, obj: &mut Value) -> Result<Encoded, Status> {
        let encoded = self.encode(obj).await?;
        let is_too_large = encoded.bytes.len() > MAX_BYTES_WITH_MANAGED_FIELDS && !self.options.applied;
        if is_too_large && metadata::fields_mut(obj).remove("managedFields").is_some() {
            return self.encode(obj).await;
        }
        Ok(encoded)
    }

    pub(super) fn key(&self, name: &str) -> bytes::Bytes {
        self.resource.kind.cache.keys().object(self.namespace, name)
    }

    pub(super) fn decode_entry(&self, entry: &KeyValue) -> Result<StoredObject, Status> {
        let object = self.resource.decode(entry)?;
        let tree = self.stored_tree(&object)?;
        Ok(StoredObject { object, tree })
    }

    fn object_from_entry(&self, entry: &KeyValue, meta: Arc<kybern_api::object::ObjectMeta>) -> Result<Object, Status> {
        let bytes = self.resource.kind.decoder.bytes(entry).map_err(Status::internal)?;
        Ok(Object { metadata: meta, revision: entry.mod_revision, bytes })
    }

    /// Returns an object for the response to a dry run. A stored object keeps its revision, a new one has none.
    fn dry_run_object(&self, obj: &Value, old: Option<&Object>) -> Object {
        let encoded: Encoded = codec::encode(self.resource.def(), obj);
        let revision = old.map_or(0, |o| o.revision);
        let bytes = match old {
            Some(_) => codec::stamp(&encoded, revision),
            None => crate::registry::encryption::unstamped(&encoded.bytes),
        };
        Object { metadata: Arc::new(encoded.metadata), revision, bytes }
    }
}

/// Rebuilds the tree of a new object from its encoded bytes. Unlike the codec, this sets no defaults.
fn rebuild_tree(bytes: &[u8]) -> Result<Value, Status> {
    let mut tree: Value = serde_json::from_slice(bytes).map_err(|error| Status::internal(error.to_string()))?;
    metadata::fields_mut(&mut tree).remove("resourceVersion");
    codec::pack_managed_fields(&mut tree);
    Ok(tree)
}

/// Appends the quota operations to the allocation operations. Also returns the lowest `GuardFailed` index that refers
/// to a quota operation. That index counts the guards first, then the object's own operation, and then the allocations.
fn append_charges(charges: &quota::QuotaDelta, guards: &[Guard], mut ops: Vec<Op>) -> (usize, Vec<Op>) {
    let first_quota_index = guards.len() + 1 + ops.len();
    ops.extend(charges.ops());
    (first_quota_index, ops)
}

/// The result of one attempt to write an object.
pub(crate) enum WriteAttempt {
    /// The write is complete.
    Done(Box<WrittenObject>),
    /// Another write changed the object first. Contains the current entry, or `None` if the object was deleted.
    Conflict(Option<KeyValue>),
}

impl WriteAttempt {
    pub(super) fn done(object: Object, outcome: WriteOutcome) -> Self {
        Self::Done(Box::new(WrittenObject { object, outcome }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn rebuilt_tree_equals_the_tree_that_was_encoded() {
        let def = kybern_api::kinds::find("", "pods").expect("pods are in the table");
        let entry = json!({"manager": "m", "operation": "Update", "fieldsV1": {"f:spec": {"k:{\"name\":\"c\"}": {}}}});
        let mut tree = json!({
            "metadata": {"name": "a-x", "generateName": "a-", "managedFields": [entry]},
            "spec": {"containers": [{"name": "c", "tty": false}], "priority": 0},
        });
        codec::pack_managed_fields(&mut tree);
        assert_eq!(rebuild_tree(&codec::encode(def, &tree).bytes).expect("a tree"), tree);
    }
}
