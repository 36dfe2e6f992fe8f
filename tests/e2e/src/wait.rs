//! Polls until a condition holds.

use anyhow::{Result, bail};
use std::time::{Duration, Instant};

/// How long `eventually` waits.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);

/// Repeats `check` until it succeeds or [`DEFAULT_TIMEOUT`] has passed.
///
/// # Panics
/// If the timeout passes. The message includes the last error.
pub fn eventually<T>(description: &str, check: impl FnMut() -> Result<T>) -> T {
    eventually_within(description, DEFAULT_TIMEOUT, check)
}

/// Repeats `check` until it succeeds or `timeout` has passed.
///
/// # Panics
/// If the timeout passes. The message includes the last error.
pub fn eventually_within<T>(description: &str, timeout: Duration, mut check: impl FnMut() -> Result<T>) -> T {
    let start = Instant::now();
    loop {
        match check() {
            Ok(v) => return v,
            Err(e) if start.elapsed() > timeout => {
                panic!("{description}: timed out after {} s: {e:#}", timeout.as_secs())
            }
            Err(_) => std::thread::sleep(Duration::from_millis(100)),
        }
    }
}

/// Converts a condition to a result, for [`eventually`].
///
/// # Errors
/// Fails with the result of `message` if `condition` is false.
pub fn ensure(condition: bool, message: impl FnOnce() -> String) -> Result<()> {
    if condition { Ok(()) } else { bail!(message()) }
}
