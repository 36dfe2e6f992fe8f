//! Decides whether operations are linearizable by trying every order (the Wing and Gong algorithm). This is too slow
//! for real histories, but it is simple, so tests use it to validate the fast check in the `operations` module.

use super::operations::has_ended;
use super::replay::{Keys, apply};
use super::{Operation, Request, Response};
use crate::model::{KeyValue, Revision, TxnOutcome};
use crate::state_machine::state::FIRST_REVISION;
use crate::store::Error;

/// Returns true if some order of the operations explains all responses.
pub(super) fn is_linearizable(operations: &[&Operation]) -> bool {
    has_valid_order(operations, &Keys::new(), FIRST_REVISION)
}

fn has_valid_order(remaining: &[&Operation], keys: &Keys, revision: Revision) -> bool {
    // An operation that ended before another one began must come first.
    let first_end =
        remaining.iter().filter(|operation| has_ended(operation)).map(|operation| operation.returned_at).min();
    let may_be_next = |operation: &Operation| first_end.is_none_or(|end| operation.called_at <= end);
    // Operations with an unknown outcome may never have been applied, so they need no place in the order.
    remaining.iter().all(|operation| !has_ended(operation))
        || (0..remaining.len()).filter(|index| may_be_next(remaining[*index])).any(|index| {
            let others = [&remaining[..index], &remaining[index + 1..]].concat();
            step(remaining[index], keys, revision)
                .is_some_and(|(keys, revision)| has_valid_order(&others, &keys, revision))
        })
}

/// Returns the keys and revision after an operation, or `None` if its response is wrong for this state.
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
    let next_keys = apply(keys, txn, revision + 1);
    match (&operation.response, next_keys) {
        (Some(Response::Written(Ok(TxnOutcome::Applied { revision: reported_revision, .. }))), Ok(next_keys)) => {
            (*reported_revision == revision + 1).then_some((next_keys, revision + 1))
        }
        (
            Some(Response::Written(Ok(TxnOutcome::GuardFailed { index, revision: reported_revision, .. }))),
            Err(failed_index),
        ) => (*reported_revision == revision && *index == failed_index).then(unchanged).flatten(),
        (None | Some(Response::Written(Err(Error::UnknownOutcome(_)))), next_keys) => {
            next_keys.ok().map(|next_keys| (next_keys, revision + 1))
        }
        (Some(Response::Written(Err(_))), _) => unchanged(),
        _ => None,
    }
}
