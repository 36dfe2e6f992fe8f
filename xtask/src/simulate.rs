//! Builds and runs the simulation of the control plane.

use crate::programs::profile_dir;
use anyhow::{Context, Result, ensure};
use std::os::unix::process::CommandExt;
use std::process::Command;

const PROGRAM: &str = "kybern-simulation";

/// Replaces this process with the simulation.
pub(crate) fn run(options: &[String]) -> Result<()> {
    let profile = std::env::var("KYBERN_PROFILE").unwrap_or_else(|_| "dev".to_owned());
    // A smaller selection than the workspace would change the dependencies' features, and compile them again.
    let build = ["build", "--locked", "--workspace", "--profile", &profile, "--bin", PROGRAM];
    ensure!(
        Command::new("cargo").args(build).status().context("cannot run cargo")?.success(),
        "cannot build {PROGRAM}"
    );
    Err(Command::new(profile_dir(&profile)?.join(PROGRAM)).args(options).exec()).context("cannot run the simulation")
}
