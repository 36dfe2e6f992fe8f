//! Notifies the watchers of a kind about changes.
//!
//! Waking a remote watcher costs a socket write, TLS encryption and a wake-up of the client, even for a small change.
//! If there are few watchers, they are notified immediately. The more watchers there are, the less often they are
//! notified, and each then sends all pending changes in one write. So the cost of a burst depends on its duration, not
//! on the number of changes. In-process watchers are always notified immediately.
//!
//! The normal interval is about as long as a notification takes, so back-to-back notifications can occupy a whole core.
//! During a burst of changes, the interval is longer, which leaves most of that time to the writers.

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
/// Maximum delay between two notifications, except during a burst.
const MAX_DELAY: Duration = Duration::from_millis(20);
/// The factor by which the delay grows during a burst.
const BURST_DELAY_FACTOR: u32 = 3;
/// A burst has at least this many changes between two notifications.
const MIN_BURST_CHANGES: u32 = 4;
/// Maximum mean time between the changes of a burst (200 changes per second).
const MAX_BURST_SPACING: Duration = Duration::from_millis(5);

/// Wakes the watchers that are waiting for changes to one kind.
#[derive(Debug)]
pub(super) struct WatchNotifier {
    immediate: Notify,
    throttled: Notify,
    throttled_count: AtomicUsize,
    throttle: Mutex<Throttle>,
}

#[derive(Debug, Default)]
struct Throttle {
    /// When the throttled watchers were last notified.
    last_notified: Option<Instant>,
    /// Number of changes that wait for a delayed notification. Zero if none is scheduled.
    pending_changes: u32,
    /// True if the last notification was for a burst of changes.
    is_burst: bool,
}

/// A subscription to notifications. It ends when it is dropped.
#[derive(Debug)]
pub(super) struct Subscription {
    notifier: Arc<WatchNotifier>,
    immediate: bool,
}

impl WatchNotifier {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self {
            immediate: Notify::new(),
            throttled: Notify::new(),
            throttled_count: AtomicUsize::new(0),
            throttle: Mutex::default(),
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
        if throttle.pending_changes > 0 {
            throttle.pending_changes = throttle.pending_changes.saturating_add(1);
            return;
        }
        let interval = if throttle.is_burst { delay * BURST_DELAY_FACTOR } else { delay };
        let notify_at =
            throttle.last_notified.filter(|_| delay >= MIN_DELAY).map_or(now, |last_notified| last_notified + interval);
        if notify_at <= now {
            *throttle = Throttle { last_notified: Some(now), ..Throttle::default() };
            drop(throttle);
            return self.throttled.notify_waiters();
        }
        throttle.pending_changes = 1;
        drop(throttle);
        let notifier = Arc::clone(self);
        tokio::spawn(async move {
            tokio::time::sleep_until(notify_at).await;
            notifier.notify_pending(interval);
        });
    }

    /// Notifies the throttled watchers of the changes that have accumulated during `interval`.
    fn notify_pending(&self, interval: Duration) {
        let mut throttle = self.throttle.lock();
        let changes = throttle.pending_changes;
        let is_burst = changes >= MIN_BURST_CHANGES && interval / changes <= MAX_BURST_SPACING;
        *throttle = Throttle { last_notified: Some(Instant::now()), pending_changes: 0, is_burst };
        drop(throttle);
        self.throttled.notify_waiters();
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
        let groups: Vec<(u64, usize)> = change_times.iter().map(|at| (*at, 1)).collect();
        group_notification_times(watcher_count, &groups).await
    }

    /// Like `notification_times`, for groups of simultaneous changes. Each group is a time and a number of changes.
    async fn group_notification_times(watcher_count: usize, groups: &[(u64, usize)]) -> Vec<u64> {
        let notifier = WatchNotifier::new();
        let subscriptions: Vec<Subscription> = (0..watcher_count).map(|_| notifier.subscribe(THROTTLED)).collect();
        let start = Instant::now();
        let millis_since_start = |at: Instant| u64::try_from((at - start).as_millis()).expect("a short test");
        let mut times = Vec::new();
        for (at, change_count) in groups {
            tokio::time::sleep_until(start + Duration::from_millis(*at)).await;
            let notified = subscriptions[0].notified();
            tokio::pin!(notified);
            notified.as_mut().enable();
            (0..*change_count).for_each(|_| notifier.notify());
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
    async fn the_interval_is_longer_only_during_a_burst() {
        let burst_then_slow = [(0, 1), (1, 10), (21, 30), (81, 5), (141, 1)];
        assert_eq!(group_notification_times(1_000, &burst_then_slow).await, [0, 20, 80, 140, 160]);
        let burst_then_quiet = [(0, 1), (1, 10), (100, 1), (101, 1)];
        assert_eq!(group_notification_times(1_000, &burst_then_quiet).await, [0, 20, 100, 120]);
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
