//! Validation of pod templates.

use super::field::Field;
use super::pod_spec::pod_spec;
use crate::kind::Causes;
use crate::meta;

/// The requirements of a workload for its template.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TemplateOwner {
    /// Its pods run indefinitely: restartPolicy must be Always, without a deadline. Contains the kind for error
    /// messages.
    LongRunning(&'static str),
    /// Its pods run to completion: restartPolicy must be OnFailure or Never.
    RunToCompletion,
    /// No requirements.
    Any,
}

/// Validates a pod template.
pub fn template(template: &Field<'_, '_>, owner: TemplateOwner, out: &mut Causes) {
    let metadata = template.field("metadata");
    meta::labels(&metadata.field("labels"), out);
    meta::annotations(&metadata.field("annotations"), out);
    let spec = template.field("spec");
    pod_spec(&spec, false, out);
    let ephemeral = spec.field("ephemeralContainers");
    if !ephemeral.is_empty() {
        ephemeral.forbidden("ephemeral containers not allowed in pod template", out);
    }
    let policy = spec.field("restartPolicy");
    match owner {
        TemplateOwner::LongRunning(kind) => {
            if policy.is_set() && policy.text() != "Always" {
                policy.unsupported(&["Always"], out);
            }
            let deadline = spec.field("activeDeadlineSeconds");
            if deadline.is_present() {
                deadline.forbidden(&format!("activeDeadlineSeconds in {kind} is not Supported"), out);
            }
        }
        // Always is also the default for a template without a policy.
        TemplateOwner::RunToCompletion if policy.text() == "Always" => {
            policy.required("valid values: \"OnFailure\", \"Never\"", out);
        }
        TemplateOwner::RunToCompletion | TemplateOwner::Any => {}
    }
}
