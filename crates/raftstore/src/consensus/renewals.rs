//! Recognises lease renewals, which the leader holds back so that they share a log entry.
//!
//! Renewals are nearly all that an idle cluster writes, and each entry makes every member write a whole page to its
//! disk, however small the entry is.
//!
//! Any other write ends the wait, and creating or deleting a lease is never delayed. Renewals are synced and committed
//! like every write before they are acknowledged, and reads do not wait for them. A machine whose clock differs from
//! the others by more than `HOLD_TIME` costs an additional entry per interval.

use crate::model::{Op, Txn};
use crate::store::View;
use bytes::Bytes;
use std::time::Duration;

/// Maximum time for which the leader holds back a renewal. It allows for clock skew and network delays.
pub(crate) const HOLD_TIME: Duration = Duration::from_millis(250);

/// The leader stops waiting once it holds this many proposals.
pub(crate) const MAX_HELD_PROPOSALS: usize = 32;

/// A larger proposal is not a renewal. The limit also avoids decoding the large batches of a busy member.
pub(crate) const MAX_RENEWAL_BYTES: usize = 16 << 10;

/// Returns true if all that the transaction does is overwrite one existing key under one of the `prefixes`.
pub(crate) fn is_renewal(txn: &Txn, prefixes: &[Bytes], view: &dyn View) -> bool {
    let [Op::Put { key, .. }] = &txn.ops[..] else { return false };
    prefixes.iter().any(|prefix| key.starts_with(prefix)) && view.get(key).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state_machine::apply::apply;
    use crate::state_machine::state::State;

    #[test]
    fn only_an_update_of_an_existing_lease_is_a_renewal() {
        let put = |key: &'static str| Op::Put {
            key: key.into(),
            value: "v".into(),
            revision_offset: None,
            lease: 0,
            ttl: None,
        };
        let txn = |ops| Txn { ops, ..Txn::default() };
        let mut state = State::default();
        let _ = apply(&mut state, &txn(vec![put("/leases/a"), put("/pods/a")]), 1);
        let cases = [
            (vec![put("/leases/a")], true),
            (vec![put("/leases/new")], false),
            (vec![put("/pods/a")], false),
            (vec![put("/leases/a"), put("/pods/a")], false),
            (vec![Op::Delete("/leases/a".into())], false),
        ];
        for (ops, expected) in cases {
            let txn = txn(ops);
            assert_eq!(is_renewal(&txn, &[Bytes::from_static(b"/leases/")], &state), expected, "{txn:?}");
        }
    }
}
