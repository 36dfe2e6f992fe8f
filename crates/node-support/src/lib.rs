//! Helpers that the node's crates share: [`inotify`] reports file changes, and [`unix_socket`] listens on and connects
//! to Unix sockets. [`testing`] has helpers for their tests.

pub mod inotify;
pub mod testing;
pub mod unix_socket;
