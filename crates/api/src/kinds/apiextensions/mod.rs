//! Kinds of the apiextensions group.

mod custom_resource_definition;

use crate::kind::KindDef;

pub(super) fn kind_defs() -> Vec<KindDef> {
    vec![custom_resource_definition::kind_def()]
}
