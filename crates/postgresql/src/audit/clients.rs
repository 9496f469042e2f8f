//! Tries the server as a client would: logs in through each address and to each database, and writes. A standby is tried
//! as far as it can be.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hastmon_part::server::audit::{Handshake, TRY_TIMEOUT, Tried, Waits, not_listening, try_address, unheard_address};
use hastmon_replica::{Check, FailedCheck};
use hastmon_sys::program::now;

use super::{Memory, sorting};
use crate::cluster::{Cluster, ROLE};
use crate::connection::{Connection, DatabaseLock, QueryError, TOO_MANY_CONNECTIONS, USUAL_DATABASE, may_try};
use crate::instance::Instance;
use crate::leader::WAITS_FOR_WAL;
use crate::processes::Postmaster;
use crate::wal::parse_lsn;

/// The default of `busy_timeout`: how long a commit may wait, or a catalog stay locked, without a report.
const BUSY_TIMEOUT: Duration = Duration::from_secs(10);
/// The time between two logins through an address while the server is not reloaded. The other rounds only test the port.
const LOGIN_INTERVAL: Duration = Duration::from_secs(60);

/// Each database that admits clients, a stamp of its settings, whether it or hastmon's role is read-only on purpose, its
/// OID, and whether it has a connection limit.
const DATABASES: &str = "WITH own AS (SELECT setdatabase, string_agg(setconfig::text, ' ') AS config FROM pg_db_role_setting
        WHERE setrole IN (0, quote_ident(current_user)::regrole) GROUP BY 1)
    SELECT datname, concat(d.oid, ' ', d.xmin, ' ', its.config, everywhere.config),
        concat(its.config, everywhere.config) ~ 'default_transaction_read_only=', d.oid, datconnlimit >= 0
    FROM pg_database d LEFT JOIN own its ON its.setdatabase = d.oid LEFT JOIN own everywhere ON everywhere.setdatabase = 0
    WHERE datallowconn AND datconnlimit <> -2";
/// The server refuses this like any other write. It changes no row, so it needs no transaction ID and writes no WAL.
const WRITE: &str = "DELETE FROM pg_description WHERE false";
/// The libraries that functions of extensions are in.
const LIBRARIES: &str = "SELECT DISTINCT probin FROM pg_proc WHERE oid >= 16384 AND probin IS NOT NULL";
/// The server loads this library like any other, whenever it connects to a primary.
const WAL_RECEIVER: &str = "libpqwalreceiver";
/// The role of the server, the places of libraries, and the obstacles that only a write of rows would meet. PostgreSQL
/// keeps the last three million transaction IDs for the repair. A procedure commits many times in one statement, so each
/// wait names its transaction. Then the time of the last reload, and whether no connection is free.
const STATE: &str = "SELECT pg_is_in_recovery(), (SELECT setting FROM pg_config() WHERE name = 'PKGLIBDIR'),
    current_setting('dynamic_library_path'),
    (SELECT string_agg(concat_ws(' ', pid, backend_xid, extract(epoch FROM query_start)), ',')
        FROM pg_stat_get_activity(NULL) WHERE wait_event = 'SyncRep'),
    EXISTS (SELECT FROM pg_database WHERE age(datfrozenxid) >= 2147483647 - 3000000),
    pg_conf_load_time(),
    (SELECT count(*) FROM pg_stat_get_activity(NULL) WHERE backend_type = 'client backend')
        >= current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int
            - coalesce(current_setting('reserved_connections', true)::int, 0)";
/// The processes that wait for a lock during their login. The statistics do not list them yet, or not with their role.
const WAITING_LOGINS: &str = "SELECT pid FROM pg_lock_status() WHERE NOT granted
    EXCEPT SELECT pid FROM pg_stat_get_activity(NULL) WHERE usesysid IS NOT NULL";
/// The directory of the system's locales, and the file that has most of them.
const LOCALES: [&str; 2] = ["/usr/lib/locale", "/usr/lib/locale/locale-archive"];

/// The SQLSTATEs, or their classes, that say nothing about the database: it was just dropped, the server is starting or
/// stopping, or the session has met a lock or a conflict with replay.
const PASSING_ERRORS: [&str; 5] = ["3D000", "40", "55P03", "57", TOO_MANY_CONNECTIONS];
const READ_ONLY: &str = "25006";

