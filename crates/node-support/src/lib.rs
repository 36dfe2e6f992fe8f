//! Helpers that the node's crates share: [`supervise`] restarts tasks that panic, [`inotify`] reports file changes, and
//! [`unix_socket`] listens on and connects to Unix sockets. [`testing`] has helpers for their tests.

pub mod inotify;
pub mod supervise;
pub mod testing;
pub mod unix_socket;
