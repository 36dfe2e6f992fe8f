//! Kinds in the `flowcontrol.apiserver.k8s.io` API group.

mod flow_schema;
mod priority_level_configuration;

use crate::kind::KindDef;

pub(super) fn kind_defs() -> Vec<KindDef> {
    vec![flow_schema::kind_def(), priority_level_configuration::kind_def()]
}
