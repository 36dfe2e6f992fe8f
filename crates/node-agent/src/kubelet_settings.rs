//! The settings for swap, restarts, logs, image ages and shutdown. They mean the same as in a KubeletConfiguration.

use crate::defaults;
use crate::node::shutdown::ShutdownPeriods;
use crate::pods::log_rotation::LogLimits;
use jiff::SignedDuration;
pub use kybern_node_images::gc::ImageAges;

/// The validated settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KubeletSettings {
    /// True for the swap behaviour `LimitedSwap`, and false for `NoSwap`.
    pub limited_swap: bool,
    /// The longest delay before a container is restarted.
    pub max_restart_backoff: SignedDuration,
    /// The limits on each container's log.
    pub log_limits: LogLimits,
    /// The minimum and maximum ages for image garbage collection.
    pub image_ages: ImageAges,
    /// The time that pods get when the machine shuts down.
    pub shutdown: ShutdownPeriods,
}

impl Default for KubeletSettings {
    fn default() -> Self {
        Self {
            limited_swap: false,
            max_restart_backoff: defaults::MAX_RESTART_BACKOFF,
            log_limits: LogLimits::default(),
            image_ages: ImageAges::default(),
            shutdown: ShutdownPeriods::default(),
        }
    }
}
