//! The watch cache: the stored objects of each kind, ready for lists and watches. The encoded objects are
//! shared, not copied.
//!
//! One task ([`reflector`]) watches the store and applies every revision in order to the caches of the affected kinds.
//! Then it advances the revision that all caches share, so that unchanged kinds also count as up to date.

mod batches;
pub mod kind;
mod lister;
mod notifier;
pub mod objects;
pub mod reflector;
pub mod selector;
pub mod watcher;
pub mod window;

pub use kind::{KindCache, Snapshot};
pub use reflector::Caches;
pub use selector::Selector;
pub use watcher::{Watcher, WatcherEvent};
pub use window::{Change, FrameKey};
