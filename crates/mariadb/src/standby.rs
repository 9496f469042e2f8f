//! The actions on a running standby. None of them discards a transaction that is only in the relay log.

use std::collections::BTreeSet;
use std::time::Duration;

use hastmon_part::store::replica::ReplicaSetup;
use hastmon_sys::poll;
use hastmon_sys::program::{last_lines, now, sleep};

use super::client::{Error, Session, quote};
use super::compare::catalog::Catalog;
use super::compare::{changed, journal};
use super::gtid::{Gtid, History};
use super::instance::{Instance, Mark, POLL_INTERVAL, TIMEOUT};
use super::observe::{Observation, Receiver};
use super::proof::row::time_of_day;
use super::record::{Damage, Gap, Record, Repair, Stage, new_server_id};
use super::relay::{Backlog, find_backlog};
use super::seal::Stamp;
use super::{accounts, launch, log_end, risks};

/// The time that readers may keep a standby without a primary from applying its relay log.
pub(super) const READER_GRACE: Duration = Duration::from_millis(500);
/// The seconds between two heartbeats of an idle primary.
const HEARTBEAT: &str = "0.25";
/// The errors of a change that does not fit the data: a table, column or key exists or is missing, a row is missing or
/// exists, a foreign key fails, or the log has the transaction's number already.
const DATA_ERRORS: [u64; 11] = [1050, 1051, 1054, 1060, 1061, 1091, 1032, 1062, 1451, 1452, 1950];

/// Gives a new server its history and hastmon's accounts.
pub(super) fn prepare(instance: &Instance, session: &mut Session, setup: &ReplicaSetup) -> Result<(), String> {
    let mut record = instance.record()?;
    let is_overlaid = match Stamp::read(session)? {
        Some(stamp) => instance.line.act(|data| stamp.finds_overlay(data))?,
        None => false,
    };
    if is_overlaid {
        eprintln!(
            "older files were copied into {}, so the data counts as a new database",
            instance.line.data.display()
        );
        let server = record.server;
        record = Record { server, standbys: vec![server], ..Record::new(&instance.node, Stage::Outside)? };
        instance.save(&record)?;
    }
    accounts::admit(session, &BTreeSet::new(), "")?;
    if record.gap.is_some() || record.must_keep.is_some() || record.recovery_began.is_some() {
        record = check_recovery(instance, &Observation::read(session, false)?, record)?;
        instance.save(&record)?;
    }
    match record.stage.clone() {
        Stage::Outside => {
            // The tools that restore files do not sync them.
            #[cfg(target_os = "linux")]
            instance.line.act(|data| Ok(rustix::fs::syncfs(std::fs::File::open(data)?)?))?;
            drop_orphan(instance, session, "notes", "hastmon/notes.ibd")?;
            drop_orphan(instance, session, "proof", "hastmon/proof.ibd")?;
            drop_orphan(instance, session, "changes", "hastmon/changes.ibd")?;
            if !is_overlaid && let Err(why) = apply_relay_log(instance, session) {
                eprintln!("the relay log does not fit the data from outside hastmon: {why}");
            }
            // The new history would make the whole relay log look unapplied. Only a server with a source removes it.
            session.run("STOP SLAVE; CHANGE MASTER TO MASTER_HOST = 'localhost'; RESET SLAVE ALL")?;
            let is_used = risks::sign_of_use(session)?.is_some();
            set_history(
                session,
                &if is_used { History::default().with_unlogged_writes(new_server_id()?) } else { History::default() },
            )?;
            record.stage = if is_used { Stage::Logged } else { Stage::Unused };
            record.has_served_last = is_used;
        }
        Stage::Cloned(history) => {
            set_history(session, &history)?;
            record.stage = Stage::Logged;
        }
        Stage::GivenBack(history) => {
            set_history(session, &history.with_unlogged_writes(new_server_id()?))?;
            record.stage = Stage::Returned;
        }
        _ => {}
    }
    let applied = Observation::read(session, false)?.applied;
    record.standbys.retain(|server| *server == record.server || applied.has_writer(*server));
    let needs_upgrade = launch::upgrade::is_needed(instance, session)?;
    if record.compared_until.is_none() {
        record.compared_until = Some(time_of_day());
        Catalog::create(instance, journal::last(instance, session)?)?;
    } else {
        Catalog::note_launch(instance, record.has_crashed, needs_upgrade)?;
    }
    instance.save(&record)?;
    if needs_upgrade {
        launch::upgrade::upgrade_tables(instance);
    }
    session.run(accounts::CREATE_NOTES)?;
    accounts::create_check_user(session, setup)?;
    if let Some(stamp) = Stamp::read(session)? {
        instance.line.act(|data| stamp.reset(data))?;
    }
    instance.write(Mark::Prepared, "")
}

