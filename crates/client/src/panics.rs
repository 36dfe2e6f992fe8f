//! Contains and reports panics in informers, and in the crates that build on this one.
//!
//! The process's panic counter is in `kybern-node-support`, which these crates do not import. The program connects the
//! two with [`set_recorder`].

use futures::FutureExt;
use std::any::Any;
use std::panic::AssertUnwindSafe;
use std::sync::OnceLock;
use std::time::Duration;
use tokio::time::Instant;

/// The backoff after the first panic. It doubles up to [`MAX_BACKOFF`].
const MIN_BACKOFF: Duration = Duration::from_secs(1);
/// The longest backoff. A task that ran for longer than this before it panicked starts with [`MIN_BACKOFF`] again.
const MAX_BACKOFF: Duration = Duration::from_secs(60);

/// A function that logs and counts a panic, given the task's name and the panic's payload.
pub type Recorder = fn(&'static str, &(dyn Any + Send));

static RECORDER: OnceLock<Recorder> = OnceLock::new();

/// Sets the recorder for the whole process. Later calls have no effect. Without a recorder, panics are only logged.
pub fn set_recorder(recorder: Recorder) {
    RECORDER.get_or_init(|| recorder);
}

/// Logs a panic and counts it for `task`. To name the affected object in the log, call this function inside a span.
pub fn record(task: &'static str, panic: &(dyn Any + Send)) {
    if let Some(recorder) = RECORDER.get() {
        return recorder(task, panic);
    }
    let message = panic.downcast_ref::<&str>().copied().or(panic.downcast_ref::<String>().map(String::as_str));
    tracing::error!(task, panic = message.unwrap_or("?"), "a task panicked; this is a bug in Kybern");
}

/// Runs a future to completion. Returns `None` if it panicked; the panic is logged and counted for `task`.
pub async fn catch_panic<F: Future>(task: &'static str, future: F) -> Option<F::Output> {
    let outcome = AssertUnwindSafe(future).catch_unwind().await;
    outcome.inspect_err(|panic| record(task, &**panic)).ok()
}

/// Runs the future that `start` returns. After a panic, which is logged and counted for `task`, it backs off and calls
/// `start` again.
pub async fn restart_on_panic<F: Future<Output = ()>>(task: &'static str, mut start: impl FnMut() -> F) {
    let mut backoff = MIN_BACKOFF;
    loop {
        let started = Instant::now();
        if catch_panic(task, start()).await.is_some() {
            return;
        }
        if started.elapsed() > MAX_BACKOFF {
            backoff = MIN_BACKOFF;
        }
        tokio::time::sleep(backoff).await;
        backoff = (backoff * 2).min(MAX_BACKOFF);
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use parking_lot::Mutex;

    static PANICKED_TASKS: Mutex<Vec<&'static str>> = Mutex::new(Vec::new());

    /// Starts to record panics, and returns the number of panics of `task` that have been recorded so far.
    pub(crate) fn recorded_panics(task: &str) -> usize {
        set_recorder(|name, _| PANICKED_TASKS.lock().push(name));
        PANICKED_TASKS.lock().iter().filter(|name| **name == task).count()
    }

    #[tokio::test(start_paused = true)]
    async fn a_task_that_panics_is_counted_and_restarted_until_it_returns() {
        assert_eq!(recorded_panics("test-restart"), 0);
        let mut runs = 0;
        let task = restart_on_panic("test-restart", || {
            runs += 1;
            let run = runs;
            async move { assert!(run > 2, "injected") }
        });
        task.await;
        assert_eq!((runs, recorded_panics("test-restart")), (3, 2));
    }
}
