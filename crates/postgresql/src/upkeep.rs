//! Keeps a running server ready to serve the other nodes: settings, slots, `pg_hba.conf` and the replication role.

use std::fs;
use std::io::{self, Write as _};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hastmon_part::job::Job;
use hastmon_replica::{CopyId, Finding, Remedy, Report, Topic};
use hastmon_sys::program::now;
use hastmon_sys::sync::lock;
use postgres_protocol::escape::escape_literal;
use postgres_protocol::password::scram_sha_256;
use rustix::fs::OFlags;

use super::access::{self, Failure};
use super::archive::{inherited, restore};
use super::client_writes::OWN_TRANSACTION;
use super::cluster::{Cluster, ROLE, SLOT_PREFIX, slot_name};
use super::connection::{Connection, Home, USUAL_DATABASE};
use super::instance::Instance;
use super::local_commits::{self, LocalSessions};
use super::processes::Postmaster;
use super::side::Entry;
use super::slots::room;
use super::{files, limits, listen, repair, settings, slots, sorting};

/// The time between two rounds. A lost slot or an overwritten `pg_hba.conf` is repaired this late.
const INTERVAL: Duration = Duration::from_secs(10);
/// The time until a failed round is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The time limit of each statement. They write to the disk.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(60);
/// The size at which hastmon's own log file of the server is rotated.
const MAX_LOG_BYTES: u64 = 16 << 20;
/// The functions that `pg_rewind` calls on the primary.
const REWIND_FUNCTIONS: [&str; 4] = [
    "pg_ls_dir(text, boolean, boolean)",
    "pg_stat_file(text, boolean)",
    "pg_read_binary_file(text)",
    "pg_read_binary_file(text, bigint, bigint, boolean)",
];

/// Gives the archiver a segment. Otherwise an idle server would try a new `archive_command` only after `apply` has ended.
const TRY_ARCHIVE: &str = "SELECT pg_logical_emit_message(false, 'hastmon', ''), pg_switch_wal()
    WHERE current_setting('archive_mode') <> 'off'";

/// The settings that wait for a restart. The server keeps its flag after a line that never took effect is removed.
const PENDING: &str = "SELECT name FROM pg_settings WHERE pending_restart AND source <> 'command line'
    AND (source = 'configuration file' OR lower(name) IN (SELECT lower(name) FROM pg_file_settings))";

/// The state of the server's configuration after a round.
enum Outcome {
    Fit(Vec<Finding>),
    Unfit(String),
}

/// Runs the rounds of upkeep for one server in one role.
#[derive(Default)]
pub(super) struct Upkeep {
    is_promoted: bool,
    task: Option<Job<Outcome>>,
    due: Duration,
    has_succeeded: bool,
    /// The checksum of the replication role as hastmon has last set it. The rounds share it.
    role: Arc<Mutex<Option<String>>>,
    sessions: Arc<Mutex<LocalSessions>>,
    /// A round has ended, so the server has the configured settings unless a warning says otherwise.
    pub(super) has_run: bool,
    /// The result of the last complete round.
    warnings: Vec<Finding>,
    /// Why the last round failed.
    error: Option<String>,
    /// The server ignores reloads or refuses hastmon's login. It could then neither follow a new primary nor stop waiting
    /// for a lost standby.
    pub(super) why_unfit: Option<String>,
}

impl Upkeep {
    pub(super) fn new(is_promoted: bool) -> Self {
        Self { is_promoted, ..Self::default() }
    }

    pub(super) fn add_warnings(&self, report: &mut Report) {
        let failed = Finding::of_copy(Topic::Upkeep, "hastmon cannot keep the server ready for replication");
        report.warn(self.error.clone().map(|why| failed.because(why)));
        report.warn(self.warnings.clone());
    }

