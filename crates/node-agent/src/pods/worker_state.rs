//! The state machine of a pod's worker. This module does no I/O.

use super::status::Termination;

/// The state of a pod on this node. Transitions only go forward: a pod that is terminating never runs again.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) enum WorkerState {
    /// The node has not decided yet whether it can run the pod.
    #[default]
    Admitting,
    /// The pod's containers are running or will be started.
    Running,
    /// No more containers are started. Some may still be running, and the pod's resources are in use.
    Terminating { cause: TerminationCause },
    /// Nothing is running, and the pod's resources have been released.
    Terminated { cause: TerminationCause },
    /// The pod has been deleted and its final status has been reported. Its sandbox and containers are being removed.
    Removing,
}

/// The reason why a pod terminates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum TerminationCause {
    /// Its containers have exited on their own.
    Completed,
    /// It has been deleted.
    Deleted,
    /// The node has stopped it: eviction, preemption, deadline or shutdown.
    Stopped(Termination),
    /// The node has rejected it, so it never had containers.
    Rejected(Termination),
}

/// An event that may change the state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum StateEvent {
    /// The node has admitted the pod.
    Admitted,
    /// The node cannot run the pod.
    Rejected(Termination),
    /// The node has decided to terminate the pod.
    Stopped(Termination),
    /// The pod has been deleted.
    Deleted,
    /// All containers have exited and will not restart.
    Completed,
    /// The pod's resources have been released.
    ResourcesReleased,
    /// The final status of the deleted pod has been reported.
    FinalStatusReported,
}

impl WorkerState {
    /// Returns the state after an event, or `None` if the event changes nothing.
    pub(super) fn next(&self, event: StateEvent) -> Option<Self> {
        let terminating = |cause| Some(Self::Terminating { cause });
        match (self, event) {
            (Self::Admitting, StateEvent::Admitted) => Some(Self::Running),
            (Self::Admitting, StateEvent::Rejected(termination)) => {
                terminating(TerminationCause::Rejected(termination))
            }
            (state, StateEvent::Stopped(termination)) if state.can_be_stopped() => {
                terminating(TerminationCause::Stopped(termination))
            }
            (Self::Admitting | Self::Running, StateEvent::Deleted) => terminating(TerminationCause::Deleted),
            (Self::Admitting | Self::Running, StateEvent::Completed) => terminating(TerminationCause::Completed),
            (Self::Terminating { cause }, StateEvent::ResourcesReleased) => {
                Some(Self::Terminated { cause: cause.clone() })
            }
            (Self::Terminating { .. } | Self::Terminated { .. }, StateEvent::FinalStatusReported) => {
                Some(Self::Removing)
            }
            _ => None,
        }
    }

    /// Returns true if the node can still stop the pod for a reason of its own, such as eviction. This includes a pod
    /// that is terminating because it was deleted; its status then shows the node's reason.
    pub(super) fn can_be_stopped(&self) -> bool {
        matches!(self, Self::Admitting | Self::Running | Self::Terminating { cause: TerminationCause::Deleted })
    }

    /// Returns true if no more of the pod's containers may be started.
    pub(super) fn is_terminating(&self) -> bool {
        !matches!(self, Self::Admitting | Self::Running)
    }

    /// Returns the node's reason for terminating the pod, which is reported in the pod's status.
    pub(super) fn termination(&self) -> Option<&Termination> {
        match self.cause()? {
            TerminationCause::Stopped(termination) | TerminationCause::Rejected(termination) => Some(termination),
            TerminationCause::Completed | TerminationCause::Deleted => None,
        }
    }

    /// Returns the reason why the node has rejected the pod.
    pub(super) fn rejection(&self) -> Option<&Termination> {
        match self.cause()? {
            TerminationCause::Rejected(termination) => Some(termination),
            _ => None,
        }
    }

