//! Measures for how long something has made no progress.

use std::time::Duration;

use crate::program::now;

/// A value, and since when it has been seen.
#[derive(Default)]
pub(super) struct Unchanged<T>(Option<(T, Duration)>);

impl<T: PartialEq> Unchanged<T> {
    /// Records the present value, and returns for how long it has been the same.
    pub(super) fn age(&mut self, value: T) -> Duration {
        self.0.take_if(|(old, _)| *old != value);
        let since = self.0.get_or_insert_with(|| (value, now())).1;
        now() - since
    }
}