/// Compares the server's position with its real log. Returns the record with the consequences of a closed or truncated log.
fn check_recovery(instance: &Instance, seen: &Observation, mut record: Record) -> Result<Record, String> {
    match record.gap.take() {
        Some(Gap::OwnWrites) => {
            eprintln!(
                "the server may have committed as primary after its binary log had ended, so no other copy has all its data"
            );
            record.stage = Stage::GivenBack(seen.applied.clone());
        }
        Some(Gap::Replicated) if !seen.executed.ends().all(|end| seen.applied.has_passed(end)) => {
            record.stage = Stage::Cloned(seen.applied.clone().joined(&seen.executed));
        }
        _ => {}
    }
    if let Some(began) = record.recovery_began.take() {
        record.has_undone_change = !instance.line.act(|data| changed::databases(data, began))?.is_empty();
    }
    if let Some(must_keep) = record.must_keep.take() {
        let real = instance.line.act(log_end::read)?.history;
        if real != seen.applied || real.end() < must_keep {
            return Ok(record.damaged(Damage::of_recovery()));
        }
    }
    Ok(record)
}

/// Restored data from before hastmon does not know hastmon's tables, whose files would prevent new ones.
fn drop_orphan(instance: &Instance, session: &mut Session, table: &str, file: &str) -> Result<(), String> {
    let working = format!(
        "SELECT 1 FROM information_schema.tables WHERE table_schema = 'hastmon' AND table_name = '{table}' AND table_rows >= 0"
    );
    if !session.rows(&working)?.is_empty() {
        return Ok(());
    }
    session.run(&format!("DROP TABLE IF EXISTS hastmon.{table}"))?;
    instance.line.act(|data| hastmon_sys::files::remove(&data.join(file)))
}

pub(super) fn set_history(session: &mut Session, history: &History) -> Result<(), Error> {
    session.run(&format!("RESET MASTER; SET GLOBAL gtid_slave_pos = ''; SET GLOBAL gtid_binlog_state = '{history}'"))
}

/// Applies all that the relay log has, and records whether that has failed.
pub(super) fn replay(instance: &Instance, session: &mut Session) -> Result<(), String> {
    instance.remove(Mark::Replayed)?;
    instance.remove(Mark::Upstream)?;
    if instance.has(Mark::ReplayFailed) && has_skipped(instance, session)? {
        let why = "a change that had failed was skipped by hand".to_owned();
        instance.save(&instance.record()?.damaged(Damage { why: why.clone(), repair: None }))?;
        return Err(why);
    }
    instance.remove(Mark::ReplayFailed)?;
    let mut record = instance.record()?;
    let mut result =
        apply_relay_log(instance, session).map_err(|why| format!("it cannot apply the primary's changes: {why}"));
    if result.is_err() && record.may_lack_commits {
        // The end of an unsynced log can be damaged anywhere. The copy is not in sync, and gets the rest again.
        result = stop(session, &History::default()).map_err(String::from).and_then(|()| reset(instance, session));
    }
    let before = record.clone();
    record.replay_error = result.clone().err();
    if let Err(why) = &result {
        record = note_failure(instance, session, record, why)?;
    }
    if record != before {
        instance.save(&record)?;
    }
    result.and_then(|()| instance.write(Mark::Replayed, ""))
}

/// Stops replication, and returns the server's state.
fn stopped(session: &mut Session) -> Result<Observation, Error> {
    session.run("STOP SLAVE")?;
    Observation::read(session, false)
}

/// Whether replication was continued by hand after an error, and has passed a transaction that the binary log lacks.
fn has_skipped(instance: &Instance, session: &mut Session) -> Result<bool, String> {
    let Observation { applied, executed, .. } = stopped(session)?;
    let failed_at = instance.read(Mark::ReplayFailed);
    if failed_at == format!("{applied} {executed}") {
        return Ok(false);
    }
    let (before, after) = (History::parse(&failed_at.replace(' ', ","))?.end(), applied.joined(&executed));
    let logged = instance.line.act(|data| log_end::count_after(data, before))?;
    Ok(after.has_other_domain() || logged < after.end().saturating_sub(before))
}

