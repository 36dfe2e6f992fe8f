//! Decides which mutating webhooks and policies run again in the second round of mutating admission.

use super::webhook_cache::Webhook;
use kybern_json::Value;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Identifies a policy invocation across both rounds, by the names of the policy, the binding and the parameter.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PolicyCall {
    pub(super) policy: String,
    pub(super) binding: String,
    pub(super) parameter: String,
}

/// The state that is kept between the two rounds of mutating admission for one request.
#[derive(Default)]
pub(crate) struct MutationRounds {
    /// The webhooks. They are loaded once, so that both rounds use the same list.
    pub(super) webhooks: Option<Arc<[Webhook]>>,
    /// Tracks webhook calls. A webhook is identified by its index in `webhooks`.
    pub(super) webhook_calls: Reinvocation<usize>,
    pub(super) policy_calls: Reinvocation<PolicyCall>,
}

impl MutationRounds {
    /// Returns true if a webhook or a policy has changed the object, so that a second round is needed.
    pub(crate) fn needs_second_round(&self) -> bool {
        self.webhook_calls.is_second_round_needed || self.policy_calls.is_second_round_needed
    }
}

/// Tracks which webhooks or policies must be called again in the second round. `K` identifies a webhook or a policy. In
/// the methods below, "webhook" stands for either.
pub(super) struct Reinvocation<K> {
    /// Number of rounds that have started.
    rounds_started: usize,
    is_second_round_needed: bool,
    /// Reinvocable webhooks or policies (`reinvocationPolicy: IfNeeded`) that were called since the object last
    /// changed.
    called_since_change: BTreeSet<K>,
    /// Webhooks or policies to call in the second round.
    due: BTreeSet<K>,
    /// The object at the end of the first round.
    first_round_result: Option<Value>,
}

impl<K> Default for Reinvocation<K> {
    fn default() -> Self {
        Self {
            rounds_started: 0,
            is_second_round_needed: false,
            called_since_change: BTreeSet::new(),
            due: BTreeSet::new(),
            first_round_result: None,
        }
    }
}

impl<K: Ord> Reinvocation<K> {
    /// Starts a round. If other admission steps have changed the object since the previous round, the reinvocable
    /// webhooks become due for another call.
    pub(super) fn begin_round(&mut self, obj: Option<&Value>) {
        if self.first_round_result.take().is_some_and(|result| Some(&result) != obj) {
            self.due.append(&mut self.called_since_change);
        }
        self.rounds_started += 1;
    }

    /// Returns the zero-based number of the current round.
    pub(super) fn round(&self) -> usize {
        self.rounds_started.saturating_sub(1)
    }

    /// Returns true if the current round should call this webhook when it matches the request.
    pub(super) fn is_due(&self, webhook: &K) -> bool {
        self.round() == 0 || self.due.contains(webhook)
    }

    /// Records a call. If it changed the object, the reinvocable webhooks that were called before it become due for
    /// another call.
    pub(super) fn add_call(&mut self, webhook: K, is_reinvocable: bool, changed: bool) {
        if changed {
            self.schedule_reinvocation();
        }
        if is_reinvocable {
            self.called_since_change.insert(webhook);
        }
    }

    /// Schedules a second round for all reinvocable webhooks that have been called so far.
    pub(super) fn schedule_reinvocation(&mut self) {
        self.is_second_round_needed = true;
        self.due.append(&mut self.called_since_change);
    }

    /// Ends a round. After the first round, saves the object so that `begin_round` can detect later changes.
    pub(super) fn end_round(&mut self, obj: Option<&Value>) {
        if self.round() == 0 && !self.called_since_change.is_empty() {
            self.first_round_result = obj.cloned();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kybern_json::json;

    const REINVOCABLE: bool = true;
    const CALLED_ONCE: bool = false;
    const CHANGES: bool = true;
    const NO_CHANGE: bool = false;

    /// Returns the webhooks that are due in the second round. `calls` says for each webhook whether it is reinvocable
    /// and whether it changes the object. `after_plugins` is the object at the start of the second round.
    fn due_in_second_round(calls: &[(bool, bool)], after_plugins: &Value) -> Vec<usize> {
        let object = json!({"a": 1});
        let mut reinvocation = Reinvocation::<usize>::default();
        reinvocation.begin_round(Some(&object));
        for (webhook, (is_reinvocable, changed)) in calls.iter().enumerate() {
            assert!(reinvocation.is_due(&webhook));
            reinvocation.add_call(webhook, *is_reinvocable, *changed);
        }
        reinvocation.end_round(Some(&object));
        assert_eq!(reinvocation.is_second_round_needed, calls.iter().any(|(_, changed)| *changed));
        reinvocation.begin_round(Some(after_plugins));
        (0..calls.len()).filter(|webhook| reinvocation.is_due(webhook)).collect()
    }

    #[test]
    fn webhooks_are_reinvoked_after_later_changes() {
        let (same_object, changed_object) = (json!({"a": 1}), json!({"a": 2}));
        let calls =
            [(REINVOCABLE, NO_CHANGE), (CALLED_ONCE, CHANGES), (REINVOCABLE, CHANGES), (REINVOCABLE, NO_CHANGE)];
        assert_eq!(due_in_second_round(&calls, &same_object), [0]);
        assert_eq!(due_in_second_round(&calls, &changed_object), [0, 2, 3]);
        assert!(due_in_second_round(&[(CALLED_ONCE, NO_CHANGE), (CALLED_ONCE, CHANGES)], &changed_object).is_empty());
    }

    #[test]
    fn change_in_the_second_round_reinvokes_later_webhooks() {
        let object = json!({});
        let mut reinvocation = Reinvocation::<usize>::default();
        reinvocation.begin_round(Some(&object));
        reinvocation.add_call(0, REINVOCABLE, NO_CHANGE);
        reinvocation.add_call(1, REINVOCABLE, CHANGES);
        reinvocation.add_call(2, REINVOCABLE, NO_CHANGE);
        reinvocation.end_round(Some(&object));
        reinvocation.begin_round(Some(&object));
        assert!(reinvocation.is_due(&0) && !reinvocation.is_due(&2));
        reinvocation.add_call(0, REINVOCABLE, CHANGES);
        assert!(reinvocation.is_due(&1) && reinvocation.is_due(&2));
    }
}
