//! Makes a test commit on the primary.

use std::time::Duration;

use super::row::{read_row, time_of_day};
use super::{Attempt, Outcome, Proof};
use crate::client::{Error, LOCK_TIMEOUT, NO_SUCH_TABLE, Session, tolerating};
use crate::compare::journal;
use crate::compare::round::Rounds;
use crate::gtid::History;
use crate::instance::Instance;

/// A commit that hangs is not given up, because each further one would take another connection.
const TIMEOUT: Duration = Duration::from_secs(86_400);
/// The errors of a table that is missing, has other columns, or is unknown to InnoDB.
const UNUSABLE: [u16; 3] = [NO_SUCH_TABLE, 1054, 1932];
/// The statements are logged, so that the table and its row reach the replicas. The key is random,
/// because a dump of the data alone may add its own row later.
const CREATE: &str = "CREATE DATABASE IF NOT EXISTS hastmon; CREATE OR REPLACE TABLE hastmon.proof \
    (id CHAR(8) PRIMARY KEY, committed_at BIGINT UNSIGNED NOT NULL) ENGINE=InnoDB CHARSET=ascii; \
    INSERT INTO hastmon.proof VALUES (LEFT(MD5(UUID()), 8), 0)";

/// Commits once, and returns the session for the next attempt. `may_log` waits until a replica can receive the commit.
/// Without one, a logged commit would be a write that only this copy has, and could make a rejoining copy need a clone.
pub(crate) fn commit(
    (instance, rounds): (&Instance, &Rounds),
    session: Option<Session>,
    attempt: Attempt,
    may_log: impl FnOnce() -> bool,
) -> (Option<Session>, Outcome) {
    let opened = session.map_or_else(|| open(instance), |session| Ok((session, true)));
    let Ok((mut session, may_stay)) = opened else { return (None, Outcome::NoSession) };
    let is_logged = may_log();
    let mut run = || {
        session.run(&format!("SET sql_log_bin = {}", u8::from(is_logged)))?;
        if is_logged && attempt.creates_row {
            session.run(&format!("{CREATE}; {}", journal::CREATE))?;
        }
        if !rounds.name_changes(instance, &mut session, is_logged, attempt.is_moving)? {
            return Ok(locked());
        }
        if is_logged { commit_logged(&mut session, attempt.after) } else { commit_local(&mut session) }
    };
    match run() {
        Ok(outcome) => (may_stay.then_some(session), outcome),
        Err(error) if UNUSABLE.contains(&error.code) => (None, Outcome::Missing),
        Err(error) if error.is_answer() => (None, Outcome::Failed(error)),
        Err(_) => (None, Outcome::NoSession),
    }
}

/// A new session, and whether it may stay open.
fn open(instance: &Instance) -> Result<(Session, bool), Error> {
    let mut session = instance.connect(TIMEOUT)?;
    session
        .run("SET innodb_lock_wait_timeout = 2, binlog_annotate_row_events = 0; SET SESSION TRANSACTION READ WRITE")?;
    let may_stay = !session.is_beyond_limit()?;
    Ok((session, may_stay))
}

/// A lock must not end the session, because the clients that wait behind it would take its connection.
fn locked() -> Outcome {
    Outcome::Failed(Error { code: LOCK_TIMEOUT, text: String::new() })
}

fn commit_logged(session: &mut Session, after: u64) -> Result<Outcome, Error> {
    let time = time_of_day().max(after + 1);
    let row = session.row(&format!(
        "SET @earlier = @@last_gtid; {}; SELECT @has_failed AS is_locked, @earlier AS earlier, @@last_gtid AS gtid",
        tolerating(LOCK_TIMEOUT, &format!("UPDATE hastmon.proof SET committed_at = {time}"))
    ))?;
    Ok(if row.is_on("is_locked") {
        locked()
    } else if row.text("gtid") != row.text("earlier") {
        Outcome::Logged(Proof { number: History::parse(row.text("gtid"))?.end(), time })
    } else if read_row(session)? == time {
        Outcome::Unlogged
    } else {
        Outcome::Missing
    })
}

/// Commits a transaction that leaves no change behind.
fn commit_local(session: &mut Session) -> Result<Outcome, Error> {
    session.run("BEGIN")?;
    for statement in
        ["INSERT INTO hastmon.notes (id) VALUES ('test')", "DELETE FROM hastmon.notes WHERE id = 'test'", "COMMIT"]
    {
        if session.fails_with(LOCK_TIMEOUT, statement)? {
            return session.run("ROLLBACK").map(|()| locked());
        }
    }
    Ok(Outcome::Local)
}
