//! Locates the programs that cargo has built, and runs other programs.

use anyhow::{Context, Result, bail, ensure};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

/// Returns cargo's target directory.
pub(crate) fn target_dir() -> Result<PathBuf> {
    let metadata = crate::deps::metadata()?;
    Ok(metadata["target_directory"].as_str().context("cargo metadata has no target directory")?.into())
}

/// Returns the Cargo profile of the programs that benchmarks and soak tests run.
pub(crate) fn profile() -> String {
    std::env::var("KYBERN_PROFILE").unwrap_or_else(|_| "release".to_owned())
}

/// Returns the path of the program called `name`, as built with [`profile`].
pub(crate) fn program_path(name: &str) -> Result<PathBuf> {
    Ok(profile_dir(&profile())?.join(name))
}

/// Returns the directory with the programs of a Cargo profile.
pub(crate) fn profile_dir(profile: &str) -> Result<PathBuf> {
    Ok(target_dir()?.join(if profile == "dev" { "debug" } else { profile }))
}

/// Builds the packages with [`profile`].
pub(crate) fn build(packages: &[&str]) -> Result<()> {
    let mut command = Command::new("cargo");
    command.args(["build", "--locked", "--profile", &profile()]);
    command.args(packages.iter().flat_map(|package| ["--package", package]));
    ensure!(command.status().context("cannot run cargo")?.success(), "cannot build {}", packages.join(", "));
    Ok(())
}

/// Builds the package called `name` with [`profile`], and returns the path of its program.
pub(crate) fn built_program(name: &str) -> Result<PathBuf> {
    build(&[name])?;
    program_path(name)
}

/// Builds `kybern` without optimisation, and returns its path.
pub(crate) fn built_debug_kybern() -> Result<PathBuf> {
    let status = Command::new("cargo").args(["build", "--locked", "--package", "kybern"]).status();
    ensure!(status.context("cannot run cargo")?.success(), "cannot build kybern");
    Ok(target_dir()?.join("debug/kybern"))
}

/// Replaces this process with an optimised build of xtask, because an unoptimised client would be the bottleneck of a
/// benchmark. Does nothing if this build is optimised, or if [`profile`] asks for unoptimised programs.
pub(crate) fn restart_optimized() -> Result<()> {
    if !cfg!(debug_assertions) || profile() == "dev" {
        return Ok(());
    }
    let mut command = Command::new("cargo");
    command.args(["run", "--release", "--locked", "--package", "xtask", "--"]).args(std::env::args_os().skip(1));
    Err(command.exec()).context("cannot run cargo")
}

/// Runs a command and returns its standard output.
pub(crate) fn command_stdout(command: &mut Command) -> Result<String> {
    let name = command.get_program().to_string_lossy().into_owned();
    let result = command.output().with_context(|| format!("cannot run {name}"))?;
    if !result.status.success() {
        bail!("{name}: {}", String::from_utf8_lossy(&result.stderr).trim());
    }
    Ok(String::from_utf8(result.stdout)?)
}
