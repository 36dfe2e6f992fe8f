//! Kinds of the coordination group.

mod lease;

use crate::kind::KindDef;

pub(super) fn kind_defs() -> Vec<KindDef> {
    vec![lease::kind_def()]
}
