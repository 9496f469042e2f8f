//! Examines a running server. `clients`, `next_start` and `archiver` test results. This file finds what would differ
//! after a failover: the settings, access rules, free space and replay.

mod archiver;
mod clients;
mod hazards;
mod next_start;
mod sorting;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::Duration;

use hastmon_part::server::audit::{self, INTERVAL, QUERY_TIMEOUT, Waits, lack_of_space};
use hastmon_replica::{Check, FailedCheck};
use hastmon_sys::program::now;

use super::access::HBA_MARK;
use super::cluster::Cluster;
use super::connection::{Connection, DatabaseLock, Home, Row};
use super::files;
use super::instance::Instance;
use super::processes::Postmaster;
use super::unlogged_files::UnloggedFiles;
use super::wal::{PAGE_BYTES, parse_lsn};

type Memory = audit::Memory<UnloggedFiles>;
type Sample = audit::Sample<UnloggedFiles>;

/// A smaller backlog is reported only if replay stands still.
const MIN_BACKLOG: u64 = 1 << 20;
/// Replay may stand still for this long. By default, a query on the standby can hold it up for 30 s.
const MAX_STANDSTILL: Duration = Duration::from_secs(35);
/// The time between two readings of the settings, without a reload or a change of a known file. Access rules can include
/// further files.
const SETTINGS_INTERVAL: Duration = Duration::from_secs(60);

/// The settings that do not have their default, without paths, logging, and what is sized for the host. The files
/// supply the values that this session overrides, and the application's own settings. Categories are translated.
const SETTINGS: &str = "SET LOCAL lc_messages = 'C';
    WITH files AS (SELECT DISTINCT ON (1) lower(name) AS key, setting AS written, sourcefile AS written_in
        FROM pg_file_settings WHERE applied ORDER BY 1, seqno DESC),
    merged AS (SELECT *, CASE WHEN source IN ('configuration file', 'command line') THEN setting
            WHEN source IS NULL OR source NOT IN ('default', 'override') THEN written END AS value
        FROM (SELECT lower(name) AS key, * FROM pg_settings) loaded FULL JOIN files USING (key))
    SELECT key, CASE WHEN key ~ '_command$' THEN 'set' ELSE value END, source = 'command line',
        coalesce(sourcefile, written_in) FROM merged
    WHERE value <> coalesce(boot_val, '') AND value <> '(disabled)' AND coalesce(unit, '') !~ 'B$'
        AND coalesce(category, '')
            !~ 'File Loc|Resource Usage|Logging|Statistics|Cost|Checkpoints|Recovery|Standby Servers|[Vv]acuum'
        AND key !~ '^(hastmon[.]|unix_socket_)|_(file|dir|path|keyfile)(?<!search_path)$'
        AND key NOT IN ('port', 'cluster_name', 'lc_messages', 'synchronous_standby_names', 'synchronized_standby_slots')";

const SPECIAL_SETTINGS: &str = "SELECT current_setting('ident_file'), current_setting('hastmon.may_differ', true)";

const STATE: &str = "SELECT pg_size_bytes(current_setting('max_wal_size')),
    current_setting('recovery_min_apply_delay'), pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn(),
    CASE WHEN pg_is_in_recovery() THEN pg_is_wal_replay_paused() END";

