//! Tests the etcd API over real connections, backed by an in-memory store. The expected responses and messages match
//! etcd 3.5. `tests/e2e/tests/etcdctl.rs` compares them with a running etcd.
//!
//! Names such as K7 and W4 stand for guarantees of etcd's contract: K5, K6 and K7 (revisions, counts, compaction) are
//! tested in `ranges`, K2 and K4 (atomic transactions, no gaps) in `transactions`, W1 to W12 in `watches`.

mod cluster;
mod leases;
mod malformed;
mod permissions;
mod ranges;
mod support;
mod transactions;
mod watches;