/// Records the transaction at which a replay has failed. If it does not fit a table that has changed and was not compared
/// yet, then that change is the likely cause, and the copy is replaced.
fn note_failure(instance: &Instance, session: &mut Session, record: Record, why: &str) -> Result<Record, String> {
    let Ok(Observation { applied, executed, status, .. }) = stopped(session) else { return Ok(record) };
    let code = status.number("Last_SQL_Errno");
    if code != 0 {
        instance.write(Mark::ReplayFailed, &format!("{applied} {executed}"))?;
    }
    let Some(since) = record.compared_until.filter(|_| DATA_ERRORS.contains(&code)) else { return Ok(record) };
    let databases = instance.line.act(|data| changed::databases(data, since))?;
    if databases.is_empty() {
        return Ok(record);
    }
    let first = instance.line.act(|data| changed::first_change(data, &databases, since))?.unwrap_or(since);
    let repair = if changed::precedes_launch(instance, first) { Repair::KeepingData } else { Repair::Clone };
    Ok(record.damaged(Damage { why: format!("after a change of a table's structure, {why}"), repair: Some(repair) }))
}

/// Stops replication. If the last transaction from the primary changed nothing, the replica has not logged it. It is
/// logged here, because the copy would otherwise seem to lack an acknowledged commit. `replayed` has the transactions
/// that the server has not received since its start.
pub(super) fn stop(session: &mut Session, replayed: &History) -> Result<(), Error> {
    session.run("STOP SLAVE")?;
    let Observation { applied, executed, received, .. } = Observation::read(session, false)?;
    let known = received.joined(replayed);
    for Gtid { domain, number, server } in executed.ends().filter(|end| known.has(*end) && !applied.has_passed(*end)) {
        session.run(&format!(
            "SET sql_log_bin = 1, gtid_domain_id = {domain}, server_id = {server}; SET gtid_seq_no = {number}; \
             DROP TABLE IF EXISTS hastmon.empty_transaction; SET sql_log_bin = 0"
        ))?;
    }
    Ok(())
}

fn apply_relay_log(instance: &Instance, session: &mut Session) -> Result<(), String> {
    stop(session, &History::default())?;
    let Observation { applied, executed, received, .. } = Observation::read(session, false)?;
    let mut wanted = received;
    if let Some(Backlog { begin, end, transactions }) = instance.line.act(|data| find_backlog(data, &applied))? {
        if !applied.has_all(&executed) {
            // A skipped transaction or a restored dump also advances `gtid_slave_pos`, so reset it to the binary log.
            session.run("SET GLOBAL gtid_slave_pos = @@gtid_binlog_pos")?;
        }
        // Parallel replay gives up its work at a torn event, and `UNTIL` can crash it.
        session.run("SET GLOBAL slave_parallel_mode = none, GLOBAL sql_slave_skip_counter = 0")?;
        // The server keeps its relay log only without GTID mode. The host is never contacted.
        session.run(&format!(
            "CHANGE MASTER TO MASTER_HOST = 'localhost', MASTER_USE_GTID = no, RELAY_LOG_FILE = '{}', RELAY_LOG_POS = {}; \
             START SLAVE SQL_THREAD UNTIL RELAY_LOG_FILE = '{}', RELAY_LOG_POS = {}",
            begin.0, begin.1, end.0, end.1
        ))?;
        wanted = wanted.joined(&transactions);
    }
    wait_until_applied(instance, session, &wanted)?;
    stop(session, &wanted)?;
    reset(instance, session)
}

/// Discards the relay log, and ends the settings of a replay.
fn reset(instance: &Instance, session: &mut Session) -> Result<(), String> {
    let mode = quote(&instance.read(Mark::ParallelMode));
    Ok(session.run(&format!("RESET SLAVE ALL; SET GLOBAL slave_parallel_mode = {mode}"))?)
}

/// Waits for as long as the server applies its relay log.
pub(super) fn wait_until_applied(instance: &Instance, session: &mut Session, wanted: &History) -> Result<(), String> {
    let mut readers_until = now() + READER_GRACE;
    loop {
        let seen = Observation::read(session, false)?;
        if seen.has_reached(wanted) {
            return Ok(());
        }
        if !seen.is_applying {
            // The statement may contain a password.
            let error = last_lines(seen.status.text("Last_SQL_Error").split(" Query: ").next().unwrap_or_default());
            return Err(if error.is_empty() { format!("replication has stopped before {wanted}") } else { error });
        }
        if now() > readers_until {
            end_readers(instance, session)?;
            readers_until = now() + READER_GRACE;
        }
        sleep(POLL_INTERVAL);
    }
}

