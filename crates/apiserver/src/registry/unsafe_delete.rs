//! Deletes an object that cannot be decoded, for example because its encryption key is lost. Such an object makes all
//! lists that cover it fail, and a normal deletion cannot read it.
//!
//! As in Kubernetes, this skips admission and finalizers, so it needs an additional permission.

use crate::error::retry_later;
use crate::registry::commit::{CommitOutcome, Mutation, Precondition, Proposal, commit};
use crate::registry::quota::{QuotaDelta, ops_for_undecodable_quota};
use crate::registry::quota_cache::last_decodable_tree;
use crate::registry::writer::ObjectWriter;
use crate::request::write_options::DeleteOptions;
use kybern_api::attributes::Attributes;
use kybern_api::error::Status;
use kybern_json::Value;
use kybern_store::model::{KeyValue, Op};

/// The user needs permission for this verb, in addition to `delete`.
const UNSAFE_DELETE_VERB: &str = "unsafe-delete-ignore-read-errors";

impl ObjectWriter<'_> {
    /// If the object cannot be decoded, deletes it and returns true. Otherwise does nothing and returns false.
    ///
    /// # Errors
    /// 403 if the user lacks the permission, and 400 if the options have a precondition.
    pub(crate) async fn delete_if_undecodable(&self, name: &str, options: &DeleteOptions) -> Result<bool, Status> {
        let attributes = Attributes { verb: UNSAFE_DELETE_VERB.into(), ..Attributes::clone(&self.auth.attributes) };
        self.server.access.check_access(&attributes).await?;
        let (storage, key) = (&self.server.storage, self.key(name));
        storage.cache_barrier().await?;
        let Some(entry) = storage.store.get(&key).filter(|entry| self.decode_entry(entry).is_err()) else {
            return Ok(false);
        };
        if options.uid.is_some() || options.revision.is_some() {
            return Err(Status::bad_request("preconditions cannot be checked for an object that cannot be decoded"));
        }
        if options.dry_run {
            return Ok(true);
        }
        let mut ops = self.quota_release_ops(&entry);
        ops.extend(ops_for_undecodable_quota(storage, (self.resource.def(), self.namespace), &entry.key));
        let proposal = Proposal {
            key,
            precondition: Precondition::Revision(entry.mod_revision),
            change: Mutation::Delete,
            guards: Vec::new(),
            ops,
            term: self.auth.term,
        };
        match commit(storage, self.resource, proposal).await? {
            CommitOutcome::Applied { .. } => Ok(true),
            CommitOutcome::Conflict(_) | CommitOutcome::GuardFailed(_) => Err(retry_later()),
        }
    }

    /// Returns the operations that subtract the object's usage from its namespace's quotas. The quota controller may
    /// never have seen the object, and would then not correct the counters after the deletion.
    fn quota_release_ops(&self, entry: &KeyValue) -> Vec<Op> {
        let def = self.resource.def();
        // If the usage depends on the object's content, the object counts only with its last decodable state.
        let counted_state = match def.strategy.usage_varies() {
            true => last_decodable_tree(&self.resource.kind, entry),
            false => Some(Value::Null),
        };
        let quota_delta = QuotaDelta::of(self.server, (def, self.namespace), None, counted_state.as_ref());
        quota_delta.ops().collect()
    }
}
