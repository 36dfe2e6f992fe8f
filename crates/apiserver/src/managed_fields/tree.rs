//! A field set as a tree, in which a path can be looked up without reading the whole set.

use super::set::{FieldSet, children, is_set_member};
use std::borrow::Cow;

/// One element of a field set, with everything below it.
#[derive(Debug)]
pub struct FieldTree<'a> {
    is_member: bool,
    /// Sorted by name.
    children: Vec<(Cow<'a, str>, FieldTree<'a>)>,
}

impl<'a> FieldTree<'a> {
    /// Returns the root of a set.
    pub fn of(set: &'a FieldSet) -> Self {
        Self::parse(set.as_json())
    }

    fn parse(json: &'a str) -> Self {
        let mut children: Vec<_> = children(json).map(|child| (child.name, Self::parse(child.value))).collect();
        children.shrink_to_fit();
        Self { is_member: is_set_member(json), children }
    }

    /// True if the element itself is in the set, and not just some path below it.
    pub fn is_member(&self) -> bool {
        self.is_member
    }

    /// True if there are no elements below this one.
    pub fn is_leaf(&self) -> bool {
        self.children.is_empty()
    }

    /// Returns the child with this name, such as `f:spec`.
    pub fn child(&self, element: &str) -> Option<&Self> {
        let index = self.children.binary_search_by(|(name, _)| name.as_ref().cmp(element)).ok()?;
        Some(&self.children[index].1)
    }

    /// Returns the child for a field or map key.
    pub fn field(&self, name: &str) -> Option<&Self> {
        self.child(&["f:", name].concat())
    }

    /// Returns the children with their names.
    pub fn children(&self) -> impl Iterator<Item = (&str, &Self)> {
        self.children.iter().map(|(name, child)| (name.as_ref(), child))
    }
}
