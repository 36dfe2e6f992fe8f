//! Decides whether operations are linearizable by trying all orders, as Wing and Gong do. This takes too long for real
//! histories, but it is simple: tests compare the fast check with it.

use super::operations::has_ended;
use super::replay::{Keys, apply};
use super::{Operation, Request, Response};
use crate::model::{KeyValue, Revision, TxnOutcome};
use crate::state_machine::state::FIRST_REVISION;
use crate::store::Error;

/// Returns true if an order of the operations explains all answers.
pub(super) fn is_linearizable(operations: &[&Operation]) -> bool {
    has_order(operations, &Keys::new(), FIRST_REVISION)
}

fn has_order(remaining: &[&Operation], keys: &Keys, revision: Revision) -> bool {
    // An operation that had ended when another one began comes first.
    let first_end = remaining.iter().filter(|operation| has_ended(operation)).map(|operation| operation.returned).min();
    let may_be_next = |operation: &Operation| first_end.is_none_or(|end| operation.called <= end);
    // Operations without an answer may never have been applied.
    remaining.iter().all(|operation| !has_ended(operation))
        || (0..remaining.len()).filter(|index| may_be_next(remaining[*index])).any(|index| {
            let others = [&remaining[..index], &remaining[index + 1..]].concat();
            step(remaining[index], keys, revision).is_some_and(|(keys, revision)| has_order(&others, &keys, revision))
        })
}

/// Returns the keys and revision after an operation, or `None` if the answer is not the right one.
fn step(operation: &Operation, keys: &Keys, revision: Revision) -> Option<(Keys, Revision)> {
    let unchanged = || Some((keys.clone(), revision));
    let Request::Write(txn) = &operation.request else {
        let (Request::Read(prefix), Some(Response::Keys(Ok(listing)))) = (&operation.request, &operation.response)
        else {
            return unchanged();
        };
        let expected = keys.values().filter(|kv| kv.key.starts_with(prefix)).collect::<Vec<&KeyValue>>();
        let is_correct = listing.revision == revision && listing.keys.iter().eq(expected);
        return is_correct.then(unchanged).flatten();
    };
    let next = apply(keys, txn, revision + 1);
    match (&operation.response, next) {
        (Some(Response::Written(Ok(TxnOutcome::Applied { revision: at, .. }))), Ok(next)) => {
            (*at == revision + 1).then_some((next, revision + 1))
        }
        (Some(Response::Written(Ok(TxnOutcome::GuardFailed { index, revision: at, .. }))), Err(failed_index)) => {
            (*at == revision && *index == failed_index).then(unchanged).flatten()
        }
        (None | Some(Response::Written(Err(Error::Unknown(_)))), next) => next.ok().map(|next| (next, revision + 1)),
        (Some(Response::Written(Err(_))), _) => unchanged(),
        _ => None,
    }
}