/// Whether the server has sent an error that a client would get too.
pub(super) fn is_fault(connection: &Connection) -> bool {
    let code = &connection.error_code;
    !code.is_empty() && !connection.is_denied && !PASSING_ERRORS.iter().any(|passing| code.starts_with(passing))
}

/// A database that admits clients.
struct Database {
    oid: String,
    stamp: String,
    is_read_only: bool,
    has_limit: bool,
    /// A login would wait for a user's statement, such as the copying of a template.
    is_locked: bool,
    /// The lock is no reason for a report, at least for now.
    is_busy: bool,
}

pub(super) fn busy_timeout(instance: &Instance) -> Duration {
    instance.busy_timeout().unwrap_or(BUSY_TIMEOUT)
}

/// Lists the databases by name, and reports the lack of the one that other nodes log in to.
fn list_databases(
    instance: &Instance,
    (connection, locks): (&mut Connection, &[DatabaseLock]),
    memory: &mut Memory,
    findings: &mut Vec<FailedCheck>,
) -> Result<BTreeMap<String, Database>, String> {
    let rows = connection.routine(DATABASES)?;
    if !locks.is_empty() {
        end_waiting_logins(connection)?;
    }
    let mut unusable: Vec<_> = locks.iter().filter(|lock| lock.is_catalog).map(|lock| lock.oid.clone()).collect();
    if !rows.iter().any(|row| row.first().is_some_and(|name| name == USUAL_DATABASE)) {
        unusable.push(USUAL_DATABASE.to_owned());
    }
    let overdue = memory.unusable.overdue(unusable, now(), busy_timeout(instance));
    if overdue.iter().any(|name| name == USUAL_DATABASE) {
        let text = "the database postgres is missing or closed, and standbys need it: create it, or allow connections";
        findings.push(FailedCheck::new(Check::Unknown, USUAL_DATABASE, text));
    }
    let mut databases = BTreeMap::new();
    for [name, stamp, is_read_only, oid, has_limit] in rows.into_iter().flat_map(<[String; 5]>::try_from) {
        let is_locked = locks.iter().any(|lock| lock.oid == oid);
        let is_busy = is_locked && !overdue.contains(&oid);
        let (is_read_only, has_limit) = (is_read_only == "t", has_limit == "t");
        databases.insert(name, Database { oid, stamp, is_read_only, has_limit, is_locked, is_busy });
    }
    Ok(databases)
}

/// Ends the logins of other nodes that wait for a lock. Those nodes give up and try again, but each backend would stay.
fn end_waiting_logins(connection: &mut Connection) -> Result<(), String> {
    for pid in connection.query(WAITING_LOGINS)?.concat() {
        let title = hastmon_sys::proc::text(&pid, "cmdline");
        if title.contains(&format!(" {ROLE} {USUAL_DATABASE} ")) {
            connection.query(&format!("SELECT pg_terminate_backend({pid})"))?;
        }
    }
    Ok(())
}

/// A value that changes with the files that a login needs.
fn state_of_files(
    libraries: &Libraries<'_>,
    needed: &BTreeSet<String>,
    databases: &BTreeMap<String, Database>,
) -> String {
    let changed = |path: &Path| path.metadata().ok().map(|found| (found.ctime(), found.ctime_nsec()));
    let mut times = vec![changed(Path::new(libraries.directory)), changed(&libraries.data.join("global"))];
    times.extend(LOCALES.map(|path| changed(Path::new(path))));
    times.extend(databases.values().map(|database| changed(&libraries.data.join("base").join(&database.oid))));
    let missing: Vec<_> = needed.iter().filter(|library| !libraries.has(library)).collect();
    format!("{times:?} {missing:?}")
}

