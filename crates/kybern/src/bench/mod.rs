//! `kybern bench`: generates load for benchmarks, through the API like any other client.

mod hollow;
mod runtime;
mod traffic;

use crate::cli::BenchCommand;
use anyhow::Result;

/// Runs a `kybern bench` command.
///
/// # Errors
/// Fails if the benchmark cannot be run.
pub fn run(command: BenchCommand) -> Result<()> {
    match command {
        BenchCommand::Hollow(args) => hollow::run(&args),
        BenchCommand::Runtime(args) => runtime::run(&args),
        BenchCommand::Traffic(traffic) => traffic::run(traffic),
    }
}
