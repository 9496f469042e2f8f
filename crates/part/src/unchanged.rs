//! Measures for how long something has made no progress.

use std::time::Duration;

use hastmon_sys::program::now;

/// A value, and since when it has been seen.
pub struct Unchanged<T>(Option<(T, Duration)>);

impl<T> Default for Unchanged<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<T: PartialEq> Unchanged<T> {
    /// Whether the value differs from the one that was last recorded.
    #[cfg(target_os = "linux")]
    pub fn has_changed(&self, value: &T) -> bool {
        self.0.as_ref().is_none_or(|(old, _)| old != value)
    }

    /// Records the present value, and returns for how long it has been the same.
    pub fn age(&mut self, value: T) -> Duration {
        self.0.take_if(|(old, _)| *old != value);
        let since = self.0.get_or_insert_with(|| (value, now())).1;
        now() - since
    }
}
