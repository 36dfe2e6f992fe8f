//! Runs every check in order, cheapest first, and stops at the first that fails.

use crate::{deny, deps, pages, tidy};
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
        ("deny", deny::check),
        ("clippy", || cargo(&["clippy", "--release", "--workspace", "--all-targets", "--", "-D", "warnings"], &[])),
        ("docs", || cargo(&["doc", "--release", "--workspace", "--no-deps"], &[("RUSTDOCFLAGS", "-D warnings")])),
    ];
    if with_tests {
        steps.push(("tests", run_tests));
    }
    for (name, step) in steps {
        let start_time = Instant::now();
        println!("==> {name}");
        step().with_context(|| format!("{name} failed"))?;
        println!("    {name}: {:.1} s", start_time.elapsed().as_secs_f64());
    }
    Ok(())
}

/// Runs unit and integration tests with the workspace's crates unoptimised, because the tests then compile in a third
/// of the time and run only slightly slower. Dependencies are optimised as in a release build. Unoptimised code has
/// larger stack frames, so the tests get larger stacks.
fn run_tests() -> Result<()> {
    let members = deps::members()?;
    let opt_level_settings = members.iter().map(|name| format!("profile.release.package.{name}.opt-level=0"));
    let settings: Vec<String> = opt_level_settings.flat_map(|setting| ["--config".to_owned(), setting]).collect();
    let mut args = vec!["test", "--release", "--workspace", "--exclude", "kybern-e2e"];
    args.extend(settings.iter().map(String::as_str));
    // The command-line tests for `kybern` also build its binary. Move the optimised binary aside, or the unoptimised
    // one would replace it and be used by end-to-end tests and benchmarks.
    let program = std::env::current_exe()?.with_file_name("kybern");
    let backup = program.with_extension("kept");
    let has_program = std::fs::rename(&program, &backup).is_ok();
    let result = cargo(&args, &[("RUST_MIN_STACK", "67108864")]);
    if has_program {
        std::fs::rename(&backup, &program).with_context(|| format!("cannot restore {}", program.display()))?;
    }
    result
}

/// Formats and applies machine-applicable lint fixes.
///
/// # Errors
/// Fails if cargo fails.
pub fn fix() -> Result<()> {
    cargo(&["clippy", "--release", "--workspace", "--all-targets", "--fix", "--allow-dirty", "--allow-staged"], &[])?;
    cargo(&["fmt", "--all"], &[])
}

fn cargo(args: &[&str], env: &[(&str, &str)]) -> Result<()> {
    let status = Command::new("cargo").args(args).envs(env.iter().copied()).status().context("cannot run cargo")?;
    if !status.success() {
        bail!("cargo {}", args.join(" "));
    }
    Ok(())
}
