//! Tracks the callers that are waiting for the result of a transaction.
//!
//! A caller's result is produced when this member applies the transaction, no matter which member added it to the log.
//! This also lets most failures be reported with certainty: a transaction is proposed in one term only, so if this
//! member applies an entry from a later term without having seen the transaction, the transaction is lost.

use crate::consensus::batch::ProposalId;
use crate::model::TxnOutcome;
use crate::store::Error;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use tokio::sync::oneshot;

pub(crate) type TxnResult = Result<TxnOutcome, Error>;

struct PendingProposal {
    sender: oneshot::Sender<TxnResult>,
    /// The term in which the transaction was proposed, or `None` if it has definitely not been proposed.
    term: Option<u64>,
}

/// The callers that are waiting for a result in the current run of this member (from its start to its stop).
pub(crate) struct PendingProposals {
    run_id: u64,
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    next_sequence_number: u64,
    waiting: HashMap<u64, PendingProposal>,
    /// The term of the last applied entry. All proposals from earlier terms have been resolved.
    term: u64,
}

/// Returns an ID for a new run. A run lasts from a member's start to its stop. The ID is random: a counter stored in
/// the member's data would repeat on a restored disk or a cloned machine, and the results of one run would be mistaken
/// for the results of another.
pub(crate) fn new_run_id() -> u64 {
    RandomState::new().hash_one(0_u8).max(1)
}

impl PendingProposals {
    /// Creates an empty set of waiting callers. The run ID `run_id` must be different for every start of every member.
    pub(crate) fn new(run_id: u64) -> Self {
        Self { run_id, inner: Mutex::default() }
    }

    /// Returns the ID of this run.
    pub(crate) fn run_id(&self) -> u64 {
        self.run_id
    }

    /// Registers a caller. Returns a new proposal ID and a receiver for the result.
    pub(crate) fn register(&self) -> (ProposalId, oneshot::Receiver<TxnResult>) {
        let (sender, receiver) = oneshot::channel();
        let mut inner = self.inner.lock();
        let number = inner.next_sequence_number;
        inner.next_sequence_number += 1;
        inner.waiting.insert(number, PendingProposal { sender, term: None });
        (ProposalId { run: self.run_id, number }, receiver)
    }

    /// Returns true if this member issued the ID in this run.
    pub(crate) fn is_from_this_run(&self, id: ProposalId) -> bool {
        id.run == self.run_id
    }

    /// Marks the transaction with this sequence number as proposed in `term`; from then on, it may be applied. Returns
    /// false if the caller has given up, in which case the transaction must not be proposed.
    pub(crate) fn mark_proposed(&self, number: u64, term: u64) -> bool {
        let mut inner = self.inner.lock();
        // If an entry from a later term is already applied, the proposal cannot commit. It stays unmarked, because
        // `fail_older_terms` has already run and would not resolve it.
        if term < inner.term {
            return inner.waiting.contains_key(&number);
        }
        inner.waiting.get_mut(&number).map(|proposal| proposal.term = Some(term)).is_some()
    }

    /// Marks transactions as definitely not proposed.
    pub(crate) fn mark_unproposed(&self, numbers: impl Iterator<Item = u64>) {
        let mut inner = self.inner.lock();
        for number in numbers {
            if let Some(proposal) = inner.waiting.get_mut(&number) {
                proposal.term = None;
            }
        }
    }

    /// Returns an error to a caller whose transaction was not proposed.
    pub(crate) fn fail(&self, number: u64, error: Error) {
        self.resolve(ProposalId { run: self.run_id, number }, Err(error));
    }

    /// Sends a result to a caller. Has no effect if the caller already has a result or has given up.
    pub(crate) fn resolve(&self, id: ProposalId, result: TxnResult) {
        if let Some(proposal) = self.inner.lock().waiting.remove(&id.number) {
            let _ = proposal.sender.send(result);
        }
    }

    /// Called when an entry from `term` is applied. Fails the transactions that were proposed in an earlier term and
    /// are still pending, because they are lost.
    pub(crate) fn fail_older_terms(&self, term: u64) {
        let mut inner = self.inner.lock();
        if term <= inner.term {
            return;
        }
        inner.term = term;
        let lost_proposals =
            inner.waiting.extract_if(|_, proposal| proposal.term.is_some_and(|proposed_term| proposed_term < term));
        for (_, proposal) in lost_proposals {
            let _ =
                proposal.sender.send(Err(Error::NoLeader("the leader was lost before it committed the write".into())));
        }
    }

    /// Fails all proposed transactions with `UnknownOutcome`. Called after a snapshot has replaced the state, because
    /// the new state may or may not include their changes.
    pub(crate) fn fail_proposed(&self) {
        let mut inner = self.inner.lock();
        for (_, proposal) in inner.waiting.extract_if(|_, proposal| proposal.term.is_some()) {
            let _ = proposal.sender.send(Err(Error::UnknownOutcome("the state was replaced by a snapshot".into())));
        }
    }

    /// Removes a caller that has given up. Returns true if its transaction may have been proposed.
    pub(crate) fn cancel(&self, id: ProposalId) -> bool {
        self.inner.lock().waiting.remove(&id.number).is_none_or(|proposal| proposal.term.is_some())
    }

    /// Fails all pending transactions because the member is stopping.
    pub(crate) fn stop(&self) {
        for (_, proposal) in self.inner.lock().waiting.drain() {
            let error = if proposal.term.is_some() { Error::UnknownOutcome("stopped".into()) } else { Error::Stopped };
            let _ = proposal.sender.send(Err(error));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;

    #[test]
    fn every_run_gets_a_different_id() {
        let runs: HashSet<u64> = (0..1_000).map(|_| new_run_id()).collect();
        assert_eq!(runs.len(), 1_000);
    }
}