/// Adds to `findings`. Returns whether some checks have no result yet.
pub(super) fn test(
    (instance, postmaster): (&Instance, &Postmaster),
    cluster: &Cluster,
    (connection, locks): (&mut Connection, &[DatabaseLock]),
    memory: &mut Memory,
    findings: &mut Vec<FailedCheck>,
) -> Result<bool, String> {
    let [is_standby, library_directory, library_path, commits, lacks_ids, state, is_full] =
        connection.routine_row(STATE)?;
    let (is_primary, port) = (is_standby == "f", postmaster.port.unwrap_or_default());
    let databases = list_databases(instance, (connection, locks), memory, findings)?;
    memory.collations.retain(|name, _| databases.contains_key(name));
    let libraries = Libraries { directory: &library_directory, path: &library_path, data: &instance.data };
    if !libraries.has(WAL_RECEIVER) {
        let text = format!("a standby needs the library {WAL_RECEIVER}: add $libdir to dynamic_library_path");
        findings.push(FailedCheck::new(Check::Start, WAL_RECEIVER, text));
    }
    memory.is_full = is_full == "t" || databases.get(connection.database()).is_some_and(|own| own.has_limit);
    let rota = &mut memory.rota;
    let busy: Vec<_> = databases.values().filter(|database| database.is_busy).map(|database| &database.oid).collect();
    rota.note_state(format!("{state} {busy:?} {}", state_of_files(&libraries, &memory.libraries, &databases)));
    let stamps = databases.iter().map(|(name, database)| (name.clone(), database.stamp.clone())).collect();
    let mut is_pending = rota.run(Check::Database, &stamps, |name| match databases.get(name) {
        Some(database) if database.is_busy => Tried::Done(Vec::new()),
        Some(database) if may_try(postmaster, name) => {
            let writes = is_primary && !database.is_read_only;
            try_database(
                (instance, postmaster),
                name,
                writes,
                &libraries,
                (&mut memory.libraries, memory.collations.entry(name.to_owned()).or_default()),
                &mut memory.has_failed_login,
            )
        }
        _ => Tried::TooEarly,
    });
    let unheard: Vec<IpAddr> = not_listening(&cluster.addresses, port).collect();
    findings.extend(unheard.iter().map(|address| unheard_address(*address, &cluster.resource)));
    let addresses = cluster.addresses.iter().filter(|address| is_primary && !unheard.contains(address));
    let addresses = addresses.map(|address| (address.to_string(), String::new())).collect();
    // A refusal because of this database's own connection limit would say nothing about the address.
    let usual = databases.get(USUAL_DATABASE).filter(|database| !database.is_locked);
    is_pending |= rota.run(Check::Address, &addresses, |address| {
        let last = memory.logins.remove(address).filter(|(seen, at)| *seen == state && now() < *at + LOGIN_INTERVAL);
        let logs_in = usual.is_some_and(|database| is_full == "t" || (last.is_none() && !database.has_limit));
        let tried = try_port(postmaster, address, logs_in, &cluster.password);
        if usual.is_some() && matches!(&tried, Tried::Done(found) if found.is_empty()) {
            memory.logins.insert(address.to_owned(), last.unwrap_or_else(|| (state.clone(), now())));
        }
        tried
    });
    let (commits, limit) = (commits.split_terminator(',').map(str::to_owned).collect(), busy_timeout(instance));
    if !memory.commits.overdue(commits, now(), limit).is_empty() {
        let text = format!("commits have waited for a standby for over {} s", limit.as_secs());
        findings.push(FailedCheck::new(Check::Write, "commits", text));
    }
    if is_primary && lacks_ids == "t" {
        let text = "it has run out of transaction IDs: run VACUUM in every database";
        findings.push(FailedCheck::new(Check::Write, "transaction IDs", text));
    }
    findings.extend(rota.finish());
    if is_primary {
        findings.extend(stuck_wal(connection, &mut memory.stuck_log, limit)?);
    }
    Ok(is_pending)
}

/// Reports a WAL that does not grow although a process waits to write to it. An idle server needs no test commit for
/// this, because its background writer takes the same locks every 15 s. If only some of those locks are held for good,
/// the WAL grows while other commits hang. The background writer then waits in every round, because it needs them all.
fn stuck_wal(connection: &mut Connection, waits: &mut Waits, limit: Duration) -> Result<Option<FailedCheck>, String> {
    const WRITER_WAITS: &str = "EXISTS (SELECT FROM pg_stat_get_activity(NULL)
        WHERE backend_type = 'background writer' AND lower(wait_event) = 'walinsert')";
    let [flushed, is_awaited, writer_waits] =
        connection.routine_row(&format!("SELECT pg_current_wal_flush_lsn(), {WAITS_FOR_WAL}, {WRITER_WAITS}"))?;
    let mut present = Vec::new();
    if is_awaited == "t" {
        present.extend(parse_lsn(&flushed).map(|position| position.to_string()));
    }
    if writer_waits == "t" {
        present.push("background writer".to_owned());
    }
    Ok((!waits.overdue(present, now(), limit).is_empty()).then(|| {
        let advice = "check its disk, and look for a stopped process of the server";
        FailedCheck::new(
            Check::Write,
            "WAL",
            format!("commits have waited for the WAL for over {} s: {advice}", limit.as_secs()),
        )
    }))
}

