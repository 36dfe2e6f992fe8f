//! Supervises the agent's tasks. When a task panics, the panic is logged and counted, and then either the task restarts
//! or the agent stops.

use crate::error::{Error, Result};
use futures::FutureExt;
use kybern_supervise as supervise;
use parking_lot::Mutex;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// The agent's tasks. The agent waits for them before it returns.
pub(super) struct AgentTasks {
    pub(super) cancel: CancellationToken,
    tracker: TaskTracker,
    /// The first error that stopped the agent.
    failure: Arc<Mutex<Option<Error>>>,
}

impl AgentTasks {
    pub(super) fn new(cancel: CancellationToken) -> Self {
        Self { cancel, tracker: TaskTracker::new(), failure: Arc::default() }
    }

    /// Spawns `run` with a clone of `state`. After a panic, the task restarts with a new clone.
    pub(super) fn spawn<T, F>(
        &self,
        name: &'static str,
        state: T,
        run: impl Fn(T, CancellationToken) -> F + Send + 'static,
    ) where
        T: Clone + Send + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        let start = move |cancel: CancellationToken| run(state.clone(), cancel);
        self.tracker.spawn(supervise::restart_until_cancelled(self.cancel.clone(), name, start));
    }

    /// Spawns a task that cannot be restarted. If it panics, the agent stops, and the service manager starts it again.
    pub(super) fn spawn_once(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_fallible(name, task.map(Ok));
    }

    /// Like [`Self::spawn_once`], but the agent also stops if the task returns an error.
    pub(super) fn spawn_fallible(&self, name: &'static str, task: impl Future<Output = Result<()>> + Send + 'static) {
        let (cancel, failure) = (self.cancel.clone(), self.failure.clone());
        self.tracker.spawn(async move {
            if let Err(error) = supervise::catch_panic(name, task).await.unwrap_or(Err(Error::TaskPanicked(name))) {
                failure.lock().get_or_insert(error);
                cancel.cancel();
            }
        });
    }

    /// Waits until all tasks have ended.
    ///
    /// # Errors
    /// When a task has stopped the agent.
    pub(super) async fn wait(&self) -> Result<()> {
        self.tracker.close();
        self.tracker.wait().await;
        self.failure.lock().take().map_or(Ok(()), Err)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU32, Ordering};
    use tokio::sync::mpsc;

    #[tokio::test(start_paused = true)]
    async fn a_task_restarts_after_a_panic_and_finishes_its_work_when_cancelled() {
        let (tasks, steps) = (AgentTasks::new(CancellationToken::new()), Arc::new(AtomicU32::new(0)));
        let (sender, mut run_tokens) = mpsc::unbounded_channel::<CancellationToken>();
        tasks.spawn("test-restarted", (sender, steps.clone()), |(sender, steps), cancel| async move {
            sender.send(cancel.clone()).unwrap();
            assert!(steps.fetch_add(1, Ordering::Relaxed) > 0, "injected");
            cancel.cancelled().await;
            tokio::task::yield_now().await;
            steps.fetch_add(1, Ordering::Relaxed);
        });
        let (first, second) = (run_tokens.recv().await.unwrap(), run_tokens.recv().await.unwrap());
        assert!(first.is_cancelled() && !second.is_cancelled());
        assert_eq!(supervise::panic_counts()["test-restarted"], 1);
        tasks.cancel.cancel();
        tasks.wait().await.unwrap();
        assert_eq!(steps.load(Ordering::Relaxed), 3);
    }

    #[tokio::test(start_paused = true)]
    async fn a_panic_in_a_task_that_cannot_restart_stops_the_agent() {
        let tasks = AgentTasks::new(CancellationToken::new());
        tasks.spawn("test-always-panics", (), |(), _| async { panic!("injected") });
        tasks.spawn_once("test-once", async { panic!("injected") });
        assert!(matches!(tasks.wait().await, Err(Error::TaskPanicked("test-once"))));
        assert_eq!(supervise::panic_counts()["test-once"], 1);
    }

    #[tokio::test]
    async fn an_error_in_a_task_stops_the_agent() {
        let tasks = AgentTasks::new(CancellationToken::new());
        tasks.spawn("test-waits", (), |(), cancel| cancel.cancelled_owned());
        tasks.spawn_fallible("test-fails", async { Err(Error::Setup("injected".into())) });
        assert!(matches!(tasks.wait().await, Err(Error::Setup(_))));
    }
}
