//! Runs the leader's tasks, with limits on their number and delays between their runs.

use anyhow::{Result, anyhow};
use futures::future::BoxFuture;
use std::collections::HashMap;
use std::time::Duration;
use tokio::task::{JoinError, JoinSet};
use tokio::time::{Instant, sleep_until};

/// A task that has not been started for this long after its delay is forgotten.
const MEMORY: Duration = Duration::from_secs(600);

/// A name, and the number of tasks that may hold it at once.
pub(super) type Slot = (String, usize);

/// The conditions for starting a task.
pub(super) struct Task {
    /// The task's identity. A new name is not delayed by earlier runs.
    pub(super) name: String,
    pub(super) slots: Vec<Slot>,
    /// The limit for the delay, which doubles with each failure.
    pub(super) max_backoff: Duration,
}

/// Returns the slot for the one operation that may run on a volume.
pub(super) fn volume_slot(name: &str) -> Slot {
    (format!("volume {name}"), 1)
}

/// Returns the slot for the one writer of a volume's repository.
pub(super) fn repository_slot(volume: &str) -> Slot {
    (format!("repository {volume}"), 1)
}

#[derive(Default)]
pub(super) struct Tasks {
    futures: JoinSet<(String, Result<Duration>)>,
    running: HashMap<String, Task>,
    /// The earliest next start and the number of failures in a row.
    delays: HashMap<String, (Instant, u32)>,
    /// The start of the current pass. Delays that ended before it have been acted on.
    pass_start: Option<Instant>,
}

impl Tasks {
    pub(super) fn may_start(&self, task: &Task) -> bool {
        let is_free = |slot: &Slot| self.running.values().filter(|other| other.slots.contains(slot)).count() < slot.1;
        !self.running.contains_key(&task.name)
            && self.delays.get(&task.name).is_none_or(|(start, _)| *start <= Instant::now())
            && task.slots.iter().all(is_free)
    }

    /// Starts a task if it may start. `work` returns the time before it should run again.
    pub(super) fn start(&mut self, task: Task, work: BoxFuture<'static, Result<Duration>>) {
        if self.may_start(&task) {
            let name = task.name.clone();
            self.running.insert(name.clone(), task);
            self.futures.spawn(async move {
                let result = kybern_supervise::catch_panic("volume-task", work).await;
                (name, result.unwrap_or_else(|| Err(anyhow!("the task panicked"))))
            });
        }
    }

    /// Drops the delays of the tasks with these names.
    pub(super) fn forget(&mut self, is_obsolete: impl Fn(&str) -> bool) {
        self.delays.retain(|name, _| !is_obsolete(name));
    }

    /// Waits until a task or a delay ends.
    pub(super) async fn wait(&mut self) {
        let next = self.delays.values().map(|(start, _)| *start).filter(|start| Some(*start) > self.pass_start).min();
        tokio::select! {
            Some(result) = self.futures.join_next() => self.finish(result),
            () = sleep_until(next.unwrap_or_else(|| Instant::now() + MEMORY)) => {}
        }
    }

    /// Frees the slots of all tasks that have ended, before a new pass.
    pub(super) fn collect(&mut self) {
        while let Some(result) = self.futures.try_join_next() {
            self.finish(result);
        }
        let now = *self.pass_start.insert(Instant::now());
        self.delays.retain(|name, (start, _)| *start + MEMORY > now || self.running.contains_key(name));
    }

    fn finish(&mut self, result: Result<(String, Result<Duration>), JoinError>) {
        let Ok((name, result)) = result else { return };
        let Some(task) = self.running.remove(&name) else { return };
        let (delay, failures) = match result {
            Ok(delay) => (delay, 0),
            Err(error) => {
                let failures = self.delays.get(&name).map_or(0, |(_, failures)| *failures).min(16) + 1;
                tracing::warn!(task = name, "a volume task failed: {error:#}");
                (Duration::from_secs(1 << failures).min(task.max_backoff), failures)
            }
        };
        self.delays.insert(name, (Instant::now() + delay, failures));
    }
}