    pub(super) fn step(&mut self, instance: &Instance, cluster: &Cluster, postmaster: &Postmaster, copy: CopyId) {
        if let Some(result) = self.task.as_ref().and_then(|task| task.result(Duration::ZERO)) {
            let delay = if matches!(result, Ok(Outcome::Fit(_))) { INTERVAL } else { RETRY_DELAY };
            (self.task, self.due, self.has_run) = (None, now() + delay, true);
            (self.error, self.why_unfit) = (None, None);
            match result {
                Ok(Outcome::Fit(warnings)) => (self.warnings, self.has_succeeded) = (warnings, true),
                Ok(Outcome::Unfit(why)) => (self.warnings, self.why_unfit) = (Vec::new(), Some(why)),
                Err(why) => self.error = Some(why),
            }
        }
        if self.task.is_some() || (!Home::take_login_request(postmaster.pid) && now() < self.due) {
            return;
        }
        let (instance, cluster, postmaster) = (instance.clone(), cluster.clone(), postmaster.clone());
        let (is_first, is_promoted, role) = (!self.has_succeeded, self.is_promoted, Arc::clone(&self.role));
        let sessions = Arc::clone(&self.sessions);
        self.task = Some(Job::start(move || {
            rotate_log(&instance.path(Entry::ServerLog), &instance.path(Entry::EarlierServerLog));
            // This needs no login, so it also takes back a setting that prevents one. The server may have been started
            // with a main file that includes fewer others.
            let main = if is_first { settings::write_main(&instance).map(drop) } else { Ok(()) };
            if is_first {
                // The server reports an invalid configuration.
                let _ = listen::write(&instance, &cluster.expected);
            }
            let written = settings::write_cluster(&instance);
            if is_first || written == Ok(true) {
                postmaster.reload();
            }
            // A new primary is not ready before its first round.
            let _turn = if is_first { None } else { Home::await_turn() };
            // A login costs far more than the queries.
            let kept = if is_first { None } else { Home::take(postmaster.pid, STATEMENT_TIMEOUT) };
            let is_kept = kept.is_some();
            let mut connection = match kept.map_or_else(|| log_in(&instance, &postmaster), Ok) {
                Err(Failure::LockedOut(why)) => return Ok(Outcome::Unfit(why)),
                result => result?,
            };
            let slots = keep_slots(&instance, &mut connection, &cluster, copy);
            if is_promoted {
                keep_role(&mut connection, &cluster.password, &mut lock(&role))?;
            }
            let rejected = access::update((&instance, &postmaster), &cluster, &mut connection, is_first)?;
            main?;
            if let Some(why) = slots.and_then(|()| why_reloads_fail(&mut connection))? {
                if repair::auto_conf(&instance) == Ok(true) {
                    postmaster.reload();
                }
                return Ok(Outcome::Unfit(why));
            }
            if is_promoted && written == Ok(true) && instance.settings().any(|(name, _)| name.starts_with("archive_")) {
                connection.query(TRY_ARCHIVE)?;
            }
            let overridden = written.and_then(|_| settings::check_overrides(&instance)).err();
            let mut warnings = Vec::new();
            warnings.extend(rejected.map(|text| {
                Finding::of_copy(Topic::AccessRule, "the server has rejected an access rule").because(text)
            }));
            warnings.extend(
                overridden
                    .map(|text| Finding::of_copy(Topic::Setting, "a pg_setting line has no effect").because(text)),
            );
            let sessions = is_promoted.then_some(&*sessions);
            warnings.extend(adjust((&instance, &postmaster), &cluster, &mut connection, sessions)?);
            if is_kept {
                Home::keep(postmaster.pid, connection);
            } else {
                connection.close();
            }
            Ok(Outcome::Fit(warnings))
        }));
    }
}

/// Corrects the settings that depend on the server's state, and returns the warnings. Only a primary has `sessions`.
fn adjust(
    (instance, postmaster): (&Instance, &Postmaster),
    cluster: &Cluster,
    connection: &mut Connection,
    sessions: Option<&Mutex<LocalSessions>>,
) -> Result<Vec<Finding>, String> {
    limits::record(instance, connection)?;
    let has_other_room = room::update(instance, connection)?;
    if local_commits::raise_for_server(instance, connection, cluster.is_synchronous)? || has_other_room {
        postmaster.reload();
    }
    let mut warnings = slots::neglected(connection)?;
    if let Some(sessions) = sessions {
        let local = if cluster.is_synchronous { lock(sessions).raise(connection)? } else { None };
        warnings.extend(local.map(|text| {
            Finding::of_copy(Topic::CommitWait, "a failover could lose commits made").about("sessions").because(text)
        }));
        warnings.extend(sorting::warning(instance, connection)?);
    }
    warnings.extend(pending_restart(instance, cluster, connection, sessions.is_some())?);
    Ok(warnings)
}

fn log_in(instance: &Instance, postmaster: &Postmaster) -> Result<Connection, Failure> {
    let mut connection = access::log_in(instance, postmaster, STATEMENT_TIMEOUT)?;
    connection.begin_rounds().map_err(Failure::Other)?;
    Ok(connection)
}

/// Names the settings that wait for a restart, and says how to get one.
fn pending_restart(
    instance: &Instance,
    Cluster { resource, node, .. }: &Cluster,
    connection: &mut Connection,
    is_promoted: bool,
) -> Result<Option<Finding>, String> {
    let mut names = connection.routine(PENDING)?.concat();
    if restore::refresh(instance, connection)? && !is_promoted {
        names.push("restore_command".to_owned());
    }
    if is_promoted {
        names.extend(limits::lowered(instance).into_iter().map(|(name, _)| name.to_owned()));
    }
    let verb = match names.len() {
        0 => return Ok(None),
        1 => "needs",
        _ => "need",
    };
    let warning = Finding::of_copy(Topic::Restart, "the server needs a restart");
    Ok(Some(warning.because(format!("{} {verb} a restart", names.join(", "))).with([Remedy::restart(
        resource,
        node,
        is_promoted,
    )])))
}

/// With a syntax error or an unknown parameter in any file, the server applies none of the files, including hastmon's.
fn why_reloads_fail(connection: &mut Connection) -> Result<Option<String>, String> {
    let errors = connection.routine(
        "WITH settings AS (TABLE pg_file_settings)
         SELECT concat_ws(': ', sourcefile || ':' || sourceline, error) FROM settings
         WHERE error IS NOT NULL AND NOT EXISTS (SELECT FROM settings WHERE applied)",
    )?;
    let first = errors.into_iter().flatten().next();
    Ok(first.map(|error| format!("{error}; correct this, or commits will wait after the loss of a node")))
}

