//! Notifies the watchers of a kind about changes.
//!
//! Waking a remote watcher costs a socket write, TLS encryption and a wake-up of the client, even for a small change.
//! If there are few watchers, they are notified immediately. The more watchers there are, the less often they are
//! notified, and each then sends all pending changes in one write. So the cost of a burst depends on its duration, not
//! on the number of changes. In-process watchers are always notified immediately.

use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;
use tokio::time::Instant;

/// The time that each throttled (remote) watcher adds to the interval between two notifications. It is roughly the time
/// that the server and the client together spend on one notification.
const DELAY_PER_WATCHER: Duration = Duration::from_micros(120);
/// Delays below this are skipped, because a timer is not worthwhile.
const MIN_DELAY: Duration = Duration::from_micros(500);
/// Maximum delay between two notifications.
const MAX_DELAY: Duration = Duration::from_millis(20);

/// Wakes the watchers that are waiting for changes to one kind.
#[derive(Debug)]
pub(super) struct WatchNotifier {
    immediate: Notify,
    throttled: Notify,
    throttled_count: AtomicUsize,
    throttle: Mutex<Throttle>,
}

#[derive(Debug)]
struct Throttle {
    /// When the throttled watchers were last notified.
    last_notified: Option<Instant>,
    /// True while a delayed notification is scheduled.
    scheduled: bool,
}

/// A subscription to notifications. It ends when it is dropped.
#[derive(Debug)]
pub(super) struct Subscription {
    notifier: Arc<WatchNotifier>,
    immediate: bool,
}

impl WatchNotifier {
    pub(super) fn new() -> Arc<Self> {
        let throttle = Mutex::new(Throttle { last_notified: None, scheduled: false });
        Arc::new(Self {
            immediate: Notify::new(),
            throttled: Notify::new(),
            throttled_count: AtomicUsize::new(0),
            throttle,
        })
    }

    /// Creates an immediate or a throttled subscription.
    pub(super) fn subscribe(self: &Arc<Self>, immediate: bool) -> Subscription {
        if !immediate {
            self.throttled_count.fetch_add(1, Ordering::Relaxed);
        }
        Subscription { notifier: Arc::clone(self), immediate }
    }

    /// Tells the watchers that there are new changes.
    pub(super) fn notify(self: &Arc<Self>) {
        self.immediate.notify_waiters();
        let watcher_count = u32::try_from(self.throttled_count.load(Ordering::Relaxed)).unwrap_or(u32::MAX);
        let delay = DELAY_PER_WATCHER.saturating_mul(watcher_count).min(MAX_DELAY);
        let now = Instant::now();
        let mut throttle = self.throttle.lock();
        if throttle.scheduled {
            return;
        }
        let notify_at =
            throttle.last_notified.filter(|_| delay >= MIN_DELAY).map_or(now, |last_notified| last_notified + delay);
        if notify_at <= now {
            throttle.last_notified = Some(now);
            drop(throttle);
            return self.throttled.notify_waiters();
        }
        throttle.scheduled = true;
        drop(throttle);
        let notifier = Arc::clone(self);
        tokio::spawn(async move {
            tokio::time::sleep_until(notify_at).await;
            *notifier.throttle.lock() = Throttle { last_notified: Some(Instant::now()), scheduled: false };
            notifier.throttled.notify_waiters();
        });
    }

    /// Notifies all watchers immediately, including throttled ones. Called after the cache is reset.
    pub(super) fn notify_all(&self) {
        self.immediate.notify_waiters();
        self.throttled.notify_waiters();
    }
}

impl Subscription {
    /// Completes at the next notification.
    pub(super) fn notified(&self) -> Notified<'_> {
        if self.immediate { self.notifier.immediate.notified() } else { self.notifier.throttled.notified() }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        if !self.immediate {
            self.notifier.throttled_count.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IMMEDIATE: bool = true;
    const THROTTLED: bool = false;

    /// Returns the times at which `watcher_count` throttled watchers are notified of changes at `change_times`. All
    /// times are in milliseconds.
    async fn notification_times(watcher_count: usize, change_times: &[u64]) -> Vec<u64> {
        let notifier = WatchNotifier::new();
        let subscriptions: Vec<Subscription> = (0..watcher_count).map(|_| notifier.subscribe(THROTTLED)).collect();
        let start = Instant::now();
        let millis_since_start = |at: Instant| u64::try_from((at - start).as_millis()).expect("a short test");
        let mut times = Vec::new();
        for at in change_times {
            tokio::time::sleep_until(start + Duration::from_millis(*at)).await;
            let notified = subscriptions[0].notified();
            tokio::pin!(notified);
            notified.as_mut().enable();
            notifier.notify();
            notified.await;
            times.push(millis_since_start(Instant::now()));
        }
        times
    }

    #[tokio::test(start_paused = true)]
    async fn notifications_are_delayed_only_for_many_watchers() {
        assert_eq!(notification_times(2, &[0, 1, 2, 3]).await, [0, 1, 2, 3]);
        // The first change of a burst is delivered immediately, and the following ones after the delay. After a quiet
        // period, delivery is immediate again.
        assert_eq!(notification_times(1_000, &[0, 1, 2, 100]).await, [0, 20, 40, 100]);
    }

    #[tokio::test(start_paused = true)]
    async fn immediate_watchers_are_never_delayed_and_dropping_unsubscribes() {
        let notifier = WatchNotifier::new();
        let throttled: Vec<Subscription> = (0..1_000).map(|_| notifier.subscribe(THROTTLED)).collect();
        let immediate = notifier.subscribe(IMMEDIATE);
        for _ in 0..3 {
            let notified = immediate.notified();
            tokio::pin!(notified);
            notified.as_mut().enable();
            notifier.notify();
            assert!(futures::poll!(notified).is_ready());
        }
        drop(throttled);
        assert_eq!(notifier.throttled_count.load(Ordering::Relaxed), 0);
    }
}
