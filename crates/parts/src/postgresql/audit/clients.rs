//! Tries the server as a client would: logs in through each address and to each database, and writes. A standby is tried
//! as far as it can be.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use hastmon_replica::{Check, Finding};

use crate::audit::{Rota, TRY_TIMEOUT, Tried, connect_through, not_listening};
use crate::postgresql::cluster::{Cluster, ROLE};
use crate::postgresql::connection::{Connection, QueryError, TOO_MANY_CONNECTIONS};
use crate::postgresql::instance::Instance;
use crate::postgresql::processes::Postmaster;

/// Each database that admits clients, a stamp of its settings, and whether it or hastmon's role is read-only on purpose.
const DATABASES: &str = "WITH own AS (SELECT setdatabase, string_agg(setconfig::text, ' ') AS config FROM pg_db_role_setting
        WHERE setrole IN (0, quote_ident(current_user)::regrole) GROUP BY 1)
    SELECT datname, concat(d.oid, ' ', d.xmin, ' ', its.config, everywhere.config),
        concat(its.config, everywhere.config) ~ 'default_transaction_read_only='
    FROM pg_database d LEFT JOIN own its ON its.setdatabase = d.oid LEFT JOIN own everywhere ON everywhere.setdatabase = 0
    WHERE datallowconn AND datconnlimit <> -2";
/// The server refuses this like any other write. It changes no row, so it needs no transaction ID and writes no WAL.
const WRITE: &str = "DELETE FROM pg_description WHERE false";
/// The libraries that functions of extensions are in.
const LIBRARIES: &str = "SELECT DISTINCT probin FROM pg_proc WHERE oid >= 16384 AND probin IS NOT NULL";
/// The server loads this library like any other, whenever it connects to a primary.
const WAL_RECEIVER: &str = "libpqwalreceiver";
/// The role of the server, the places of libraries, and the obstacles that only a write of rows would meet. PostgreSQL
/// keeps the last three million transaction IDs for the repair. The last value changes with the data and the settings.
const STATE: &str = "SELECT pg_is_in_recovery(), (SELECT setting FROM pg_config() WHERE name = 'PKGLIBDIR'),
    current_setting('dynamic_library_path'),
    EXISTS (SELECT FROM pg_stat_get_activity(NULL) WHERE wait_event = 'SyncRep' AND query_start < now() - interval '10 s'),
    EXISTS (SELECT FROM pg_database WHERE age(datfrozenxid) >= 2147483647 - 3000000),
    concat(CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_lsn() END, pg_conf_load_time())";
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

/// Adds to `findings`. Returns whether some checks have no result yet.
pub(super) fn test(
    (instance, postmaster): (&Instance, &Postmaster),
    cluster: &Cluster,
    connection: &mut Connection,
    rota: &mut Rota,
    findings: &mut Vec<Finding>,
) -> Result<bool, String> {
    let [is_standby, library_directory, library_path, commits_wait, lacks_ids, state] = connection.row(STATE)?;
    let changed = |path: &str| Path::new(path).metadata().and_then(|found| found.modified()).ok();
    rota.note_state(format!("{state} {:?} {:?}", changed(&library_directory), LOCALES.map(changed)));
    let (is_primary, port) = (is_standby == "f", postmaster.port.unwrap_or_default());
    let (mut databases, mut read_only) = (BTreeMap::new(), Vec::new());
    for [name, stamp, is_read_only] in connection.query(DATABASES)?.into_iter().flat_map(<[String; 3]>::try_from) {
        read_only.extend((is_read_only == "t").then(|| name.clone()));
        databases.insert(name, stamp);
    }
    let libraries = Libraries { directory: &library_directory, path: &library_path, data: &instance.data };
    if !libraries.has(WAL_RECEIVER) {
        let text = format!("a standby needs the library {WAL_RECEIVER}: add $libdir to dynamic_library_path");
        findings.push(Finding::new(Check::Start, WAL_RECEIVER, text));
    }
    let mut is_pending = rota.run(Check::Database, &databases, |name| {
        let writes = is_primary && !read_only.iter().any(|other| other == name);
        try_database((instance, postmaster), name, writes, &libraries)
    });
    let unheard: Vec<IpAddr> = not_listening(&cluster.addresses, port).collect();
    findings.extend(unheard.iter().map(|address| {
        let text = format!("nothing listens on {address}: set listen_addresses = '*', and restart the server");
        Finding::new(Check::Address, address.to_string(), text)
    }));
    let addresses = cluster.addresses.iter().filter(|address| is_primary && !unheard.contains(address));
    let addresses = addresses.map(|address| (address.to_string(), String::new())).collect();
    is_pending |= rota.run(Check::Address, &addresses, |address| try_address(address, port, &cluster.password));
    for (is_found, subject, text) in [
        (commits_wait, "commits", "commits have waited for a standby for over 10 s"),
        (lacks_ids, "transaction IDs", "it has run out of transaction IDs: run VACUUM in every database"),
    ] {
        findings.extend((is_primary && is_found == "t").then(|| Finding::new(Check::Write, subject, text)));
    }
    findings.extend(rota.finish());
    Ok(is_pending)
}

fn try_database(server: (&Instance, &Postmaster), name: &str, writes: bool, libraries: &Libraries<'_>) -> Tried {
    let Ok(connection) = Connection::open_as_client(server.0, server.1, name) else { return Tried::TooEarly };
    let mut connection = connection.with_timeout(TRY_TIMEOUT);
    let result = connection.query(&if writes { format!("{LIBRARIES}; {WRITE}") } else { LIBRARIES.to_owned() });
    let failed = |check, subject, why: QueryError| {
        vec![Finding::new(check, subject, format!("database {name}: {}", String::from(why)))]
    };
    let findings = match result {
        Ok(rows) => rows.concat().iter().filter_map(|library| libraries.missing(library, name)).collect(),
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

/// Logs in as the replication role, which has no reserved connection.
fn try_address(address: &str, port: u16, password: &str) -> Tried {
    let Ok(parsed) = address.parse() else { return Tried::Done(Vec::new()) };
    let error = match connect_through(parsed, port) {
        Ok(None) => return Tried::TooEarly,
        Ok(Some(stream)) => Connection::open_as(stream, ROLE, password).map_or_else(Some, |mut connection| {
            // The upkeep puts hastmon's access rule back if somebody has removed it.
            let error = connection.finish(TRY_TIMEOUT).err().filter(|_| !connection.is_denied);
            connection.close();
            error
        }),
        Err(error) => Some(QueryError::Failed(format!("{error}; check the firewall"))),
    };
    let finding =
        |why| Finding::new(Check::Address, address, format!("at {address}, port {port}: {}", String::from(why)));
    Tried::Done(error.map(finding).into_iter().collect())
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

    fn missing(&self, library: &str, database: &str) -> Option<Finding> {
        let name = library.strip_prefix("$libdir/").unwrap_or(library);
        (!self.has(library)).then(|| {
            let text = format!("database {database} needs the library {name}: install its extension on this node");
            Finding::new(Check::Library, name, text)
        })
    }
}
