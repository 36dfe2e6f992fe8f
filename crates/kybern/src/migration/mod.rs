//! Migrates clusters from Kubernetes to Kybern and back, using etcd snapshots.
//!
//! [`source`] opens the snapshot to import, [`import`] creates the data of a new cluster from it, and [`export`] writes
//! an etcd snapshot. [`selection`] decides which objects are migrated.

mod definition;
pub mod encryption;
pub mod export;
pub mod files;
pub mod import;
pub mod report;
mod secretbox;
mod selection;
pub mod source;
#[cfg(test)]
mod tests;
