//! The storage of a map's members.

use crate::Value;
use std::cmp::Ordering;
use std::collections::BTreeMap;

/// Maximum number of members in a vector. Inserting into a vector takes linear time, so building a large map in one
/// would take quadratic time.
const MAX_FEW: usize = 32;

/// A map's members, sorted by key.
#[derive(Clone)]
pub(super) enum Members {
    Few(Vec<(String, Value)>),
    Many(BTreeMap<String, Value>),
}

impl Default for Members {
    fn default() -> Self {
        Self::Few(Vec::new())
    }
}

impl Members {
    #[inline]
    pub(super) fn len(&self) -> usize {
        match self {
            Self::Few(members) => members.len(),
            Self::Many(members) => members.len(),
        }
    }

    #[inline]
    pub(super) fn get(&self, key: &str) -> Option<(&String, &Value)> {
        match self {
            Self::Few(members) => {
                members.iter().find(|(name, _)| is_same_key(name, key)).map(|(name, value)| (name, value))
            }
            Self::Many(members) => members.get_key_value(key),
        }
    }

    pub(super) fn get_mut(&mut self, key: &str) -> Option<&mut Value> {
        match self {
            Self::Few(members) => members.iter_mut().find(|(name, _)| is_same_key(name, key)).map(|(_, value)| value),
            Self::Many(members) => members.get_mut(key),
        }
    }

    pub(super) fn insert(&mut self, key: String, value: Value) -> Option<Value> {
        let members = match self {
            Self::Few(members) => members,
            Self::Many(members) => return members.insert(key, value),
        };
        // The search starts at the end, because keys often arrive in order.
        let mut position = members.len();
        for (name, old_value) in members.iter_mut().rev() {
            match compare_keys(name, &key) {
                Ordering::Less => break,
                Ordering::Equal => return Some(std::mem::replace(old_value, value)),
                Ordering::Greater => position -= 1,
            }
        }
        members.insert(position, (key, value));
        if members.len() > MAX_FEW {
            *self = Self::Many(std::mem::take(members).into_iter().collect());
        }
        None
    }

    pub(super) fn remove(&mut self, key: &str) -> Option<(String, Value)> {
        match self {
            Self::Few(members) => {
                members.iter().position(|(name, _)| is_same_key(name, key)).map(|index| members.remove(index))
            }
            Self::Many(members) => members.remove_entry(key),
        }
    }

    pub(super) fn retain(&mut self, keep: &mut dyn FnMut(&String, &mut Value) -> bool) {
        match self {
            Self::Few(members) => members.retain_mut(|(key, value)| keep(key, value)),
            Self::Many(members) => members.retain(keep),
        }
    }
}

/// Returns true if two keys are equal. Most keys differ in length, and nearly all others in their first byte, so a
/// linear search calls `memcmp` only for the key that it finds.
#[inline]
fn is_same_key(left: &str, right: &str) -> bool {
    left.len() == right.len() && left.as_bytes().first() == right.as_bytes().first() && left == right
}

/// Orders two keys like `str::cmp`. Most keys differ in their first byte, so comparing that first usually avoids a call
/// to `memcmp`.
fn compare_keys(left: &str, right: &str) -> Ordering {
    left.as_bytes().first().cmp(&right.as_bytes().first()).then_with(|| left.cmp(right))
}
