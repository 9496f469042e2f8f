//! The worker's side: promotes the standby, and ends all writes.

use std::time::Duration;

use hastmon_part::PartState;
use hastmon_sys::program::{now, sleep};
use rustix::process::Signal;

use super::access::Failure;
use super::archive::backlog;
use super::archive::restore::{self, Reservations};
use super::connection::{Connection, QueryError, USUAL_DATABASE, other_database};
use super::control::{self, Control};
use super::instance::Instance;
use super::processes::{self, Phase, Postmaster};
use super::rebuild::Mark;
use super::replay::END_READERS;
use super::session::{HANG_TIMEOUT, MOVE_AFTER};
use super::settings::BLOCKED;
use super::side::Entry;
use super::slots::{self, Consumers};
use super::{access, checkpoint, files, limits, promotion, unlogged, unmanaged};

/// The polling interval while clients wait for a promotion or a stop.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The time that readers on the standby may delay a promotion.
const READER_GRACE: Duration = Duration::from_millis(100);
/// The time that a call of `restore_command` may delay a promotion.
const ARCHIVE_GRACE: Duration = Duration::from_secs(1);
/// The time for standbys and the archiver to take the last WAL after the shutdown checkpoint.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(3);

/// Ends a standby's readers if they leave no connection for the clients that will write.
const MAKE_ROOM: &str = "WITH clients AS (SELECT * FROM pg_stat_activity WHERE backend_type = 'client backend')
    SELECT pg_terminate_backend(pid) FROM clients WHERE application_name <> 'hastmon' AND pg_is_in_recovery()
        AND (SELECT count(*) FROM clients) >= current_setting('max_connections')::int
            - current_setting('superuser_reserved_connections')::int
            - coalesce(current_setting('reserved_connections', true)::int, 0)";

/// Reads the same catalogs as the statements of a promotion.
const READ_CATALOGS: &str = "SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'client backend'";

/// Promotes the standby. PostgreSQL first stops its WAL receiver and replays all that it has acknowledged.
pub(super) fn promote(instance: &Instance) -> Result<(), String> {
    let gone = || format!("the server is not running; see {}", instance.log_file().display());
    let postmaster = Postmaster::find(instance).ok_or_else(gone)?;
    if postmaster.is_foreign {
        return Err("the server was not started by hastmon, and needs a restart".to_owned());
    }
    let (is_closed, lowered) = (postmaster.phase == Phase::Starting, limits::lowered(instance));
    let _announcement = (is_closed || !lowered.is_empty()).then(|| promotion::announce(instance)).transpose()?;
    let mut connection = (!is_closed).then(|| log_in_to_standby(instance, &postmaster)).transpose()?;
    // Nobody can run ALTER SYSTEM on a server that accepts no connections.
    let is_standby = connection.as_mut().map_or(Ok(true), check_standby)?;
    Mark::prove(instance)?;
    files::open(&instance.path(Entry::Promoted))?;
    // A fault of the archive must not prevent a failover.
    let mut reservations = Reservations::default();
    if is_standby {
        warn("cannot look for used timeline numbers with restore_command", reservations.make(instance));
        warn("WAL may be archived twice", backlog::hand_back(instance));
    }
    let postmaster =
        if is_closed { promotion::by_signal(instance, &postmaster)?.ok_or_else(gone)? } else { postmaster };
    let mut connection = connection.map_or_else(|| access::log_in(instance, &postmaster, HANG_TIMEOUT), Ok)?;
    end_recovery(instance, &postmaster, &mut connection)?.ok_or_else(gone)?;
    warn("cannot store the archive's history files", reservations.settle());
    if is_standby {
        warn("logical consumers may skip changes", slots::skip_lost_positions(&mut connection));
        if !lowered.is_empty() {
            promotion::lower_limits((instance, &postmaster), &lowered)?;
        }
    }
    files::create(&instance.standby_signal())
}

/// Logs in to a database whose catalogs are not locked. A standby keeps the locks of a lost primary until its promotion.
fn log_in_to_standby(instance: &Instance, postmaster: &Postmaster) -> Result<Connection, Failure> {
    let test = |mut connection: Connection| {
        connection.query(READ_CATALOGS)?;
        Ok(connection.with_timeout(HANG_TIMEOUT))
    };
    match access::log_in(instance, postmaster, MOVE_AFTER).and_then(|usual| test(usual).map_err(Failure::Other)) {
        Err(Failure::Other(QueryError::Timeout)) => {}
        result => return result,
    }
    let other = Connection::open_database(instance, postmaster, other_database(USUAL_DATABASE))
        .and_then(|other| test(other.with_timeout(HANG_TIMEOUT)));
    // The server may only be slow.
    other.or_else(|_| access::log_in(instance, postmaster, HANG_TIMEOUT))
}

/// Whether the server is a standby. Fails if its commits would not be blocked after a promotion.
fn check_standby(connection: &mut Connection) -> Result<bool, String> {
    let [is_standby, names] =
        connection.row("SELECT pg_is_in_recovery(), current_setting('synchronous_standby_names')")?;
    if is_standby == "t" && names != BLOCKED {
        return Err("synchronous_standby_names was overridden: do not set it with ALTER SYSTEM".to_owned());
    }
    Ok(is_standby == "t")
}

