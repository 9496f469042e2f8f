//! Detects at once that a part has stopped working, without a helper process or polling, through descriptors that
//! become ready.

use std::fmt;
use std::os::fd::OwnedFd;
use std::time::Duration;

/// The check interval of a watched part. Some faults cause no event, such as a disk that became read-only or an address
/// that another host also has.
pub const ENOUGH_FOR: Duration = Duration::from_secs(60);

/// A check interval shorter than the time between any two checks: the part is watched, but still needs every check for
/// now.
pub const NOT_YET: Duration = Duration::from_nanos(1);

/// How a part is watched.
#[derive(Debug, Default)]
pub struct Watch {
    /// The triggers; each detects a different kind of failure.
    pub signs: Vec<Sign>,
    /// How long a working part can go without a check while no trigger fires. Zero: it always needs every check.
    /// [`NOT_YET`]: it needs every check for a while.
    pub enough_for: Duration,
}

/// A callback that returns whether the part's state is unchanged.
pub type Holds = Box<dyn Fn(&OwnedFd) -> bool>;

/// One descriptor to wait on.
pub struct Sign {
    descriptor: OwnedFd,
    is_urgent: bool,
    holds: Holds,
}

impl Sign {
    /// A descriptor that becomes readable when something may have happened. `holds` drains it and quickly checks
    /// whether the part's state is unchanged.
    #[cfg(target_os = "linux")]
    pub(crate) fn readable(descriptor: OwnedFd, holds: impl Fn(&OwnedFd) -> bool + 'static) -> Self {
        Self { descriptor, is_urgent: false, holds: Box::new(holds) }
    }

    /// Like `readable`, for kernel files that signal a change with `POLLPRI`.
    #[cfg(target_os = "linux")]
    pub(crate) fn urgent(descriptor: OwnedFd, holds: impl Fn(&OwnedFd) -> bool + 'static) -> Self {
        Self { is_urgent: true, ..Self::readable(descriptor, holds) }
    }

    /// Returns the descriptor, whether to wait for `POLLPRI`, and the callback. Call it when the descriptor is ready,
    /// and once after the waiting has begun.
    #[must_use]
    pub fn into_parts(self) -> (OwnedFd, bool, Holds) {
        (self.descriptor, self.is_urgent, self.holds)
    }
}

impl fmt::Debug for Sign {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sign")
            .field("descriptor", &self.descriptor)
            .field("is_urgent", &self.is_urgent)
            .finish_non_exhaustive()
    }
}
