//! Runs every check in order, cheapest first, and stops at the first that fails.

use crate::{deps, pages, tidy};
use anyhow::{Context, Result, bail};
use std::process::Command;
use std::time::Instant;

type Check = (&'static str, fn() -> Result<()>);

/// Runs all checks, including the tests if `with_tests` is true.
///
/// # Errors
/// Fails at the first check that fails.
pub fn run(with_tests: bool) -> Result<()> {
    let mut steps: Vec<Check> = vec![
        ("format", || cargo(&["fmt", "--all", "--check"], &[])),
        ("tidy", tidy::check),
        ("pages", pages::check),
        ("deps", deps::check),
        ("deny", deny),
        ("clippy", || cargo(&["clippy", "--workspace", "--all-targets", "--", "-D", "warnings"], &[])),
        ("docs", || cargo(&["doc", "--workspace", "--no-deps"], &[("RUSTDOCFLAGS", "-D warnings")])),
    ];
    if with_tests {
        steps.push(("tests", || cargo(&["test", "--workspace", "--exclude", "kybern-e2e", "--no-fail-fast"], &[])));
    }
    for (name, step) in steps {
        let start_time = Instant::now();
        println!("==> {name}");
        step().with_context(|| format!("{name} failed"))?;
        println!("    {name}: {:.1} s", start_time.elapsed().as_secs_f64());
    }
    Ok(())
}

/// Checks the dependencies against deny.toml. Advisories are left out, because their database needs the internet.
///
/// # Errors
/// Fails if a dependency is not allowed, or if cargo-deny is not installed.
pub fn deny() -> Result<()> {
    cargo(&["deny", "--locked", "--workspace", "check", "licenses", "bans", "sources"], &[])
}

/// Formats and applies machine-applicable lint fixes.
///
/// # Errors
/// Fails if cargo fails.
pub fn fix() -> Result<()> {
    cargo(&["clippy", "--workspace", "--all-targets", "--fix", "--allow-dirty", "--allow-staged"], &[])?;
    cargo(&["fmt", "--all"], &[])
}

fn cargo(args: &[&str], env: &[(&str, &str)]) -> Result<()> {
    let status = Command::new("cargo").args(args).envs(env.iter().copied()).status().context("cannot run cargo")?;
    if !status.success() {
        bail!("cargo {}", args.join(" "));
    }
    Ok(())
}
