//! A timer that the requests on a connection use one after another.
//!
//! Starting and cancelling a Tokio timer both take a lock that all threads share, whereas postponing a running timer
//! takes none. The timer therefore keeps running between requests. If it expires then, its task is woken needlessly,
//! which is harmless.

use parking_lot::Mutex;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep_until};

/// Keeps a Tokio timer between uses. Concurrent uses, as in HTTP/2, get additional timers.
#[derive(Debug, Clone, Default)]
pub(crate) struct ReusableTimer(Arc<Mutex<Option<Pin<Box<Sleep>>>>>);

impl ReusableTimer {
    /// Returns a future that completes at `deadline`.
    pub(crate) fn start(&self, deadline: Instant) -> RunningTimer {
        let unused_sleep = self.0.lock().take();
        let mut sleep = unused_sleep.unwrap_or_else(|| Box::pin(sleep_until(deadline)));
        sleep.as_mut().reset(deadline);
        RunningTimer { owner: self.clone(), sleep: Some(sleep) }
    }
}

impl hyper::rt::Timer for ReusableTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn hyper::rt::Sleep>> {
        Box::pin(self.start(Instant::now() + duration))
    }
    fn sleep_until(&self, deadline: std::time::Instant) -> Pin<Box<dyn hyper::rt::Sleep>> {
        Box::pin(self.start(deadline.into()))
    }
    fn now(&self) -> std::time::Instant {
        Instant::now().into_std()
    }
}

/// Completes at its deadline. When it is dropped, it returns its Tokio timer to the [`ReusableTimer`].
pub(crate) struct RunningTimer {
    owner: ReusableTimer,
    /// Only `None` while this value is being dropped.
    sleep: Option<Pin<Box<Sleep>>>,
}

impl Future for RunningTimer {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        self.sleep.as_mut().map_or(Poll::Ready(()), |sleep| sleep.as_mut().poll(cx))
    }
}

impl hyper::rt::Sleep for RunningTimer {}

impl Drop for RunningTimer {
    fn drop(&mut self) {
        *self.owner.0.lock() = self.sleep.take();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[tokio::test(start_paused = true)]
    async fn each_use_has_its_own_deadline() {
        let timer = ReusableTimer::default();
        let start = |seconds| timer.start(Instant::now() + Duration::from_secs(seconds));
        start(1).await;
        assert!(start(2).now_or_never().is_none(), "the timer has expired before");
        let mut later = start(60);
        start(5).await;
        assert!((&mut later).now_or_never().is_none(), "an earlier and a concurrent use have expired");
        drop(later);
        assert!(tokio::time::timeout(Duration::from_secs(2), start(1)).await.is_ok(), "the deadline is earlier");
    }
}
