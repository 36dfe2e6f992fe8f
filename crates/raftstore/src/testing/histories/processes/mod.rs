//! Records and checks operation histories on real Raft members. Each member is a process in its own network namespace,
//! and uses RocksDB on a real disk, TLS and the kernel's network stack. Clients reach the members through Unix sockets,
//! which network partitions do not affect.
//!
//! Power loss is simulated: [`sync`] records what each process has synced, and after the process is killed, its files
//! are truncated to the synced length. This is an exact model for RocksDB, which only appends to files and syncs a file
//! before relying on it. Unlike a FUSE file system, this approach needs neither a driver nor a copy of the page cache.

mod cluster;
mod faults;
mod hosts;
mod member;
mod sync;
mod tests;
