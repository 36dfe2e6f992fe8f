//! Validation ratcheting: an update may keep values that were invalid before, so that a stricter check does not
//! block other changes.

use kybern_api::error::Cause;
use kybern_json::Value;
use std::collections::HashSet;

/// Returns the errors that `check` finds in `new` but not in `old`, which is the value that `new` replaces.
pub(crate) fn ratcheted_causes(new: &Value, old: Option<&Value>, check: impl Fn(&Value) -> Vec<Cause>) -> Vec<Cause> {
    if old == Some(new) {
        return Vec::new();
    }
    let mut causes = check(new);
    if let Some(old) = old.filter(|_| !causes.is_empty()) {
        let old_causes = check(old);
        let old_causes: HashSet<(&str, &str)> =
            old_causes.iter().map(|cause| (&*cause.field, &*cause.message)).collect();
        causes.retain(|cause| !old_causes.contains(&(&*cause.field, &*cause.message)));
    }
    causes
}
