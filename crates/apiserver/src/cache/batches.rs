//! The most recently encoded batches of watch events. Watchers that are woken together usually send the same events, so
//! the first one assembles the batch and the others share it.

use crate::cache::watcher::WatcherEvent;
use crate::cache::window::{Change, FrameKey};
use bytes::Bytes;
use kybern_api::object::EventType;
use parking_lot::RwLock;
use std::collections::VecDeque;
use std::sync::{Arc, Weak};

/// Number of batches that are kept for a kind.
const MAX_BATCHES: usize = 4;
/// Batches that are larger than this many bytes are not kept.
const MAX_BATCH_BYTES: usize = 256 << 10;

/// The recent batches of one kind, newest first.
#[derive(Debug, Default)]
pub(crate) struct BatchCache {
    batches: RwLock<VecDeque<Batch>>,
}

#[derive(Debug)]
struct Batch {
    /// Changes are identified by address. A weak reference reserves the address without keeping the objects in memory.
    frames: Vec<(FrameKey, Weak<Change>)>,
    bytes: Bytes,
}

impl Batch {
    fn consists_of(&self, events: &[WatcherEvent], frame_key: impl Fn(EventType) -> FrameKey) -> bool {
        self.frames.len() == events.len()
            && self.frames.iter().zip(events).all(|((key, cached_change), event)| match event {
                WatcherEvent::Change(event_type, change) => {
                    std::ptr::eq(cached_change.as_ptr(), Arc::as_ptr(change)) && *key == frame_key(*event_type)
                }
                WatcherEvent::Initial(_) | WatcherEvent::Bookmark(..) => false,
            })
    }
}

impl BatchCache {
    /// Returns the batch that consists of exactly `events`, in the format that `frame_key` describes.
    pub(crate) fn get(&self, events: &[WatcherEvent], frame_key: impl Fn(EventType) -> FrameKey) -> Option<Bytes> {
        let batches = self.batches.read();
        batches.iter().find(|batch| batch.consists_of(events, &frame_key)).map(|batch| batch.bytes.clone())
    }

    /// Keeps `bytes` as the encoding of `events`, unless it is too large or one of the events is not a change.
    pub(crate) fn insert(&self, events: &[WatcherEvent], frame_key: impl Fn(EventType) -> FrameKey, bytes: &Bytes) {
        if bytes.len() > MAX_BATCH_BYTES {
            return;
        }
        let frames = events.iter().map(|event| match event {
            WatcherEvent::Change(event_type, change) => Some((frame_key(*event_type), Arc::downgrade(change))),
            WatcherEvent::Initial(_) | WatcherEvent::Bookmark(..) => None,
        });
        let Some(frames) = frames.collect::<Option<Vec<_>>>() else { return };
        let mut batches = self.batches.write();
        batches.truncate(MAX_BATCHES - 1);
        batches.push_front(Batch { frames, bytes: bytes.clone() });
    }

    /// Drops all batches.
    pub(super) fn clear(&self) {
        self.batches.write().clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(event_type: EventType) -> FrameKey {
        FrameKey { event_type, kind_id: 0, version: 0, representation: 0 }
    }

    fn change() -> Arc<Change> {
        Arc::new(Change::new(Bytes::from_static(b"a"), None, None, 1))
    }

    fn added(change: &Arc<Change>) -> WatcherEvent {
        WatcherEvent::Change(EventType::Added, Arc::clone(change))
    }

    #[test]
    fn a_batch_is_shared_only_for_the_same_events_in_the_same_format() {
        let (cache, bytes) = (BatchCache::default(), Bytes::from_static(b"batch"));
        let (first, second) = (change(), change());
        let events = [added(&first), added(&second)];
        cache.insert(&events, key, &bytes);
        assert_eq!(cache.get(&events, key), Some(bytes));
        assert_eq!(cache.get(&events, |event_type| FrameKey { version: 1, ..key(event_type) }), None);
        for other_events in [
            vec![added(&first)],
            vec![added(&second), added(&first)],
            vec![added(&first), added(&change())],
            vec![added(&first), WatcherEvent::Change(EventType::Modified, Arc::clone(&second))],
            vec![added(&first), WatcherEvent::Bookmark(1, false)],
        ] {
            assert_eq!(cache.get(&other_events, key), None, "{other_events:?}");
        }
    }

    #[test]
    fn only_a_few_small_batches_are_kept() {
        let (cache, events) = (BatchCache::default(), [added(&change())]);
        cache.insert(&events, key, &Bytes::from(vec![0; MAX_BATCH_BYTES + 1]));
        assert_eq!(cache.get(&events, key), None);
        cache.insert(&events, key, &Bytes::new());
        for _ in 0..MAX_BATCHES {
            assert!(cache.get(&events, key).is_some());
            cache.insert(&[added(&change())], key, &Bytes::new());
        }
        assert_eq!(cache.get(&events, key), None);
    }
}
