//! Tests the `kybern volume` commands on a dev cluster of their own, which has a backup target. Needs root.

use kybern_e2e::require_env;
use std::process::Command;

#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn files_survive_a_restore_a_move_and_a_deletion() {
    let Some(_) = require_env(["KYBERN", "KYBERN_NAME", "RESTIC"]) else { return };
    let status = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/volumes/commands.sh")).status();
    assert!(status.expect("the script").success());
}