/// Adds the database's libraries to `needed`, and reads its `collations`. Sets `has_failed` after any error, also one that is no finding.
fn try_database(
    server: (&Instance, &Postmaster),
    name: &str,
    writes: bool,
    libraries: &Libraries<'_>,
    (needed, collations): (&mut BTreeSet<String>, &mut BTreeSet<(String, String)>),
    has_failed: &mut bool,
) -> Tried {
    let Ok(connection) = Connection::open_as_client(server.0, server.1, name) else {
        *has_failed = true;
        return Tried::TooEarly;
    };
    let mut connection = connection.with_timeout(TRY_TIMEOUT);
    let result = connection.query(&if writes { format!("{LIBRARIES}; {WRITE}") } else { LIBRARIES.to_owned() });
    let result = result.and_then(|rows| {
        *collations = sorting::read(server.0, &mut connection)?;
        Ok(rows)
    });
    *has_failed |= result.is_err();
    let failed = |check, subject, why: QueryError| {
        vec![FailedCheck::new(check, subject, format!("database {name}: {}", String::from(why)))]
    };
    let findings = match result {
        Ok(rows) => {
            needed.extend(rows.concat());
            rows.concat().iter().filter_map(|library| libraries.missing(library, name)).collect()
        }
        Err(why) if connection.error_code == READ_ONLY => failed(Check::Write, "", why),
        Err(why) if is_fault(&connection) => failed(Check::Database, name, why),
        Err(why) if connection.is_denied => failed(Check::Unknown, name, why),
        Err(why @ QueryError::Timeout) => failed(Check::Database, name, why),
        // The next turn decides.
        Err(_) => Vec::new(),
    };
    connection.close();
    Tried::Done(findings)
}

/// Tests the port. If `logs_in`, also logs in as the replication role, which has no reserved connection.
fn try_port(postmaster: &Postmaster, address: &str, logs_in: bool, password: &str) -> Tried {
    let port = postmaster.port.unwrap_or_default();
    if !logs_in {
        return try_address((address, port, Handshake::Half), |_| Some(Ok(())));
    }
    let log_in = |stream| -> Result<(), QueryError> {
        let mut connection = Connection::open_as(stream, ROLE, password)?.counted(postmaster, address)?;
        let result = connection.finish(TRY_TIMEOUT).map(drop);
        // The upkeep puts hastmon's access rule back if somebody has removed it.
        let is_excused = connection.is_denied;
        connection.close();
        if is_excused { Ok(()) } else { result }
    };
    try_address((address, port, Handshake::Whole), |stream| {
        may_try(postmaster, address).then(|| log_in(stream).map_err(String::from))
    })
}

/// The places in which the server looks for libraries. They are not loaded, because a faulty one would crash the server.
struct Libraries<'a> {
    directory: &'a str,
    path: &'a str,
    data: &'a Path,
}

impl Libraries<'_> {
    fn has(&self, library: &str) -> bool {
        // PostgreSQL 18 also searches the path for a name with this prefix.
        let (name, own) = library.strip_prefix("$libdir/").map_or((library, None), |name| (name, Some("$libdir")));
        let searched = self.path.split(':').chain(own).map(|place| place.replace("$libdir", self.directory));
        let mut places = searched.map(PathBuf::from).chain([self.data.to_owned()]);
        places.any(|place| ["", ".so", ".dylib"].iter().any(|suffix| place.join(format!("{name}{suffix}")).is_file()))
    }

    fn missing(&self, library: &str, database: &str) -> Option<FailedCheck> {
        let name = library.strip_prefix("$libdir/").unwrap_or(library);
        (!self.has(library)).then(|| {
            let text = format!("database {database} needs the library {name}: install its extension on this node");
            FailedCheck::new(Check::Library, name, text)
        })
    }
}
