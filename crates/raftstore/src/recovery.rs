//! Creates a new cluster from the data of one member, after a majority of the members has been lost permanently.
//!
//! All entries in the member's log are applied, although some may not have been committed. This ensures that no
//! acknowledged write in the log is lost, and it is safe because a write with an unknown outcome is allowed to take
//! effect. As after a restore from a backup, the new cluster has a new ID, and all revisions are raised above any that
//! the old cluster could have reached.

use crate::backup::{self, StoreBuilder};
use crate::config::StartError;
use crate::consensus::data_health::recorded_damage;
use crate::consensus::membership::members_of;
use crate::consensus::types::{LogId, MemberId, MemberInfo, Membership};
use crate::disk::Database;
use crate::disk::data_dir::read_server_identity;
use crate::metrics::Metrics;
use crate::model::{KeyValue, Revision};
use crate::node::{RaftStore, damaged_error, open_database};
use crate::state_machine::load::{LoadedState, apply_log, load};
use crate::state_machine::state::State;
use crate::store::View;
use prometheus_client::registry::Registry;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A position in the log. The member whose last entry has the highest position has the newest data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogPosition {
    /// Term of the leader that wrote the entry.
    pub term: u64,
    /// Index of the entry.
    pub index: u64,
}

/// The data of a stopped member.
pub struct StoppedMember {
    path: PathBuf,
    cluster: String,
    id: MemberId,
    last_log_id: LogId,
    membership: Membership,
    state: State,
    /// The number that prefixes the current state's rows on disk. A new state is written under the next number.
    generation: u32,
    damage: Option<String>,
}

impl StoppedMember {
    /// Reads a data directory without changing its data.
    ///
    /// # Errors
    /// If there is no data, if the data is damaged or belongs to a witness, or if a running member is using it.
    pub fn open(data_dir: &Path) -> Result<Self, StartError> {
        let uninitialized = || StartError::Uninitialized(data_dir.to_owned());
        // Check that there is a database first, because `open_database` would create one.
        RaftStore::identity(data_dir)?.ok_or_else(uninitialized)?;
        let db = open_database(data_dir, crate::WRITE_BUFFER_BYTES)?;
        let identity = read_server_identity(&db, data_dir)?.ok_or_else(uninitialized)?;
        let damage = recorded_damage(&db).map_err(|error| damaged_error(data_dir, error))?;
        let disk = Database::start(db, Metrics::new(&mut Registry::default()));
        let disk = disk.map_err(|error| damaged_error(data_dir, error))?;
        let replay_window_bytes = 0;
        let LoadedState { state, applied, .. } =
            load(&disk, replay_window_bytes).map_err(|error| damaged_error(data_dir, error))?;
        let generation = applied.generation;
        let replay_result = apply_log(disk.db(), state, applied).map_err(|error| damaged_error(data_dir, error))?;
        let (state, membership, last_log_id) = replay_result;
        let last_log_id = last_log_id.ok_or_else(uninitialized)?;
        Ok(Self {
            path: data_dir.to_owned(),
            cluster: identity.cluster,
            id: identity.member,
            last_log_id,
            membership,
            state,
            generation,
            damage,
        })
    }

    /// Returns the ID of the member's cluster.
    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    /// Returns the member's ID.
    pub fn id(&self) -> MemberId {
        self.id
    }

    /// Returns the position of the last entry in the member's log.
    pub fn last_entry(&self) -> LogPosition {
        LogPosition { term: self.last_log_id.leader_id.term, index: self.last_log_id.index }
    }

    /// If the member refused all requests because its data differed from the other members' data, returns the reason.
    pub fn damage(&self) -> Option<&str> {
        self.damage.as_deref()
    }

    /// Returns the members of the cluster, according to this member's log.
    pub fn members(&self) -> Vec<MemberInfo> {
        members_of(&self.membership)
    }

    /// Returns all keys.
    pub fn view(&self) -> Arc<dyn View> {
        Arc::new(self.state.clone())
    }

    /// Rewrites the directory so that this member becomes the only member of a new cluster. Only the keys for which
    /// `keep` returns true remain, and `revision_bump` is added to every revision. `cluster` is the new cluster's ID,
    /// which must be visible ASCII. If the rewrite fails, the old data stays valid.
    ///
    /// # Errors
    /// The errors of [`StoreBuilder`].
    pub fn recover(
        self,
        cluster: &str,
        revision_bump: Revision,
        keep: impl Fn(&KeyValue) -> bool,
    ) -> Result<(), backup::Error> {
        let mut builder = StoreBuilder::open(&self.path, revision_bump, self.generation + 1)?;
        for kv in self.state.map.values().filter(|kv| keep(kv)) {
            builder.add(KeyValue::clone(kv))?;
        }
        builder.finish(cluster, self.state.revision)
    }
}
