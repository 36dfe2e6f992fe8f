//! Lets synchronous code make decisions that depend on external calls, such as to an authorization webhook. The code
//! queues the calls that it needs, and is run again after they have completed.

use super::{Access, MAX_EXTERNAL_CALLS};
use kybern_api::attributes::Attributes;
use kybern_api::external::ExternalCall;
use kybern_rbac::Decision;
use parking_lot::Mutex;

/// The external calls that a decision depends on.
pub(crate) struct ExternalCalls<'a> {
    access: &'a Access,
    pending: Mutex<Vec<ExternalCall<'a>>>,
}

impl<'a> ExternalCalls<'a> {
    /// Returns the server's authenticator and authorizer.
    pub(crate) fn access(&self) -> &'a Access {
        self.access
    }

    /// Runs one authorization check. If the result is pending, queues the external call that resolves it.
    pub(crate) fn decision(&self, attributes: &Attributes) -> Decision {
        let decision = self.access.authorizer.authorize(attributes, self.access.storage.kinds.as_ref());
        if decision == Decision::Pending {
            let (access, attributes) = (self.access, attributes.clone());
            self.add(Box::pin(async move {
                access.authorize(&attributes).await;
            }));
        }
        decision
    }

    /// Returns true if the access is allowed. A pending decision counts as denied until the calls have run.
    pub(crate) fn is_allowed(&self, attributes: &Attributes) -> bool {
        matches!(self.decision(attributes), Decision::Allow(_))
    }

    /// Adds a call that has to run before the decision can be made.
    pub(crate) fn add(&self, call: ExternalCall<'a>) {
        self.pending.lock().push(call);
    }

    /// Runs the pending calls; returns false when there were none.
    async fn run_pending(&self) -> bool {
        let calls = std::mem::take(&mut *self.pending.lock());
        let had_calls = !calls.is_empty();
        for call in calls {
            call.await;
        }
        had_calls
    }
}

impl Access {
    /// Calls `decide`, runs the external calls that it queued, and repeats until it queues no new calls.
    pub(crate) async fn resolve_decision<T>(&self, mut decide: impl FnMut(&ExternalCalls<'_>) -> T) -> T {
        let calls = ExternalCalls { access: self, pending: Mutex::default() };
        for _ in 0..MAX_EXTERNAL_CALLS {
            let outcome = decide(&calls);
            if !calls.run_pending().await {
                return outcome;
            }
        }
        decide(&calls)
    }
}