    fn cause(&self) -> Option<&TerminationCause> {
        match self {
            Self::Terminating { cause } | Self::Terminated { cause } => Some(cause),
            Self::Admitting | Self::Running | Self::Removing => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::StateEvent::{Admitted, Completed, Deleted, FinalStatusReported, Rejected, ResourcesReleased, Stopped};
    use super::*;

    fn with_reason(reason: &str) -> Termination {
        Termination { reason: reason.into(), ..Termination::default() }
    }

    /// Returns the states that a new pod goes through for these events.
    fn states(events: &[StateEvent]) -> Vec<WorkerState> {
        let mut state = WorkerState::default();
        let next = |event: &StateEvent| {
            state = state.next(event.clone())?;
            Some(state.clone())
        };
        events.iter().filter_map(next).collect()
    }

    #[test]
    fn states_only_move_forward() {
        use WorkerState::{Removing, Running, Terminated, Terminating};
        let deleted = || TerminationCause::Deleted;
        let completed = || TerminationCause::Completed;
        let evicted = || TerminationCause::Stopped(with_reason("Evicted"));
        let rejected = || TerminationCause::Rejected(with_reason("OutOfcpu"));
        let cases = [
            (
                "deleted before it started",
                vec![Deleted, Admitted, ResourcesReleased, FinalStatusReported],
                vec![Terminating { cause: deleted() }, Terminated { cause: deleted() }, Removing],
            ),
            (
                "deleted while running",
                vec![Admitted, Deleted, FinalStatusReported, ResourcesReleased],
                vec![Running, Terminating { cause: deleted() }, Removing],
            ),
            (
                "deleted while terminating",
                vec![Admitted, Stopped(with_reason("Evicted")), Deleted, FinalStatusReported, Deleted],
                vec![Running, Terminating { cause: evicted() }, Removing],
            ),
            (
                "evicted, then past its deadline",
                vec![
                    Admitted,
                    Stopped(with_reason("Evicted")),
                    Stopped(with_reason("DeadlineExceeded")),
                    ResourcesReleased,
                ],
                vec![Running, Terminating { cause: evicted() }, Terminated { cause: evicted() }],
            ),
            (
                "evicted after its deletion",
                vec![Admitted, Deleted, Stopped(with_reason("Evicted"))],
                vec![Running, Terminating { cause: deleted() }, Terminating { cause: evicted() }],
            ),
            (
                "ended by itself, then evicted",
                vec![
                    Admitted,
                    Completed,
                    Stopped(with_reason("Evicted")),
                    ResourcesReleased,
                    Stopped(with_reason("Evicted")),
                ],
                vec![Running, Terminating { cause: completed() }, Terminated { cause: completed() }],
            ),
            (
                "rejected",
                vec![Rejected(with_reason("OutOfcpu")), Admitted, Stopped(with_reason("Evicted")), ResourcesReleased],
                vec![Terminating { cause: rejected() }, Terminated { cause: rejected() }],
            ),
        ];
        for (name, events, expected) in cases {
            assert_eq!(states(&events), expected, "{name}");
        }
    }

    #[test]
    fn only_stopped_and_rejected_pods_have_a_termination_reason() {
        let state_after = |events: &[StateEvent]| states(events).pop().unwrap();
        for (state, termination, rejection) in [
            (state_after(&[Admitted, Stopped(with_reason("Evicted"))]), Some("Evicted"), None),
            (state_after(&[Rejected(with_reason("OutOfcpu")), ResourcesReleased]), Some("OutOfcpu"), Some("OutOfcpu")),
            (state_after(&[Admitted, Deleted]), None, None),
            (state_after(&[Admitted, Completed]), None, None),
        ] {
            assert!(state.is_terminating());
            let reasons = [state.termination(), state.rejection()].map(|t| t.map(|t| t.reason.as_str()));
            assert_eq!(reasons, [termination, rejection], "{state:?}");
        }
        assert!(!state_after(&[Admitted]).is_terminating());
    }
}