/// Keeps one slot for each other node. On a standby they keep the WAL since its last restartpoint, which the others
/// need if it is promoted, and the WAL that the archive lacks. Dropping or advancing one needs no approval: it frees only WAL whose changes this copy has,
/// and the gate decides about a node that then needs a clone.
fn keep_slots(instance: &Instance, connection: &mut Connection, cluster: &Cluster, copy: CopyId) -> Result<(), String> {
    let names: Vec<_> = cluster.peers.iter().map(|(node, _)| slot_name(node, copy)).collect();
    let wanted = format!("'{{{}}}'::name[]", names.join(","));
    let unused = format!("slot_name ~ '^{SLOT_PREFIX}.+_[0-9a-f]{{16}}$' AND slot_type = 'physical' AND NOT active");
    let is_exceeded = room::is_exceeded(instance)?;
    connection.routine(&format!(
        "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE {unused}
            AND (slot_name <> ALL ({wanted}) OR restart_lsn IS NULL OR wal_status = 'lost' OR {is_exceeded}
                OR (coalesce(xmin, catalog_xmin) IS NOT NULL AND EXISTS (SELECT FROM pg_stat_wal_receiver)));
         SELECT pg_create_physical_replication_slot(wanted, true) FROM unnest({wanted}) wanted
            WHERE wanted NOT IN (SELECT slot_name FROM pg_replication_slots)"
    ))?;
    let unarchived =
        inherited::recorded(instance).map_or("NULL".to_owned(), |offset| format!("'0/0'::pg_lsn + {offset}"));
    connection.query(&format!(
        "SELECT pg_replication_slot_advance(slot_name, needed)
         FROM pg_replication_slots, (SELECT least(redo_lsn, {unarchived}) AS needed FROM pg_control_checkpoint()) wal
         WHERE {unused} AND restart_lsn < needed AND EXISTS (SELECT FROM pg_stat_wal_receiver)"
    ))?;
    Ok(())
}

/// Creates the role, or sets it again unless it has the checksum `expected`. A restored dump, for example, brings the
/// password of another cluster. The server gets only the password's verifier.
fn keep_role(connection: &mut Connection, password: &str, expected: &mut Option<String>) -> Result<(), String> {
    // The rights to functions belong to one database. The server checks report it if that one stays away.
    if connection.database() != USUAL_DATABASE {
        let why = format!("cannot set up the role {ROLE} while the database postgres is locked, closed or missing");
        return if expected.is_some() { Ok(()) } else { Err(why) };
    }
    let rights = REWIND_FUNCTIONS.map(|name| format!("has_function_privilege(oid, '{name}', 'EXECUTE')")).join(", ");
    let checksum = format!(
        "SELECT sha256(textsend(ROW(rolpassword, rolcanlogin, rolreplication, rolconnlimit, rolvaliduntil,
            (SELECT setconfig FROM pg_db_role_setting WHERE setrole = pg_authid.oid AND setdatabase = 0),
            has_database_privilege(oid, 'postgres', 'CONNECT'), {rights})::text)) FROM pg_authid WHERE rolname = '{ROLE}'"
    );
    let found = connection.routine(&checksum)?.concat().pop();
    if found.is_some() && found == *expected {
        return Ok(());
    }
    let (verb, functions) = (if found.is_some() { "ALTER" } else { "CREATE" }, REWIND_FUNCTIONS.join(", "));
    let verifier = escape_literal(&scram_sha_256(password.as_bytes()));
    let settings = connection.role_settings(ROLE);
    // In one transaction, the checksum cannot be that of another change.
    let rows = connection.query(&format!(
        "SET log_min_error_statement = panic;
         {OWN_TRANSACTION};
         {verb} ROLE {ROLE} LOGIN REPLICATION CONNECTION LIMIT -1 VALID UNTIL 'infinity' PASSWORD {verifier};
         GRANT CONNECT ON DATABASE postgres TO {ROLE};
         GRANT EXECUTE ON FUNCTION {functions} TO {ROLE};
         {settings};
         {checksum}"
    ))?;
    let new = rows.concat().pop().unwrap_or_default();
    if expected.replace(new).is_some() {
        let _ = writeln!(io::stderr(), "restored the role {ROLE}, which had been changed or dropped");
    }
    Ok(())
}

/// The server keeps the file open, so it is copied and truncated. A full disk may prevent the copy.
fn rotate_log(path: &Path, earlier: &Path) {
    if fs::metadata(path).is_ok_and(|file| file.len() > MAX_LOG_BYTES) {
        let Ok(mut log) = files::open(path) else { return };
        let old = hastmon_sys::files::open(earlier, OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC);
        let _ = old.and_then(|mut old| io::copy(&mut log, &mut old));
        let _ = log.set_len(0);
    }
}
