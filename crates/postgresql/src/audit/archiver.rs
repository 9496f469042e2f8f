//! Tests whether the WAL archive advances.

use hastmon_replica::{Check, FailedCheck};

use crate::connection::Connection;
use crate::instance::Instance;

/// The seconds for which a file may wait while the archiver does nothing. A missing program ends the archiver, which the
/// statistics do not count as a failure.
const IDLE_LIMIT: i64 = 5;
/// The seconds that one call of `archive_command` may take. This is enough for a segment at 3 Mbit/s.
const BUSY_LIMIT: i64 = 60;

/// One row if files wait for a primary's archiver: their number and the first, the seconds without progress, whether
/// the last attempt has failed, whether one has succeeded with the present settings, and whether the archiver is busy.
const WAITING: &str = "SELECT count(*), replace(min(name), '.ready', ''),
        extract(epoch FROM now() - greatest(min(modification), last_archived_time))::bigint,
        last_failed_time > coalesce(last_archived_time, '-infinity'), last_archived_time > pg_conf_load_time(),
        EXISTS (SELECT FROM pg_stat_get_activity(NULL)
            WHERE backend_type = 'archiver' AND wait_event IS DISTINCT FROM 'ArchiverMain')
    FROM pg_stat_archiver, pg_ls_archive_statusdir()
    WHERE name ~ '[.]ready$' AND current_setting('archive_mode') <> 'off' AND NOT pg_is_in_recovery()
    GROUP BY last_archived_time, last_failed_time";

/// Adds to `findings`. Returns whether the archiver has yet to show that its present settings work.
pub(super) fn test(
    instance: &Instance,
    connection: &mut Connection,
    findings: &mut Vec<FailedCheck>,
) -> Result<bool, String> {
    let row = connection.routine(WAITING)?.pop().and_then(|row| <[String; 6]>::try_from(row).ok());
    let Some([count, first, stalled, has_failed, is_proven, is_busy]) = row else { return Ok(false) };
    let limit = if is_busy == "t" { BUSY_LIMIT } else { IDLE_LIMIT };
    if has_failed != "t" && stalled.parse::<i64>().is_ok_and(|seconds| seconds <= limit) {
        return Ok(is_proven != "t");
    }
    let log = instance.log_file();
    let text = format!("{first} is not archived (files waiting: {count}): see archive_command, and {}", log.display());
    findings.push(FailedCheck::new(Check::Archive, "", text));
    Ok(false)
}
