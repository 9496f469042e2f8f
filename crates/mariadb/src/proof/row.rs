//! The row of the test commits, which any copy can read.

use std::time::SystemTime;

use crate::client::{Error, Session};

/// The time of day, in the unit of [`Proof::time`](super::Proof::time).
pub(crate) fn time_of_day() -> u64 {
    let since_1970 = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    u64::try_from(since_1970.as_micros()).unwrap_or(u64::MAX)
}

/// The value of the row that this session sees.
pub(crate) fn read_row(session: &mut Session) -> Result<u64, Error> {
    Ok(session.row("SELECT SQL_NO_CACHE MAX(committed_at) AS latest FROM hastmon.proof")?.number("latest"))
}
