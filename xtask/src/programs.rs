//! Locates the programs that cargo has built, and runs other programs.

use anyhow::{Context, Result, bail};
use std::path::PathBuf;
use std::process::Command;

/// Returns cargo's target directory.
pub(crate) fn target_dir() -> Result<PathBuf> {
    let metadata = crate::deps::metadata()?;
    Ok(metadata["target_directory"].as_str().context("cargo metadata has no target directory")?.into())
}

/// Returns the path of the release build of the program called `name`.
pub(crate) fn program_path(name: &str) -> Result<PathBuf> {
    Ok(target_dir()?.join("release").join(name))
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
