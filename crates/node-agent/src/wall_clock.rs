//! Waits for a time on the wall clock. Tokio's timers use the monotonic clock, which stands still while the machine is
//! suspended, and does not follow corrections of the time.

use jiff::Timestamp;
use kybern_api::environment::Clock;
use std::time::Duration;

/// Milliseconds between readings of the wall clock. All waits read it at the same moments, so that the pods of an
/// idle node share one wake-up.
const CHECK_INTERVAL_MILLIS: u64 = 10_000;

/// Waits until `time`. Also returns if the clock is set back to before the call, because what the caller has derived
/// from the clock is then outdated: a credential may not be valid yet.
pub(crate) async fn sleep_until(clock: &dyn Clock, time: Timestamp) {
    let start = clock.now();
    let jump = async {
        loop {
            let since_check = clock.now().as_millisecond().unsigned_abs() % CHECK_INTERVAL_MILLIS;
            tokio::time::sleep(Duration::from_millis(CHECK_INTERVAL_MILLIS - since_check)).await;
            if !(start..time).contains(&clock.now()) {
                return;
            }
        }
    };
    let remaining = Duration::try_from(time.duration_since(start)).unwrap_or_default();
    tokio::time::timeout(remaining, jump).await.ok();
}
