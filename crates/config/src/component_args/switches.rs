//! Checks `feature-gates` and `runtime-config`. Kybern's features and API versions are fixed, so an entry is accepted
//! only if it asks for what is already the case.

use super::{TranslatedArgs, printable};
use crate::k3s::parse_bool;
use crate::lists::split_at_commas;
use kybern_api::feature_gates::{self, State};

pub(super) const ALWAYS_ON: &str = "Kybern always has this feature on";
pub(super) const LACKING: &str = "Kybern lacks this feature";
/// Gates that Kubernetes has removed because their features are stable, and that many configurations still set.
const REMOVED_GATES: [&str; 2] = ["SidecarContainers", "ValidatingAdmissionPolicy"];

/// Checks that the named gate or API version supports a value, or returns the reason why not.
pub(super) type SwitchCheck = fn(&str, bool) -> Result<(), &'static str>;

/// Records the outcome of each `NAME=BOOLEAN` entry in a list.
pub(super) fn translate(translated: &mut TranslatedArgs, label: &str, list: &str, check: SwitchCheck) {
    for entry in split_at_commas(&[list.to_owned()]) {
        let (name, value) = entry.split_once('=').unwrap_or((&entry, "true"));
        let label = format!("{label} {}", printable(name));
        let is_on = parse_bool(value.trim()).ok_or("the value must be true or false");
        match is_on.and_then(|is_on| check(name.trim(), is_on)) {
            Ok(()) => translated.redundant.push(label),
            Err(reason) => translated.refused.push((label, reason.into())),
        }
    }
}

/// Checks that a feature gate's value describes Kybern's behaviour.
///
/// # Errors
/// Returns the reason if it does not, or if the gate is unknown.
pub fn check_feature_gate(name: &str, is_on: bool) -> Result<(), &'static str> {
    let state = feature_gates::find(name).map(|gate| gate.state).or(REMOVED_GATES.contains(&name).then_some(State::On));
    let state = state.ok_or("this release of Kubernetes has no such feature gate")?;
    match (state, is_on) {
        (State::On, false) => Err(ALWAYS_ON),
        (State::Missing, true) => Err(LACKING),
        _ => Ok(()),
    }
}

pub(super) fn check_api(name: &str, is_on: bool) -> Result<(), &'static str> {
    match (is_api_served(name), is_on) {
        (_, true) if name == "api/all" => Err("Kybern lacks the APIs that Kubernetes has off by default"),
        (true, false) => Err("Kybern always serves this API"),
        (false, true) => Err("Kybern lacks this API"),
        _ => Ok(()),
    }
}

/// Returns true if Kybern serves `GROUP/VERSION` or `GROUP/VERSION/RESOURCE`.
pub fn is_api_served(api: &str) -> bool {
    if ["v1", "api/ga", "api/all"].contains(&api) {
        return true;
    }
    let mut parts = api.splitn(3, '/');
    let group = parts.next().filter(|group| *group != "api").unwrap_or_default();
    let (version, resource) = (parts.next().unwrap_or_default(), parts.next());
    kybern_api::kinds::table().iter().any(|def| {
        def.group == group
            && def.served.iter().any(|served| served.version == version)
            && resource.is_none_or(|plural| def.plural == plural)
    })
}
