//! Checks a history (the record of everything that the clients observed) against the store's guarantees.

use super::replay::Log;
use super::{History, Request, Response, operations, watches};
use crate::store::Error;

/// Maximum number of violations that a report lists.
const MAX_LISTED_VIOLATIONS: usize = 10;

/// Statistics for a history that passed the check.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Summary {
    /// Number of acknowledged writes.
    pub(crate) writes: usize,
    /// Number of writes whose outcome is unknown to the client.
    pub(crate) unknown: usize,
    /// Number of successful reads.
    pub(crate) reads: usize,
    /// Number of items that watches have delivered.
    pub(crate) items: usize,
}

/// The reason why a history did not pass the check.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The history is too incomplete to prove anything. Contains the reason.
    Inconclusive(String),
    /// The store has violated guarantees.
    Violations(Vec<String>),
}

impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Inconclusive(reason) => write!(f, "inconclusive: {reason}"),
            Self::Violations(violations) => {
                writeln!(f, "{} violations", violations.len())?;
                violations.iter().take(MAX_LISTED_VIOLATIONS).try_for_each(|violation| writeln!(f, "  {violation}"))
            }
        }
    }
}

/// Checks the operations and watches in a history against the store's guarantees.
pub(crate) fn check(history: &History) -> Result<Summary, Failure> {
    let mut violations = Vec::new();
    let log = match Log::new(history, &mut violations) {
        Ok(log) => log,
        Err(gap) if violations.is_empty() => return Err(Failure::Inconclusive(gap)),
        Err(_) => return Err(Failure::Violations(violations)),
    };
    operations::check(history, &log, &mut violations);
    watches::check(history, &log, &mut violations);
    if violations.is_empty() { Ok(summary(history)) } else { Err(Failure::Violations(violations)) }
}

fn summary(history: &History) -> Summary {
    let items = history.watches.iter().map(|watch| watch.items.len()).sum();
    let mut summary = Summary { items, ..Summary::default() };
    for operation in &history.operations {
        match (&operation.request, &operation.response) {
            (_, Some(Response::Written(Ok(_)))) => summary.writes += 1,
            (Request::Write(_), None | Some(Response::Written(Err(Error::UnknownOutcome(_))))) => summary.unknown += 1,
            (_, Some(Response::Keys(Ok(_)))) => summary.reads += 1,
            _ => {}
        }
    }
    summary
}
