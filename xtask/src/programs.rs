//! Locates the programs that cargo has built with the release profile.

use anyhow::{Context, Result};
use std::path::PathBuf;

/// Returns the path of the release build of the program called `name`.
pub(crate) fn program_path(name: &str) -> Result<PathBuf> {
    let target = std::env::var("CARGO_TARGET_DIR").context("CARGO_TARGET_DIR is not set: run through deploy/env.sh")?;
    Ok(PathBuf::from(target).join("release").join(name))
}
