//! Converts watch events to the version of the request. Selectors are evaluated on the converted objects.

use super::Converter;
use crate::cache::selector::Selector;
use crate::cache::{Change, Watcher, WatcherEvent};
use crate::registry::kinds::Resource;
use kybern_api::error::Status;
use kybern_api::object::Object;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// Watches a resource in one API version.
pub struct ResourceWatcher {
    /// Watches the stored objects.
    watcher: Watcher,
    /// Converts and filters the objects. Set only for kinds that have a conversion webhook.
    conversion: Option<WatchConversion>,
}

impl std::fmt::Debug for ResourceWatcher {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ResourceWatcher").field("watcher", &self.watcher).finish_non_exhaustive()
    }
}

impl ResourceWatcher {
    /// Creates a watch. If `conversion` is set, `watcher` must select all objects.
    pub(crate) fn new(watcher: Watcher, conversion: Option<WatchConversion>) -> Self {
        Self { watcher, conversion }
    }

    /// Waits until there is at least one event, and appends the next events to `out`. Returns false when the watch has
    /// ended.
    ///
    /// # Errors
    /// The same errors as [`Watcher::next`], and 500 if an object cannot be converted.
    pub async fn next(&mut self, out: &mut Vec<WatcherEvent>) -> Result<bool, Status> {
        while self.watcher.next(out).await? {
            let Some(conversion) = &self.conversion else { return Ok(true) };
            match conversion.stop.run_until_cancelled(conversion.convert(out)).await {
                Some(converted) => converted?,
                None => return Ok(false),
            }
            if !out.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Converts the events of one watch.
pub(crate) struct WatchConversion {
    pub(crate) converter: Arc<Converter>,
    pub(crate) resource: Resource,
    /// The watch's selector, which is applied after conversion.
    pub(crate) selector: Selector,
    /// Cancelled to end the watch.
    pub(crate) stop: CancellationToken,
}

impl WatchConversion {
    /// Converts the objects in `events`, and removes the events that do not match this watch's selector.
    ///
    /// # Errors
    /// 500 if an object cannot be converted.
    async fn convert(&self, events: &mut Vec<WatcherEvent>) -> Result<(), Status> {
        events.retain(|event| self.matches_name(event));
        let mut stored_objects = Vec::new();
        for event in events.iter() {
            match event {
                WatcherEvent::Initial(object) => stored_objects.push(object.clone()),
                WatcherEvent::Change(_, change) => stored_objects.extend(current_and_previous(change).cloned()),
                WatcherEvent::Bookmark(..) => {}
            }
        }
        if stored_objects.is_empty() {
            return Ok(());
        }
        let mut converted = self.converter.convert_objects(&self.resource, stored_objects).await?.into_iter();
        let selected = std::mem::take(events).into_iter().filter_map(|event| self.filter_event(event, &mut converted));
        *events = selected.collect();
        Ok(())
    }

    /// Returns false if the selector requires a different name. Such an event can be dropped without conversion,
    /// because names are the same in all versions.
    fn matches_name(&self, event: &WatcherEvent) -> bool {
        let Some(name) = self.selector.name() else { return true };
        match event {
            WatcherEvent::Initial(object) => object.metadata.name == name,
            WatcherEvent::Change(_, change) => current_and_previous(change).any(|object| object.metadata.name == name),
            WatcherEvent::Bookmark(..) => true,
        }
    }

    /// Returns the event for this watch, or `None` if it does not match. Takes the event's objects from
    /// `converted`.
    fn filter_event(&self, event: WatcherEvent, converted: &mut impl Iterator<Item = Object>) -> Option<WatcherEvent> {
        match event {
            WatcherEvent::Initial(_) => {
                converted.next().filter(|object| self.selector.matches(&object.metadata)).map(WatcherEvent::Initial)
            }
            WatcherEvent::Change(_, change) => {
                let current = change.current.as_ref().and_then(|_| converted.next());
                let previous = change.previous.as_ref().and_then(|_| converted.next());
                let is_unchanged = current_and_previous(&change)
                    .zip(current.iter().chain(&previous))
                    .all(|(stored, object)| Arc::ptr_eq(&stored.metadata, &object.metadata));
                // An event that conversion did not change can share its encoded frames with other watches.
                let change = match is_unchanged {
                    true => change,
                    false => Arc::new(Change::new(change.suffix.clone(), current, previous, change.revision)),
                };
                self.selector.event_type(&change).map(|event_type| WatcherEvent::Change(event_type, change))
            }
            WatcherEvent::Bookmark(..) => Some(event),
        }
    }
}

/// Returns the object's current and previous state, in that order.
fn current_and_previous(change: &Change) -> impl Iterator<Item = &Object> {
    change.current.iter().chain(&change.previous)
}
