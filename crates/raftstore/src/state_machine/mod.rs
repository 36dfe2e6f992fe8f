//! The replicated state machine.
//!
//! [`state`] holds all keys in an immutable map, and [`apply`] applies transactions to it. Both are deterministic, so
//! all members produce the same state. [`applier`] connects them to openraft, [`load`] reads the state from disk,
//! [`snapshot`] transfers a state between members, and [`event_retention`] limits the events kept on disk.

pub(crate) mod applier;
pub(crate) mod apply;
mod event_retention;
pub(crate) mod expire;
pub(crate) mod load;
#[cfg(test)]
mod model_test;
pub(crate) mod replay_window;
pub(crate) mod replica;
pub(crate) mod snapshot;
pub(crate) mod state;
pub(crate) mod watch_hub;
