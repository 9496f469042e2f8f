//! Detects at once that a part has stopped working, without a helper process or polling, through descriptors that
//! become ready.

use std::fmt;
use std::os::fd::OwnedFd;
use std::time::Duration;

#[cfg(target_os = "linux")]
use hastmon_sys::control_group;

/// The check interval of a watched part. Some faults cause no event, such as a disk that became read-only or an address
/// that another host also has.
pub const WATCHED_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// A check interval shorter than the time between any two checks: the part is watched, but still needs every check for
/// now.
pub const SETTLING_CHECK_INTERVAL: Duration = Duration::from_nanos(1);

/// How a part is watched.
#[derive(Debug, Default)]
pub struct Watch {
    /// The triggers; each detects a different kind of failure.
    pub triggers: Vec<Trigger>,
    /// How long a working part can go without a check while no trigger fires. Zero: it always needs every check.
    /// [`SETTLING_CHECK_INTERVAL`]: it needs every check for a while.
    pub check_interval: Duration,
}

/// A callback that returns whether the part's state is unchanged.
pub type IsUnchanged = Box<dyn Fn(&OwnedFd) -> bool>;

/// One descriptor to wait on.
pub struct Trigger {
    descriptor: OwnedFd,
    is_urgent: bool,
    is_unchanged: IsUnchanged,
}

impl Trigger {
    /// A descriptor that becomes readable when something may have happened. `is_unchanged` drains it and quickly checks
    /// whether the part's state is unchanged.
    #[cfg(target_os = "linux")]
    pub fn readable(descriptor: OwnedFd, is_unchanged: impl Fn(&OwnedFd) -> bool + 'static) -> Self {
        Self { descriptor, is_urgent: false, is_unchanged: Box::new(is_unchanged) }
    }

    /// Like `readable`, for kernel files that signal a change with `POLLPRI`.
    #[cfg(target_os = "linux")]
    pub(crate) fn urgent(descriptor: OwnedFd, is_unchanged: impl Fn(&OwnedFd) -> bool + 'static) -> Self {
        Self { is_urgent: true, ..Self::readable(descriptor, is_unchanged) }
    }

    /// Fires when the last process of a control group has exited. `None` without version 2 of the control groups.
    #[cfg(target_os = "linux")]
    pub fn of_control_group(group: &str) -> Option<Self> {
        Some(Self::urgent(control_group::open_events(group)?, control_group::is_populated))
    }

    /// Returns the descriptor, whether to wait for `POLLPRI`, and the callback. Call it when the descriptor is ready,
    /// and once after the waiting has begun.
    pub fn into_parts(self) -> (OwnedFd, bool, IsUnchanged) {
        (self.descriptor, self.is_urgent, self.is_unchanged)
    }
}

impl fmt::Debug for Trigger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sign")
            .field("descriptor", &self.descriptor)
            .field("is_urgent", &self.is_urgent)
            .finish_non_exhaustive()
    }
}
