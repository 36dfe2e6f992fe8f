//! Aborts the process when one of a member's tasks panics. These tasks cannot be restarted, because they own queues and
//! writes in progress. Without one of them the member would hang, possibly as the leader.

use futures::FutureExt;
use std::panic::AssertUnwindSafe;

/// Runs one of the member's tasks, and aborts the process if it panics.
pub(crate) fn abort_on_panic(task: &'static str, future: impl Future<Output = ()>) -> impl Future<Output = ()> {
    on_panic(future, move || abort_after_panic(task))
}

/// Logs that `task` has panicked, and aborts the process. The panic's message has already been printed.
pub(crate) fn abort_after_panic(task: &str) {
    tracing::error!(task, "a task of the store panicked: aborting the process; this is a bug in Kybern");
    std::process::abort();
}

/// Runs `future`, and calls `handler` if it panics.
fn on_panic(future: impl Future<Output = ()>, handler: impl FnOnce()) -> impl Future<Output = ()> {
    AssertUnwindSafe(future).catch_unwind().map(|outcome| outcome.unwrap_or_else(|_| handler()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_handler_is_called_only_if_the_task_panics() {
        for should_panic in [false, true] {
            let mut is_called = false;
            on_panic(async move { assert!(!should_panic, "injected") }, || is_called = true).await;
            assert_eq!(is_called, should_panic);
        }
    }
}