/// Ends the sessions of clients, whose locks or number could hold up a promotion. Never call this on a primary: `KILL`
/// releases commits that no replica has.
pub(super) fn end_readers(instance: &Instance, session: &mut Session) -> Result<(), Error> {
    for row in session.rows("SHOW PROCESSLIST")? {
        let is_client = !instance.line.is_own_session(&row) && row.text("User") != "unauthenticated user";
        if is_client && !instance.has(Mark::Promoted) {
            session.kill(row.number("Id"))?;
        }
    }
    Ok(())
}

pub(super) fn detach(session: &mut Session) -> Result<(), Error> {
    session.run("STOP SLAVE IO_THREAD")
}

/// Connects again to the same primary. The relay log stays, because the server is applying it.
pub(super) fn reconnect(session: &mut Session, acknowledges: bool) -> Result<(), Error> {
    detach(session)?;
    if Observation::read(session, false)?.is_applying {
        session.run(&format!("SET GLOBAL rpl_semi_sync_slave_enabled = {acknowledges}; START SLAVE IO_THREAD"))?;
    }
    Ok(())
}

/// A primary to replicate from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Source {
    pub(super) host: String,
    pub(super) port: u16,
    pub(super) server: u64,
    pub(super) acknowledges: bool,
}

/// Connects to a primary. This empties the relay log, so it does nothing while there is a backlog.
pub(super) fn attach(
    instance: &Instance,
    session: &mut Session,
    setup: &ReplicaSetup,
    source: &Source,
) -> Result<(), String> {
    detach(session)?;
    if Observation::read(session, false)?.has_backlog() {
        return Ok(());
    }
    let record = instance.record()?;
    let attached = Record { has_unsynced_commits: instance.has(Mark::UnsyncedRelayLog), ..record.clone().attached() };
    if attached != record {
        instance.save(&attached)?;
    }
    let Source { host, port, server, acknowledges } = source;
    stop(session, &History::default())?;
    // A tunnel is encrypted already, and ends at a Unix socket, which satisfies `require_secure_transport`.
    session.run(&format!(
        "RESET SLAVE ALL; SET GLOBAL gtid_slave_pos = @@gtid_binlog_pos; \
         SET GLOBAL rpl_semi_sync_slave_enabled = {acknowledges}; \
         CHANGE MASTER TO MASTER_HOST = {}, MASTER_PORT = {port}, MASTER_USER = '{}', MASTER_PASSWORD = {}, \
         MASTER_SSL = 0, MASTER_SSL_VERIFY_SERVER_CERT = 0, MASTER_USE_GTID = slave_pos, MASTER_DELAY = 0, \
         MASTER_CONNECT_RETRY = 1, MASTER_HEARTBEAT_PERIOD = {HEARTBEAT}; START SLAVE",
        quote(host),
        accounts::user_of(&instance.node),
        quote(&accounts::password(setup))
    ))?;
    instance.remove(Mark::AwaitsClone)?;
    instance.write(Mark::Upstream, &server.to_string())
}

/// Repeats an acknowledgement that was lost with a connection. A primary takes the file and offset at which a replica
/// connects as acknowledged, but not its GTID. The next steps replay what arrives meanwhile, and attach as usual.
pub(super) fn acknowledge_again(instance: &Instance, session: &mut Session) -> Result<(), String> {
    detach(session)?;
    let seen = Observation::read(session, false)?;
    if seen.has_backlog() {
        return Ok(());
    }
    instance.remove(Mark::Replayed)?;
    stop(session, &History::default())?;
    session.run(&format!(
        "CHANGE MASTER TO MASTER_USE_GTID = no, MASTER_LOG_FILE = {}, MASTER_LOG_POS = {}; START SLAVE IO_THREAD",
        quote(seen.status.text("Relay_Master_Log_File")),
        seen.status.number("Exec_Master_Log_Pos")
    ))?;
    let until = now() + TIMEOUT;
    let has_connected = || Observation::read(session, false).map(|seen| seen.receiver != Receiver::Connecting);
    poll::try_until(until, POLL_INTERVAL, has_connected)?;
    // The receiver counts as connected just before the primary has read its request.
    sleep(READER_GRACE);
    Ok(())
}
