//! Time types for the state machines. The current time is always passed in as an argument; this crate never reads a
//! clock.

use alloc::format;
use alloc::string::String;
use core::fmt;
use core::ops::{Add, Sub};
pub use core::time::Duration;

use serde::{Deserialize, Serialize};

/// The allowed difference between the rates of two clocks, in percent. A quartz clock is a thousand times better, but
/// the clock of a virtual machine may not be.
pub const DRIFT_PER_CENT: u32 = 1;

/// A point in time on a clock that cannot be set and keeps counting while the host is suspended. Counted in nanoseconds
/// since boot, so it is the same for all processes of one host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Instant(u64);

impl Instant {
    /// The moment `ns` nanoseconds after the clock's origin.
    pub const fn from_nanos(ns: u64) -> Self {
        Self(ns)
    }

    /// Nanoseconds since the clock's origin.
    pub const fn as_nanos(self) -> u64 {
        self.0
    }

    /// The time from `earlier` to `self`; zero when `earlier` is not earlier.
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for Instant {
    type Output = Self;

    /// Saturates: a deadline beyond the clock's end is "never".
    fn add(self, span: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(span.as_nanos()).unwrap_or(u64::MAX)))
    }
}

impl Sub<Duration> for Instant {
    type Output = Self;

    /// Saturates at the clock's origin.
    fn sub(self, span: Duration) -> Self {
        Self(self.0.saturating_sub(u64::try_from(span.as_nanos()).unwrap_or(u64::MAX)))
    }
}

/// Displays a measured duration for people, without fractions of a millisecond. Seconds have one decimal, unless the
/// format specifies a precision.
#[derive(Clone, Copy, Debug)]
pub struct HumanDuration(pub Duration);

impl fmt::Display for HumanDuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const MS: Duration = Duration::from_millis(1);
        match self.0 {
            span if span < MS => f.write_str("<1ms"),
            span if span < Duration::from_secs(1) => write!(f, "{}ms", span.as_millis()),
            span => write!(f, "{span:.*?}", f.precision().unwrap_or(1)),
        }
    }
}

/// Formats an age in a single coarse unit, rounded down.
pub fn roughly(span: Duration) -> String {
    let s = span.as_secs();
    match s {
        0..60 => format!("{s} s"),
        60..3600 => format!("{} min", s / 60),
        3600..172_800 => format!("{} h", s / 3600),
        _ => format!("{} d", s / 86_400),
    }
}

/// The number of seconds without a unit, with a fraction only where there is one.
pub fn seconds(span: Duration) -> String {
    let text = format!("{}.{:03}", span.as_secs(), span.subsec_millis());
    text.trim_end_matches('0').trim_end_matches('.').into()
}

/// How long to set a timer whose clock may be slewed, if `left` remains on the unslewed clock. The result is a tenth
/// shorter, which is more than any clock is slewed. Check the time again when the timer fires.
#[must_use]
pub fn slew_safe_wait(left: Duration) -> Duration {
    /// For a wait this short, the error from slewing is below normal scheduling delays.
    const SHORT: Duration = Duration::from_millis(20);
    if left <= SHORT { left } else { left - left / 10 }
}

/// The heartbeat after the one due at `due`: one interval later, or one interval from `now` if that time has already
/// passed.
pub fn next_beat(due: Instant, now: Instant, interval: Duration) -> Instant {
    let next = due + interval;
    if next > now { next } else { now + interval }
}

/// Serializes a duration as milliseconds with microsecond precision, for JSON fields whose names end in `_ms`.
pub mod as_ms {
    use serde::{Deserialize as _, Deserializer, Serializer, de};

    use super::Duration;

    /// Microseconds in a millisecond.
    const US_PER_MS: f64 = 1e3;

    /// Serializes a duration as milliseconds.
    ///
    /// # Errors
    /// Fails if the serializer fails.
    pub fn serialize<S: Serializer>(span: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
        // Whole numbers of microseconds up to 285 years are exact.
        let us = u64::try_from(span.as_micros()).unwrap_or(u64::MAX);
        serializer.serialize_f64(us as f64 / US_PER_MS)
    }

    /// Deserializes a duration from milliseconds.
    ///
    /// # Errors
    /// Fails if the value is not a number, is negative, or is too large.
    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
        let ms = f64::deserialize(deserializer)?;
        let span = Duration::try_from_secs_f64(ms / 1e3).map_err(de::Error::custom)?;
        // Round to whole microseconds, to undo the floating-point error.
        let us = (span + Duration::from_nanos(500)).as_micros();
        Ok(Duration::from_micros(u64::try_from(us).unwrap_or(u64::MAX)))
    }
}

/// Serializes an optional duration as milliseconds, like `as_ms`.
pub mod as_ms_or_none {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use super::{Duration, as_ms};

    #[derive(Serialize, Deserialize)]
    #[serde(transparent)]
    struct Ms(#[serde(with = "as_ms")] Duration);

    /// Serializes an optional duration as milliseconds.
    ///
    /// # Errors
    /// Fails if the serializer fails.
    pub fn serialize<S: Serializer>(span: &Option<Duration>, serializer: S) -> Result<S::Ok, S::Error> {
        span.map(Ms).serialize(serializer)
    }

    /// Deserializes an optional duration from milliseconds.
    ///
    /// # Errors
    /// Fails if the value is not a number, is negative, or is too large.
    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Duration>, D::Error> {
        Ok(Option::<Ms>::deserialize(deserializer)?.map(|Ms(span)| span))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arithmetic_saturates_at_both_ends() {
        let end = Instant::from_nanos(u64::MAX);
        assert_eq!(end + Duration::from_secs(1), end);
        assert_eq!(Instant::from_nanos(5) - Duration::from_secs(1), Instant::from_nanos(0));
        assert_eq!(Instant::from_nanos(1).since(end), Duration::ZERO);
    }

    #[test]
    fn seconds_have_a_fraction_only_when_needed() {
        let all = [1000, 60_000, 500, 1250, 10_010, 25].map(|ms| seconds(Duration::from_millis(ms)));
        assert_eq!(all, ["1", "60", "0.5", "1.25", "10.01", "0.025"]);
    }

    #[test]
    fn human_duration_omits_fractions_of_a_millisecond() {
        let display = |us| format!("{}", HumanDuration(Duration::from_micros(us)));
        assert_eq!([0, 292, 1_999, 12_345, 3_412_000].map(display), ["<1ms", "<1ms", "1ms", "12ms", "3.4s"]);
        assert_eq!(format!("{:.0}", HumanDuration(Duration::from_millis(40_200))), "40s");
    }
}
