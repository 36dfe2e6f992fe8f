//! Reads a member's data from its directory, whether or not the member is running. Writes nothing, so it also works on
//! a full or read-only disk.

use crate::backup::StoreSnapshot;
use crate::config::StartError;
use crate::consensus::data_health::recorded_damage;
use crate::consensus::types::{Member, Membership};
use crate::disk::column_families::{Identity, WITNESS_FORMAT, open_read_only};
use crate::model::KeyValue;
use crate::node::{damaged_error, read_identity};
use crate::state_machine::load::{apply_log, load_state};
use crate::state_machine::state::State;
use crate::store::View;
use rocksdb::DB;
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

/// Number of attempts to read the directory. An attempt fails if a running member replaces files before they are opened
/// here; the next attempt then finds the new files.
const READ_ATTEMPTS: usize = 5;

/// All keys that one member stores, together with its addresses and the ID of its cluster.
pub struct MemberData {
    /// The cluster's ID.
    pub cluster: String,
    /// The member's addresses.
    pub member: Member,
    /// Set if the member refuses all requests because its data differs from the other members' data. Contains the
    /// reason.
    pub damage: Option<String>,
    state: State,
}

impl MemberData {
    /// Reads a data directory. Returns `None` if it holds no data.
    ///
    /// All entries in the member's log count as committed, as if it were the next leader. The result therefore contains
    /// every write that this member has on disk, possibly including some that were never acknowledged. Writes that only
    /// other members have are missing.
    ///
    /// # Errors
    /// `Open`, `NewerFormat` or `Damaged`. `WrongRole` if the directory belongs to a witness (a member that stores no
    /// keys).
    pub fn read(data_dir: &Path) -> Result<Option<Self>, StartError> {
        let mut result = read_once(data_dir);
        for _ in 1..READ_ATTEMPTS {
            if result.is_ok() {
                break;
            }
            result = read_once(data_dir);
        }
        result
    }

    /// Returns the key-value pair for `key`, if it exists.
    pub fn get(&self, key: &[u8]) -> Option<KeyValue> {
        self.state.get(key)
    }

    /// Returns all keys, for a backup.
    pub fn snapshot(&self) -> StoreSnapshot {
        StoreSnapshot::new(&self.state)
    }
}

fn read_once(data_dir: &Path) -> Result<Option<MemberData>, StartError> {
    // Every RocksDB database has a file called `CURRENT`, which names its manifest.
    if !data_dir.join("CURRENT").exists() {
        return Ok(None);
    }
    let db = open_with_all_rows(data_dir, open_read_only)?;
    let Some(identity) = read_server_identity(&db, data_dir)? else { return Ok(None) };
    let damage = recorded_damage(&db).map_err(|error| damaged_error(data_dir, error))?;
    let (state, membership) = read_state(&db).map_err(|error| damaged_error(data_dir, error))?;
    let member = membership.get_node(&identity.member).cloned().unwrap_or_default();
    Ok(Some(MemberData { cluster: identity.cluster, member, damage, state }))
}

/// Opens a database that a running member may be writing to. Fails if the opened copy might be missing rows.
///
/// RocksDB first lists the SST files and then the write-ahead logs. If the member flushes in between, it deletes a log
/// whose rows are now only in a new SST file. Without a check for deleted logs, those rows would be silently missing.
fn open_with_all_rows(
    data_dir: &Path,
    open: impl FnOnce(&Path) -> Result<DB, rocksdb::Error>,
) -> Result<DB, StartError> {
    let open_error = |reason: String| StartError::Open { path: data_dir.to_owned(), reason };
    let list_logs = || write_ahead_logs(data_dir).map_err(|error| open_error(error.to_string()));
    let logs_before = list_logs()?;
    let db = open(data_dir).map_err(|error| open_error(error.to_string()))?;
    if logs_before.is_subset(&list_logs()?) {
        Ok(db)
    } else {
        Err(open_error("its files changed while they were being read; try again".into()))
    }
}

fn write_ahead_logs(data_dir: &Path) -> io::Result<BTreeSet<PathBuf>> {
    let files = std::fs::read_dir(data_dir)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    Ok(files.into_iter().filter(|file| file.extension().is_some_and(|extension| extension == "log")).collect())
}

/// Returns the identity of the server that owns a database, if one is recorded.
///
/// # Errors
/// Fails if the identity cannot be read, or if the owner is a witness, which has no keys.
pub(crate) fn read_server_identity(db: &DB, data_dir: &Path) -> Result<Option<Identity>, StartError> {
    let identity = read_identity(db, data_dir)?;
    if identity.as_ref().is_some_and(|identity| identity.format == WITNESS_FORMAT) {
        return Err(StartError::WrongRole { path: data_dir.to_owned(), found: "a witness" });
    }
    Ok(identity)
}

/// Returns the state and the membership as of the last log entry.
fn read_state(db: &DB) -> io::Result<(State, Membership)> {
    let (state, applied) = load_state(db)?;
    let (state, membership, _) = apply_log(db, state, applied)?;
    Ok((state, membership))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::column_families::{self, meta};
    use tempfile::TempDir;

    #[test]
    fn a_flush_while_the_database_is_being_opened_is_detected() {
        let dir = TempDir::new().unwrap();
        // Each start flushes the previous run's rows from the write-ahead log to an SST file.
        let run_member = || column_families::open(dir.path()).unwrap().put(meta::VOTE, b"1").unwrap();
        run_member();
        let db = open_with_all_rows(dir.path(), open_read_only).unwrap();
        assert_eq!(db.get(meta::VOTE).unwrap().as_deref(), Some(&b"1"[..]));
        let open_during_flush = |path: &Path| {
            run_member();
            open_read_only(path)
        };
        assert!(matches!(open_with_all_rows(dir.path(), open_during_flush), Err(StartError::Open { .. })));
    }
}
