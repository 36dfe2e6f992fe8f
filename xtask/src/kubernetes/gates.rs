//! Updates and checks the table of feature gates.

use super::{GATES, STATUS_PAGE, parse_minor, rows};
use anyhow::{Context, Result};
use serde::Deserialize;

const UNDECIDED: &str = "undecided";

/// A gate in Kubernetes' `versioned_feature_list.yaml`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Gate {
    name: String,
    /// Oldest first.
    versioned_specs: Vec<Stage>,
}

#[derive(Deserialize)]
struct Stage {
    default: bool,
    version: String,
}

impl Gate {
    /// Returns the stage that applies in a release. If the release has two, the second one needs a higher minimum
    /// compatibility version than the default, and so applies only from the next release on.
    fn stage_in(&self, minor: u32) -> Option<&Stage> {
        let stages =
            || self.versioned_specs.iter().filter_map(|stage| Some((parse_minor(&stage.version).ok()?, stage)));
        let current = stages().find(|(since, _)| *since == minor);
        current.or_else(|| stages().rfind(|(since, _)| *since < minor)).map(|(_, stage)| stage)
    }
}

/// Returns the table for the release `minor`. A gate keeps its state, unless it is new or its default has changed.
pub(super) fn update(old_table: &str, gate_list: &str, minor: u32) -> Result<String> {
    let mut gates: Vec<Gate> = serde_saphyr::from_str(gate_list).context("parsing the list of feature gates")?;
    gates.sort_by(|a, b| a.name.cmp(&b.name));
    let mut lines: Vec<String> = old_table.lines().filter(|line| line.starts_with('#')).map(str::to_owned).collect();
    for gate in gates {
        let Some(stage) = gate.stage_in(minor) else { continue };
        let prefix = format!("{} default={} ", gate.name, stage.default);
        let state = old_table.lines().find_map(|line| line.strip_prefix(&prefix)).unwrap_or(UNDECIDED);
        lines.push(format!("{prefix}{state}"));
    }
    Ok(lines.join("\n") + "\n")
}

/// Reports the gates without a state, and the missing default features that the status page does not name.
pub(super) fn open_tasks(table: &str, status_page: &str) -> Vec<String> {
    let to_task = |row: Vec<&str>| match row[..] {
        [name, default, UNDECIDED] => Some(format!("gate {name} ({default}): set its state in {GATES}")),
        [name, "default=true", "missing"] if !status_page.contains(&format!("`{name}`")) => {
            Some(format!("gate {name}: implement it, or list it in {STATUS_PAGE}"))
        }
        _ => None,
    };
    rows(table).filter_map(to_task).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_gates_and_changed_defaults_become_undecided() {
        let old = "# comment\nPromoted default=false missing\nRemoved default=true on\nSame default=true on\n";
        let list = r#"
- {name: Same, versionedSpecs: [{default: true, version: "1.9"}, {default: false, version: "1.39"}]}
- {name: Promoted, versionedSpecs: [{default: false, version: "1.37"}, {default: true, version: "1.38"}]}
- {name: New, versionedSpecs: [{default: false, version: "1.38", preRelease: Beta}, {default: true, version: "1.38"}]}
"#;
        let table = update(old, list, 38).unwrap();
        let expected =
            "# comment\nNew default=false undecided\nPromoted default=true undecided\nSame default=true on\n";
        assert_eq!(table, expected);
        assert_eq!(open_tasks(&table, "").len(), 2);
    }

    #[test]
    fn a_missing_default_feature_must_be_documented() {
        let table = "A default=true missing\nB default=true missing\nC default=false missing\n";
        assert_eq!(open_tasks(table, "| `A` |"), ["gate B: implement it, or list it in docs/status.md"]);
    }
}
