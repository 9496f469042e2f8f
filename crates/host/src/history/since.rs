//! Parses the time argument of `--since`: `2h`, `01:30`, `2026-11-23 01:30` or a full RFC 3339 timestamp. Uses this
//! host's clock and time zone.

use std::time::Duration;

use hastmon_core::config::parse_duration_up_to;
use jiff::civil::{Date, DateTime, Time};
use jiff::tz::TimeZone;
use jiff::{Span, Timestamp, ToSpan as _, ZonedDateTime};

/// The accepted forms, for the error message.
pub const FORMS: &str = "30m, 2h, 3d, 01:30, 2026-11-23, \"2026-11-23 01:30\" or 2026-11-23T00:30:00Z";

/// Older than any history: a hundred years.
const MAX_AGE: Duration = Duration::from_secs(100 * 366 * 24 * 3600);

/// Parses a time into milliseconds since 1970; `None` if it is invalid.
pub fn parse(text: &str, now: &ZonedDateTime) -> Option<u64> {
    // A date comes first, because `20261123` is also a number of seconds.
    let time = text.parse::<Timestamp>().ok().or_else(|| civil(text, now));
    let time = time.or_else(|| with_zone_name(text, now)).or_else(|| ago(text, now))?;
    // Clamp times before 1970 to 0.
    Some(u64::try_from(time.as_millisecond()).unwrap_or(0))
}

/// An age has the syntax of all other times. It may also have forms such as `1w` and `2h30m`.
fn ago(text: &str, now: &ZonedDateTime) -> Option<Timestamp> {
    if let Some(age) = parse_duration_up_to(text, MAX_AGE) {
        return now.timestamp().checked_sub(age).ok();
    }
    // jiff would parse `25:00` as a duration, but here it is a wrong time of day.
    if text.starts_with('-') || text.contains(':') {
        return None;
    }
    // The span of `2 hours ago` is negative.
    let span = text.parse::<Span>().ok()?.abs();
    Some(now.checked_sub(span).ok()?.timestamp())
}

/// A time as the other commands print it: followed by `UTC`, or by the abbreviation of this host's zone.
fn with_zone_name(text: &str, now: &ZonedDateTime) -> Option<Timestamp> {
    let (time, name) = text.rsplit_once(' ')?;
    let zone = if name == "UTC" { TimeZone::UTC } else { now.time_zone().clone() };
    let time = civil(time, &now.with_time_zone(zone.clone()))?;
    (zone.to_offset_info(time).abbreviation() == name).then_some(time)
}

fn civil(text: &str, now: &ZonedDateTime) -> Option<Timestamp> {
    let in_zone = |time: DateTime, zone: &TimeZone| time.to_zoned_datetime(zone.clone()).ok();
    let zone = now.time_zone();
    // Try date and time first, because such a text also parses as a plain date.
    let time = match (text.contains(':'), text.parse::<Time>(), text.parse::<DateTime>(), text.parse::<Date>()) {
        (true, _, Ok(time), _) => in_zone(time, zone)?,
        (true, Ok(time), ..) => {
            let today = in_zone(now.date().to_datetime(time), zone)?;
            // A time of day that is still to come means yesterday: at 01:00, 23:30 was yesterday.
            if today > *now { today.checked_sub(1.day()).ok()? } else { today }
        }
        (false, _, _, Ok(date)) => in_zone(date.at(0, 0, 0, 0), zone)?,
        _ => return None,
    };
    Some(time.timestamp())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A fixed time in the zone UTC+1.
    fn now() -> ZonedDateTime {
        "2026-11-23T00:15:00Z".parse::<Timestamp>().unwrap().to_zoned_datetime(TimeZone::posix("CET-1").unwrap())
    }

    fn parsed(text: &str) -> Option<String> {
        let ms = i64::try_from(parse(text, &now())?).unwrap();
        Some(Timestamp::from_millisecond(ms).unwrap().to_string())
    }

    #[test]
    fn relative_and_local_times_are_parsed() {
        for (text, expected) in [
            ("30m", "2026-11-22T23:45:00Z"),
            ("2h", "2026-11-22T22:15:00Z"),
            ("90s", "2026-11-23T00:13:30Z"),
            ("90", "2026-11-23T00:13:30Z"),
            ("1w", "2026-11-16T00:15:00Z"),
            ("20261120", "2026-11-19T23:00:00Z"),
            ("1d", "2026-11-22T00:15:00Z"),
            ("1.5d", "2026-11-21T12:15:00Z"),
            ("2h30m", "2026-11-22T21:45:00Z"),
            ("2 hours", "2026-11-22T22:15:00Z"),
            ("2 hours ago", "2026-11-22T22:15:00Z"),
            ("2026-11-20 12:00:01 UTC", "2026-11-20T12:00:01Z"),
            ("2026-11-20 12:00 CET", "2026-11-20T11:00:00Z"),
            ("01:00", "2026-11-23T00:00:00Z"),
            ("23:30", "2026-11-22T22:30:00Z"),
            ("01:00:30", "2026-11-23T00:00:30Z"),
            ("2026-11-20", "2026-11-19T23:00:00Z"),
            ("2026-11-20 12:00", "2026-11-20T11:00:00Z"),
            ("2026-11-20T12:00:01", "2026-11-20T11:00:01Z"),
            ("2026-11-20T12:00:00Z", "2026-11-20T12:00:00Z"),
            ("2026-11-20T12:00:00+05:00", "2026-11-20T07:00:00Z"),
        ] {
            assert_eq!(parsed(text).as_deref(), Some(expected), "{text}");
        }
    }

    #[test]
    fn invalid_time_is_rejected() {
        for text in ["", "yesterday", "-2h", "25:00", "2026-13-01", "2 parsecs", "2026-11-20 12:00 EST"] {
            assert_eq!(parsed(text), None, "{text}");
        }
    }
}
