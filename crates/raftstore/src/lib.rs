//! A replicated key-value store with revisions, like etcd, built on openraft and RocksDB.
//!
//! The store never parses a Kubernetes object. It handles only keys and opaque values. To embed the resource version in
//! a value, the caller passes an offset at which the store inserts the revision's digits.
//!
//! Entry points: [`store::Store`] (the trait), [`node::RaftStore`] (a member, which creates or joins a cluster),
//! [`memory::MemoryStore`] (an in-memory reference implementation of the trait), [`backup`] (saves snapshots and
//! creates new clusters from them), [`recovery`] (creates a new cluster from the data of one member).
//!
//! Invariants:
//! - A write is acknowledged only after a quorum of members has synced it to disk.
//! - The revision increases by one with every committed transaction that modifies a key, and never decreases.
//! - `state_machine` is deterministic: it depends on no clock, randomness or hash map order.
//! - A watch delivers every event under its prefix exactly once and in order, or ends with an error.
//! - A transaction whose outcome is unknown is never proposed again.
//! - Heartbeats and elections do not depend on the caller's threads (see `runtime`).

mod applied_rows;
pub mod backup;
mod barrier;
mod batch;
mod column_families;
mod commit_delay;
mod config;
mod context;
mod data_dir;
mod data_health;
mod disk;
mod disk_space;
mod elections;
mod expire;
mod forward;
#[cfg(test)]
mod fuzz;
mod handshakes;
#[cfg(test)]
mod histories;
mod known_bugs;
mod leadership;
mod log;
mod membership;
pub mod memory;
mod metrics;
pub mod model;
mod net;
pub mod node;
mod pending;
mod propose;
mod purge;
pub mod recovery;
#[cfg(test)]
mod released_formats;
mod renewals;
mod replay_window;
mod replica;
mod reports;
mod runtime;
#[cfg(test)]
mod simulation;
mod state_machine;
#[cfg(test)]
mod storage_suite;
pub mod store;
pub mod tls_listener;
mod types;
mod watch_hub;
mod witness;
mod witness_messages;

pub use data_health::DataComparison;
pub use disk_space::{DiskProbe, DiskReserve, DiskUsage, FullDisks, disk_usage};
pub use replay_window::Retention;
pub use reports::{MemberReports, WitnessLog};
pub use types::{Member, MemberId, MemberInfo};
pub use witness_messages::{MessageError, MessageHandler};
