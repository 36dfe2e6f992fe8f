//! The label and field selectors of a list or watch. They are matched against object metadata only.

use crate::cache::window::Change;
use kybern_api::error::Status;
use kybern_api::kind::KindDef;
use kybern_api::meta::selector::{FieldSelector, Selector as LabelSelector};
use kybern_api::object::{EventType, ObjectMeta};

/// A label selector and a field selector. A selector that is `None` matches all objects.
#[derive(Debug, Clone, Default)]
pub struct Selector {
    labels: Option<LabelSelector>,
    fields: Option<FieldSelector>,
}

impl Selector {
    /// Parses the selectors of a request.
    ///
    /// # Errors
    /// 400 with the parser's message.
    pub fn parse(def: &KindDef, labels: &str, fields: &str) -> Result<Self, Status> {
        let labels = match labels {
            "" => None,
            text => Some(LabelSelector::parse(text).map_err(Status::bad_request)?).filter(|s| !s.is_everything()),
        };
        let fields = match fields {
            "" => None,
            text => Some(FieldSelector::parse(def, text).map_err(Status::bad_request)?).filter(|s| !s.is_everything()),
        };
        Ok(Self { labels, fields })
    }

    /// Returns true if the selector matches all objects.
    pub fn is_everything(&self) -> bool {
        self.labels.is_none() && self.fields.is_none()
    }

    /// Returns the only name that can match, if the field selector requires one.
    pub fn name(&self) -> Option<&str> {
        self.fields.as_ref()?.name()
    }

    /// Returns the value that the selectable field at `index` must have, if the field selector requires one.
    pub fn field(&self, index: usize) -> Option<&str> {
        self.fields.as_ref()?.field(index)
    }

    /// Returns the labels that all selected objects must have.
    pub fn required_labels(&self) -> impl Iterator<Item = (&str, &str)> {
        self.labels.iter().flat_map(LabelSelector::required_labels)
    }

    /// Returns true if an object matches.
    pub fn matches(&self, metadata: &ObjectMeta) -> bool {
        self.labels.as_ref().is_none_or(|s| s.matches(metadata))
            && self.fields.as_ref().is_none_or(|s| s.matches(metadata))
    }

    /// Returns the event type of a change as seen through this selector: an object that starts to match is added, and
    /// one that stops matching is deleted. Returns `None` if the object matches neither before nor after the change.
    pub fn event_type(&self, change: &Change) -> Option<EventType> {
        let matched_before = change.previous.as_ref().is_some_and(|o| self.matches(&o.metadata));
        let matches_now = change.current.as_ref().is_some_and(|o| self.matches(&o.metadata));
        match (matched_before, matches_now) {
            (false, false) => None,
            (false, true) => Some(EventType::Added),
            (true, true) => Some(EventType::Modified),
            (true, false) => Some(EventType::Deleted),
        }
    }
}