/// `hosts` are those of all data nodes.
pub(super) fn sample(
    instance: &Instance,
    cluster: &Cluster,
    hosts: &[String],
    mut memory: Memory,
) -> Result<Sample, String> {
    let postmaster = Postmaster::find(instance).ok_or("the server does not run")?;
    let _turn = Home::await_turn();
    let kept = Home::take(postmaster.pid, QUERY_TIMEOUT);
    let is_new = kept.is_none();
    let mut connection = match kept {
        Some(connection) => connection,
        None => Connection::open(instance, &postmaster)?.with_timeout(QUERY_TIMEOUT),
    };
    match connection.finish(QUERY_TIMEOUT) {
        Err(why) if clients::is_fault(&connection) => {
            return Ok(Sample { findings: vec![FailedCheck::new(Check::Login, "", why)], memory, ..Sample::default() });
        }
        result => result?,
    };
    if is_new {
        connection.begin_rounds()?;
    }
    let locks = connection.database_locks()?;
    let login_locks = locks.iter().filter(|lock| lock.is_shared()).map(|lock| lock.oid.clone()).collect();
    let is_overdue = !memory.login_lock.overdue(login_locks, now(), clients::busy_timeout(instance)).is_empty();
    if locks.iter().any(DatabaseLock::is_shared) {
        // Any other query could wait for that lock, and no new session could replace this one.
        Home::keep(postmaster.pid, connection);
        let text = "nobody can log in, because a shared catalog such as pg_authid is locked: end the session that holds the lock";
        let findings = Vec::from_iter(is_overdue.then(|| FailedCheck::new(Check::Login, "", text)));
        return Ok(with_settings(Sample { findings, is_pending: !is_overdue, ..Sample::default() }, memory));
    }
    // The test of the next start watches the same files.
    let are_settings_due = is_new || now() >= memory.settings_due || memory.next_start.is_due();
    let mut sample = compared_state(instance, &mut connection, &mut memory)?;
    sample.is_pending =
        clients::test((instance, &postmaster), cluster, (&mut connection, &locks), &mut memory, &mut sample.findings)?;
    hazards::test((instance, &postmaster), cluster, &mut connection, &mut memory)?;
    sample.is_pending |= archiver::test(instance, &mut connection, &mut sample.findings)?;
    sample.findings.extend(next_start::test(instance, &mut connection, &mut memory.next_start)?);
    if are_settings_due {
        memory.settings = compared_settings(instance, &mut connection, hosts)?;
        memory.settings_due = now() + SETTINGS_INTERVAL;
    }
    // After a failed check, a new login shows whether the server admits anybody. A full server needs the connection.
    let has_failed = std::mem::take(&mut memory.has_failed_login) || !sample.findings.is_empty();
    match (has_failed || memory.is_full, is_new) {
        (false, _) => Home::keep(postmaster.pid, connection),
        (true, false) => Home::give_up(postmaster.pid, connection),
        (true, true) => connection.close(),
    }
    Ok(with_settings(sample, memory))
}

fn with_settings(sample: Sample, memory: Memory) -> Sample {
    let mut settings = memory.settings.clone();
    sorting::add(&memory, &mut settings);
    // Until the settings have been read, they are not compared.
    let scheme = if memory.settings.is_empty() { "" } else { "3" };
    Sample { scheme: scheme.to_owned(), settings, memory, ..sample }
}

fn compared_settings(
    instance: &Instance,
    connection: &mut Connection,
    hosts: &[String],
) -> Result<BTreeMap<String, Option<String>>, String> {
    let [ident_file, exempt] = connection.row(SPECIAL_SETTINGS)?;
    let mut settings = BTreeMap::new();
    for [name, value, is_forced, file] in connection.query(SETTINGS)?.into_iter().flat_map(<[String; 4]>::try_from) {
        let is_managed = is_forced == "t" || Path::new(&file).starts_with(&instance.side);
        settings.insert(name, (!is_managed).then_some(value));
    }
    settings.insert("pg_hba.conf".into(), Some(access_rules(read_rules(connection)?, hosts)));
    settings.insert("pg_ident.conf".into(), Some(without_comments(&files::text(Path::new(&ident_file)))));
    // Each node listens on its own addresses. The server checks test the floating ones.
    settings.insert("listen_addresses".into(), None);
    settings.extend(exempt.split([',', ' ']).filter(|name| !name.is_empty()).map(|name| (name.to_lowercase(), None)));
    Ok(settings)
}

fn compared_state(instance: &Instance, connection: &mut Connection, memory: &mut Memory) -> Result<Sample, String> {
    let [max_wal, delay, received, replayed, is_paused] = connection.routine_row(STATE)?;
    let [received, replayed] = [received, replayed].map(|lsn| parse_lsn(&lsn).unwrap_or_default());
    // Rounds can follow each other quickly, and replay needs its time.
    let (noted_at, _) = memory.received;
    let awaited =
        if now() >= noted_at + INTERVAL / 2 { std::mem::replace(&mut memory.received, (now(), received)).1 } else { 0 };
    let standstill = standstill(&mut memory.stuck_replay, now(), received, replayed);
    let replay = match is_paused.as_str() {
        "t" => Some("its replay is paused: run SELECT pg_wal_replay_resume() there".to_owned()),
        "f" if delay != "0" => Some(format!("its replay is delayed by {delay}: remove recovery_min_apply_delay there")),
        "f" => backlog(awaited, received, replayed).or(standstill).or_else(|| super::slots::problem(instance)),
        _ => None,
    };
    let space = space(instance, max_wal.parse().unwrap_or_default());
    Ok(Sample { space, replay, ..Sample::default() })
}

