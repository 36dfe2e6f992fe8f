//! Limits the number of concurrent TLS handshakes on a port.

use std::collections::VecDeque;
use tokio::task::AbortHandle;

/// The TLS handshakes in progress on a port.
///
/// When the limit is reached, a new connection replaces the oldest one. If new connections had to wait instead, anybody
/// could block the port with a few connections that send nothing.
#[derive(Debug)]
pub(crate) struct PendingHandshakes {
    limit: usize,
    /// Oldest first.
    tasks: VecDeque<AbortHandle>,
}

impl PendingHandshakes {
    /// Creates an empty set for at most `limit` handshakes.
    pub(crate) fn new(limit: usize) -> Self {
        Self { limit, tasks: VecDeque::new() }
    }

    /// Runs a handshake in a new task. Aborts the oldest handshake if the limit is reached.
    pub(crate) fn spawn(&mut self, handshake: impl Future<Output = ()> + Send + 'static) {
        self.tasks.retain(|task| !task.is_finished());
        if self.tasks.len() >= self.limit
            && let Some(oldest) = self.tasks.pop_front()
        {
            oldest.abort();
        }
        self.tasks.push_back(tokio::spawn(handshake).abort_handle());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::oneshot;

    /// Starts a handshake. Returns a sender that completes it, and a receiver that reports its success.
    fn start(pending: &mut PendingHandshakes) -> (oneshot::Sender<()>, oneshot::Receiver<()>) {
        let (complete_sender, complete_receiver) = oneshot::channel();
        let (success_sender, success_receiver) = oneshot::channel();
        pending.spawn(async move {
            complete_receiver.await.unwrap();
            success_sender.send(()).unwrap();
        });
        (complete_sender, success_receiver)
    }

    async fn finish((complete_sender, success_receiver): (oneshot::Sender<()>, oneshot::Receiver<()>)) {
        complete_sender.send(()).unwrap();
        success_receiver.await.unwrap();
    }

    #[tokio::test]
    async fn a_new_handshake_evicts_the_oldest_at_the_limit() {
        let mut pending = PendingHandshakes::new(2);
        let (_stalled, oldest) = start(&mut pending);
        let slow = start(&mut pending);
        // Finished handshakes do not count, so only the first of these three evicts another handshake.
        for _ in 0..3 {
            finish(start(&mut pending)).await;
        }
        assert!(oldest.await.is_err(), "the oldest handshake was aborted");
        finish(slow).await;
    }
}
