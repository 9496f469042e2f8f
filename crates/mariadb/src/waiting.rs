//! Ends the commits that wait for a replica, without acknowledging any. With `replication strict`, they would otherwise
//! block the clone of the replica that they need, or leave no connection for it.

use hastmon_part::job::Job;
use hastmon_sys::poll;
use hastmon_sys::program::now;

use super::client::{Error, LOCK_TIMEOUT, Row, Session};
use super::instance::{Instance, Mark, POLL_INTERVAL, TIMEOUT};

/// Disconnects all clients, and leaves the server read-only until it has a replica.
///
/// One session waits for the acknowledgement on behalf of a group of commits, and `KILL` makes it release them all. So no
/// new write may begin, and every other client must have lost its connection, before that session is ended.
pub(super) fn end_waiting_commits(instance: &Instance, session: &mut Session) -> Result<(), Error> {
    let mut gate = connect_despite_limit(instance, session)?;
    instance.write(Mark::AwaitsClone, "")?;
    // The request for the lock already holds new writes back. It is granted once the commits have ended.
    let closing = Job::start(move || {
        let seconds = TIMEOUT.as_secs();
        Ok(gate.run(&format!(
            "SET lock_wait_timeout = {seconds}; FLUSH TABLES WITH READ LOCK; SET GLOBAL read_only = 1"
        ))?)
    });
    let (write, until) =
        ("SET STATEMENT lock_wait_timeout = 0 FOR DELETE FROM hastmon.notes WHERE FALSE", now() + TIMEOUT / 2);
    if !poll::try_until(until, POLL_INTERVAL, || session.fails_with(LOCK_TIMEOUT, write))? {
        return Err("new writes cannot be held back".to_owned().into());
    }
    let is_waiter = |row: &&Row| row.text("State").contains("semi-sync");
    let is_client =
        |row: &&Row| !instance.line.is_own_session(row) && !["Daemon", "Binlog Dump"].contains(&row.text("Command"));
    let all = session.rows("SHOW PROCESSLIST")?;
    if all.iter().any(|row| is_waiter(&row)) {
        for row in all.iter().filter(is_client).filter(|row| !is_waiter(row)) {
            session.kill(row.number("Id"))?;
        }
        // The next group may wait in a session of hastmon's own.
        while instance.server().main()?.is_some() {
            for row in session.rows("SHOW PROCESSLIST")?.iter().filter(is_waiter) {
                session.kill(row.number("Id"))?;
            }
            if let Some(result) = closing.result(POLL_INTERVAL * 10) {
                return Ok(result?);
            }
        }
    }
    Err("no commit waits any more".to_owned().into())
}

/// The server has one connection beyond its limit for administrators.
fn connect_despite_limit(instance: &Instance, session: &mut Session) -> Result<Session, Error> {
    let used = session.row("SHOW GLOBAL STATUS LIKE 'Threads_connected'")?.number("Value");
    session.run(&format!("SET @limit = @@max_connections; SET GLOBAL max_connections = GREATEST(@limit, {used})"))?;
    let further = instance.connect(TIMEOUT * 2);
    session.run("SET GLOBAL max_connections = @limit")?;
    further
}
