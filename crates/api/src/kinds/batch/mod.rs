//! The kinds in the `batch` API group.

mod cron_job;
mod job;
mod job_policies;
mod job_spec;
mod job_status;
mod job_update;

use crate::kind::KindDef;
use crate::meta::names;
use crate::tree;
use kybern_json::Value;

pub(super) fn kind_defs() -> Vec<KindDef> {
    vec![cron_job::kind_def(), job::kind_def()]
}

/// Warns if a new object's name is not a valid DNS label, because it becomes part of pod names and hostnames.
fn name_warning(obj: &Value, old: Option<&Value>) -> Option<String> {
    let problems = names::label(tree::text(obj, "metadata.name"));
    (old.is_none() && !problems.is_empty()).then(|| {
        format!(
            "metadata.name: this is used in Pod names and hostnames, which can result in surprising behavior; a DNS label is recommended: [{}]",
            problems.join(" ")
        )
    })
}
