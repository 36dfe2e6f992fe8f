//! Iterators over the members of a map, in key order.

use super::members::Members;
use crate::Value;
use std::collections::btree_map;
use std::{slice, vec};

/// An iterator over either representation of the members.
#[derive(Debug, Clone)]
enum Either<F, M> {
    Few(F),
    Many(M),
}

/// An iterator over references to a map's members.
#[derive(Debug, Clone)]
pub struct Iter<'a>(Either<slice::Iter<'a, (String, Value)>, btree_map::Iter<'a, String, Value>>);

impl<'a> Iter<'a> {
    #[inline]
    pub(super) fn new(members: &'a Members) -> Self {
        Self(match members {
            Members::Few(members) => Either::Few(members.iter()),
            Members::Many(members) => Either::Many(members.iter()),
        })
    }
}

impl<'a> Iterator for Iter<'a> {
    type Item = (&'a String, &'a Value);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        match &mut self.0 {
            Either::Few(members) => members.next().map(|(key, value)| (key, value)),
            Either::Many(members) => members.next(),
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        match &self.0 {
            Either::Few(members) => members.size_hint(),
            Either::Many(members) => members.size_hint(),
        }
    }
}

impl DoubleEndedIterator for Iter<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        match &mut self.0 {
            Either::Few(members) => members.next_back().map(|(key, value)| (key, value)),
            Either::Many(members) => members.next_back(),
        }
    }
}

impl ExactSizeIterator for Iter<'_> {}

/// An iterator over a map's keys and mutable references to its values.
#[derive(Debug)]
pub struct IterMut<'a>(Either<slice::IterMut<'a, (String, Value)>, btree_map::IterMut<'a, String, Value>>);

impl<'a> IterMut<'a> {
    pub(super) fn new(members: &'a mut Members) -> Self {
        Self(match members {
            Members::Few(members) => Either::Few(members.iter_mut()),
            Members::Many(members) => Either::Many(members.iter_mut()),
        })
    }

    pub(super) fn empty() -> Self {
        Self(Either::Few(slice::IterMut::default()))
    }
}

impl<'a> Iterator for IterMut<'a> {
    type Item = (&'a String, &'a mut Value);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        match &mut self.0 {
            Either::Few(members) => members.next().map(|(key, value)| (&*key, value)),
            Either::Many(members) => members.next(),
        }
    }
}

/// An iterator that moves the members out of a map.
#[derive(Debug)]
pub struct IntoIter(Either<vec::IntoIter<(String, Value)>, btree_map::IntoIter<String, Value>>);

impl IntoIter {
    pub(super) fn new(members: Members) -> Self {
        Self(match members {
            Members::Few(members) => Either::Few(members.into_iter()),
            Members::Many(members) => Either::Many(members.into_iter()),
        })
    }
}

impl Iterator for IntoIter {
    type Item = (String, Value);

    fn next(&mut self) -> Option<Self::Item> {
        match &mut self.0 {
            Either::Few(members) => members.next(),
            Either::Many(members) => members.next(),
        }
    }
}
