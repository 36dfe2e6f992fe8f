//! Commits writes, and is the only module that calls `Store::txn`. A write to an object succeeds only if the object
//! still has the revision that was read.

use crate::error::from_store_error;
use crate::registry::keys::Keys;
use crate::registry::kinds::Resource;
use crate::state::ServerState;
use crate::storage::Storage;
use bytes::Bytes;
use kybern_api::codec::EncodedObject;
use kybern_api::error::Status;
use kybern_store::model::{Guard, KeyValue, Op, Txn, TxnOutcome};
use kybern_store::store::Error as StoreError;

/// The precondition of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Precondition {
    /// The key does not exist.
    Absent,
    /// The object still has the revision that was read.
    Revision(u64),
}

/// The change to the object.
#[derive(Debug)]
pub enum Mutation {
    /// The object is created or replaced with this state. The parsed metadata is not used.
    Put(Box<EncodedObject>),
    /// The object is deleted.
    Delete,
}

/// A change to one object, with any other guards and operations that belong in the same transaction.
#[derive(Debug)]
pub struct Proposal {
    /// The object's key.
    pub key: Bytes,
    /// The precondition for the object's key.
    pub precondition: Precondition,
    /// The change.
    pub change: Mutation,
    /// Additional guards.
    pub guards: Vec<Guard>,
    /// Additional operations, which allocate or release addresses and ports, and update quota counters.
    pub ops: Vec<Op>,
    /// The Raft term in which the write must commit, or 0 for any term.
    pub term: u64,
}

/// The result of a proposal.
#[derive(Debug)]
pub enum CommitOutcome {
    /// The proposal was applied.
    Applied {
        /// The object as stored, or `None` after a deletion.
        entry: Option<KeyValue>,
        /// The transaction's revision.
        revision: u64,
    },
    /// The precondition failed; this is the stored object, if any.
    Conflict(Option<KeyValue>),
    /// One of the additional guards failed; this is its index in `Proposal::guards`.
    GuardFailed(usize),
}

/// Proposes the change and waits until it is durable and applied on this server.
pub async fn commit(storage: &Storage, resource: &Resource, proposal: Proposal) -> Result<CommitOutcome, Status> {
    let def = resource.def();
    let Proposal { key, precondition, change, guards: extra_guards, ops: extra_ops, term } = proposal;
    let object_guard = match precondition {
        Precondition::Absent => Guard::Absent(key.clone()),
        Precondition::Revision(revision) => Guard::Revision(key.clone(), revision),
    };
    let object_op = match change {
        Mutation::Delete => Op::Delete(key.clone()),
        Mutation::Put(encoded) => {
            // The store cannot write the revision into an encrypted value, so the revision is added after decryption
            // instead.
            let revision_offset = (!def.encrypted).then_some(encoded.revision_offset);
            let value = resource.kind.decoder.encrypt(&key, encoded.bytes).map_err(Status::internal)?;
            Op::Put { key: key.clone(), value, revision_offset, lease: 0, ttl: def.ttl }
        }
    };
    let mut guards = Vec::with_capacity(1 + extra_guards.len());
    guards.push(object_guard);
    guards.extend(extra_guards);
    let mut ops = Vec::with_capacity(1 + extra_ops.len());
    ops.push(object_op);
    ops.extend(extra_ops);
    let txn = Txn { guards, ops, term };
    match storage.store.txn(txn).await.map_err(from_store_error)? {
        TxnOutcome::Applied { revision, changed, .. } => {
            Ok(CommitOutcome::Applied { entry: changed.into_iter().next().flatten(), revision })
        }
        TxnOutcome::GuardFailed { index: 0, current, .. } => Ok(CommitOutcome::Conflict(current)),
        TxnOutcome::GuardFailed { index, .. } => Ok(CommitOutcome::GuardFailed(index - 1)),
    }
}

/// The key prefix for the leases of the live servers. Each key ends in a server's advertised address, and its value is
/// the server's member ID.
pub const SERVER_LEASES: &[u8] = b"/servers/";

/// Returns the key prefixes of the servers' and the nodes' leases.
pub fn lease_prefixes() -> Vec<Bytes> {
    let node_leases = Keys::new("coordination.k8s.io", "leases", true).object_key("kube-node-lease", "");
    vec![Bytes::from_static(SERVER_LEASES), node_leases]
}

/// Renews this server's lease, which expires after `ttl` seconds.
pub async fn update_lease(server: &ServerState, ttl: u64) -> Result<(), StoreError> {
    let value = Bytes::from(server.config.member_id.to_string());
    let put = Op::Put { key: lease_key(server), value, revision_offset: None, lease: 0, ttl: Some(ttl) };
    let write = |guards| server.storage.store.txn(Txn { guards, ops: vec![put.clone()], term: 0 });
    // A guard would repeat the key in every log entry, so it is added only when the disks are full. The store then
    // accepts a write only if a guard shows that the key exists.
    match write(Vec::new()).await {
        Err(StoreError::NoSpace) => match write(vec![Guard::Present(lease_key(server))]).await? {
            TxnOutcome::Applied { .. } => Ok(()),
            TxnOutcome::GuardFailed { .. } => Err(StoreError::NoSpace),
        },
        result => result.map(drop),
    }
}

/// Removes this server's lease when it stops.
pub async fn remove_lease(server: &ServerState) -> Result<(), StoreError> {
    let ops = vec![Op::Delete(lease_key(server))];
    server.storage.store.txn(Txn { guards: Vec::new(), ops, term: 0 }).await.map(drop)
}

fn lease_key(server: &ServerState) -> Bytes {
    Bytes::from([SERVER_LEASES, server.config.advertise_address.to_string().as_bytes()].concat())
}

/// Commits a transaction that repairs an address or port allocation. Returns false if one of its guards failed.
///
/// # Errors
/// If the store does not respond.
pub async fn commit_repair(storage: &Storage, txn: Txn) -> Result<bool, Status> {
    Ok(matches!(storage.store.txn(txn).await.map_err(from_store_error)?, TxnOutcome::Applied { .. }))
}
