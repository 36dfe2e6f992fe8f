//! `kybern`: a Kubernetes-compatible cluster in one binary.

// Its macros replace `println!` and its relatives.
#[macro_use]
extern crate kybern_support;

mod allocator;
mod commands;
mod redact;
#[cfg(test)]
mod reference;
#[cfg(test)]
mod released;

use clap::Parser;
use kybern_config::cli;
use kybern_support::limits;
use std::process::ExitCode;

fn main() -> ExitCode {
    // A container runtime calls the CNI plugin without arguments, only with environment variables.
    if let Some(code) = commands::cni::run_if_requested() {
        return code;
    }
    limits::raise_open_files();
    if let Some(result) = kybern_roles::node_daemon::run_if_requested().or_else(kybern_envtest::run_if_requested) {
        return report(result.map(|()| ExitCode::SUCCESS), 1);
    }
    let cli = cli::Cli::parse();
    if matches!(cli.command, cli::Command::Agent(_) | cli::Command::Dev(_)) {
        limits::reset_umask();
    }
    let failure_exit_code = cli.command.failure_exit_code();
    report(commands::run(cli), failure_exit_code)
}

/// Prints the error, if there is one, and returns the exit code.
fn report(result: anyhow::Result<ExitCode>, failure_exit_code: u8) -> ExitCode {
    match result {
        Ok(code) => code,
        Err(e) => {
            eprintln!("{}error: {}", kybern_support::journal::error_prefix(), format_error(&e));
            ExitCode::from(failure_exit_code)
        }
    }
}

/// Formats an error and its causes on one line. Skips a cause if the text so far already ends with it.
fn format_error(error: &anyhow::Error) -> String {
    let mut line = String::new();
    for cause in error.chain().map(|c| c.to_string().replace('\n', " ")) {
        if !line.ends_with(&cause) {
            line = if line.is_empty() { cause } else { format!("{line}: {cause}") };
        }
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_cause_appears_once() {
        let error =
            anyhow::anyhow!("denied\nby the kernel").context("open /x: denied by the kernel").context("cannot start");
        assert_eq!(format_error(&error), "cannot start: open /x: denied by the kernel");
    }
}