/// The administrator's rules as they are in the files. A promotion includes a reload, so the files decide.
fn read_rules(connection: &mut Connection) -> Result<Vec<Row>, String> {
    let [path] = connection.row("SHOW hba_file")?;
    let text = files::text(Path::new(&path));
    let managed = (1..).zip(text.lines()).filter(|(_, line)| is_managed(line));
    let numbers: Vec<String> = managed.map(|(number, _): (u32, _)| number.to_string()).collect();
    // PostgreSQL 16 has added included files, and the column that names them.
    let rules = connection.query(&format!(
        "SELECT type, database, user_name, address, netmask, auth_method, options, error IS NULL
         FROM pg_hba_file_rules rules
         WHERE line_number <> ALL ('{{{}}}') OR to_jsonb(rules) ->> 'file_name' <> current_setting('hba_file')",
        numbers.join(",")
    ))?;
    if files::text(Path::new(&path)) == text { Ok(rules) } else { Err(format!("{path} keeps changing")) }
}

fn is_managed(line: &str) -> bool {
    line.trim_end().ends_with(HBA_MARK)
}

/// The rules in their order. Each node may admit the others by their addresses, so those count as one.
fn access_rules(mut rules: Vec<Row>, hosts: &[String]) -> String {
    rules.iter_mut().flat_map(|rule| rule.get_mut(3)).filter(|address| hosts.contains(address)).for_each(String::clear);
    rules.dedup();
    rules.concat().join("\0")
}

fn without_comments(text: &str) -> String {
    let words = text
        .lines()
        .filter(|line| !is_managed(line))
        .flat_map(|line| line.split_whitespace().take_while(|word| !word.starts_with('#')));
    words.collect::<Vec<_>>().join(" ")
}

/// A backlog counts if replay has not reached what had been received one round earlier.
fn backlog(received_before: u64, received: u64, replayed: u64) -> Option<String> {
    (received_before.min(received).saturating_sub(replayed) >= MIN_BACKLOG).then(|| {
        format!(
            "its replay is over {} s behind, with {} MB of WAL received but not replayed: look for long queries or a \
             slow disk there",
            INTERVAL.as_secs(),
            (received - replayed) >> 20
        )
    })
}

/// Reports a replay that does not advance although it has a whole record. The last received record can stay incomplete on
/// an idle server, but the received WAL then ends with a page.
fn standstill(waits: &mut Waits, now: Duration, received: u64, replayed: u64) -> Option<String> {
    let has_work = received > replayed && !received.is_multiple_of(PAGE_BYTES);
    waits.stands_still(has_work.then_some(replayed), now, MAX_STANDSTILL).then(|| {
        format!(
            "its replay has not advanced for {} s: look for long queries or a stopped startup process there",
            MAX_STANDSTILL.as_secs()
        )
    })
}

fn space(instance: &Instance, wanted: u64) -> Option<String> {
    let tablespaces = fs::read_dir(instance.data.join("pg_tblspc")).into_iter().flatten().flatten();
    [("its data", instance.data.clone()), ("its WAL", instance.data.join("pg_wal"))]
        .into_iter()
        .chain(tablespaces.map(|entry| ("a tablespace", entry.path())))
        .find_map(|(what, path)| lack_of_space(what, &path, wanted))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_backlog_counts() {
        let of = |before: u64, received: u64, replayed: u64| backlog(before << 20, received << 20, replayed << 20);
        assert_eq!([of(0, 900, 10), of(100, 900, 100), of(900, 100, 100)], [None, None, None]);
        assert!(of(100, 900, 50).unwrap().contains("850 MB"));
    }

    #[test]
    fn replay_stands_still_only_before_a_whole_record() {
        let is_reported = |positions: fn(u64) -> (u64, u64)| {
            let mut waits = Waits::default();
            (0..60).step_by(5).any(|second| {
                let (received, replayed) = positions(second);
                standstill(&mut waits, Duration::from_secs(second), received, replayed).is_some()
            })
        };
        assert!(is_reported(|second| (200 + second, 100)));
        assert!(!is_reported(|second| (200 + second, 100 + second)), "replay advances");
        assert!(!is_reported(|second| (200, if second <= 30 { 100 } else { 200 })), "a query has held it up");
        assert!(!is_reported(|_| (PAGE_BYTES, 100)), "the record is incomplete");
    }

    #[test]
    fn rules_differ_by_order_and_not_by_the_peer_that_they_admit() {
        let of = |addresses: &[&str]| {
            let rules = addresses.iter().map(|address| ["host", "all", "all", address].map(String::from).into());
            access_rules(rules.collect(), &["a".into(), "b".into()])
        };
        assert_eq!(of(&["a", "x"]), of(&["b", "a", "x"]));
        assert_ne!(of(&["x", "y"]), of(&["y", "x"]));
        assert_eq!(without_comments("# maps\nmap  root\tapp # old\n"), "map root app");
    }
}