/// Requests the promotion and waits for it. `None` if the server exits.
fn end_recovery(
    instance: &Instance,
    postmaster: &Postmaster,
    connection: &mut Connection,
) -> Result<Option<()>, String> {
    connection.query(MAKE_ROOM)?;
    connection.query("SELECT pg_promote(false) WHERE pg_is_in_recovery()")?;
    let (mut readers_until, archive_until) = (now() + READER_GRACE, now() + ARCHIVE_GRACE);
    // The hook's timeout limits this loop.
    loop {
        match connection.row("SELECT pg_is_in_recovery()") {
            Ok([is_standby]) if is_standby == "f" => return Ok(Some(())),
            Ok(_) if now() > readers_until => {
                // A failure shows in the next query.
                let _ = connection.query(END_READERS);
                if now() > archive_until {
                    warn("cannot interrupt restore_command", restore::interrupt(instance));
                }
                readers_until = now() + READER_GRACE;
            }
            Ok(_) => {}
            Err(_) if Postmaster::find(instance).is_none_or(|found| found.pid != postmaster.pid) => return Ok(None),
            // A conflict with replay can end this session too.
            Err(_) => *connection = log_in_to_standby(instance, postmaster)?,
        }
        sleep(POLL_INTERVAL);
    }
}

fn warn(what: &str, result: Result<(), String>) {
    if let Err(why) = result {
        eprintln!("{what}: {why}");
    }
}

/// Shuts a writable server down, and kills it if that takes too long.
pub(super) fn stop(instance: &Instance, within: Duration) -> Result<(), String> {
    let began = now();
    if unmanaged::is_pending(instance) {
        return Ok(());
    }
    if let Some(postmaster) = Postmaster::find(instance).filter(|_| processes::may_write(instance)) {
        let hangs = matches!(checkpoint::run(instance, &postmaster, within / 4), Err(QueryError::Timeout));
        let mut consumers = Consumers::find(instance, &postmaster);
        postmaster.shut_down();
        let mut until = began + within * 3 / 4;
        while Postmaster::find(instance).is_some_and(|found| found.pid == postmaster.pid) {
            consumers.end_late(instance);
            if hangs || Control::read(instance).is_some_and(Control::is_clean) {
                until = until.min(now() + HANDOVER_TIMEOUT);
            }
            if now() > until {
                // Print to stderr like a script, so that the message reaches the log.
                eprintln!("PostgreSQL did not finish its shutdown in time and is KILLED");
                break;
            }
            sleep(POLL_INTERVAL);
        }
    }
    kill(instance, within.saturating_sub(now() - began))?;
    // `kill` leaves this to the next start, because the disk may be slow.
    // Before a takeover, the signal would make even a start by hand empty the unlogged tables, or fail.
    let would_fail = || instance.is_new() && control::has_minimal_wal(instance);
    if !instance.standby_signal().exists()
        && !instance.path(Entry::Rebuilding).exists()
        && !would_fail()
        && Control::read(instance).is_some_and(|control| !unlogged::survive_restart(instance, control))
    {
        let _ = files::create(&instance.standby_signal());
    }
    Ok(())
}

/// Kills every process of a writable server. That loses no committed data.
pub(super) fn kill(instance: &Instance, within: Duration) -> Result<(), String> {
    let until = now() + within;
    if unmanaged::is_pending(instance) {
        return Ok(());
    }
    // On a busy host, the search for all processes could use up the time.
    if let Some(postmaster) = Postmaster::find(instance).filter(|_| processes::may_write(instance)) {
        postmaster.kill();
    }
    let mut was_signalled = false;
    loop {
        let left = processes::writers(instance)?;
        let Some(pid) = left.first() else { return Ok(()) };
        processes::signal(&left, Signal::KILL);
        if was_signalled && now() > until {
            return Err(format!(
                "process {pid} of the server still runs after SIGKILL; to see where it hangs, run: ps -o \
                 pid,stat,wchan,args -p {pid}"
            ));
        }
        was_signalled = true;
        sleep(POLL_INTERVAL);
    }
}

/// The state, from files and processes only. The replica detects a server that hangs.
pub(super) fn status(instance: &Instance) -> Result<PartState, String> {
    let postmaster = Postmaster::find(instance);
    if !processes::may_write(instance) || unmanaged::is_pending(instance) {
        return Ok(PartState::Stopped);
    }
    match postmaster.map(|postmaster| postmaster.phase) {
        Some(Phase::Ready) if Control::read(instance).is_some_and(Control::is_in_production) => Ok(PartState::Running),
        Some(Phase::Stopping) => Err("the server is shutting down".to_owned()),
        Some(_) => Err("the server is about to become writable".to_owned()),
        None => processes::writers(instance)?.first().map_or(Ok(PartState::Stopped), |pid| {
            Err(format!("the postmaster has exited, but process {pid} of the server still runs"))
        }),
    }
}
