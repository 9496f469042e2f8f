//! Makes commits wait for the standbys if a setting lets them wait only for the local disk. On one host such a commit is
//! durable, so a failover must keep it. `synchronous_commit = off` is left alone, because it gives that up anyway.

use std::io::{self, Write as _};

use super::client_writes::OWN_TRANSACTION;
use super::connection::{Connection, QueryError};
use super::files;
use super::instance::Instance;
use super::side::Entry;

/// The line that decides the server's setting, apart from hastmon's own. Then whether `ALTER SYSTEM` has written it.
const OF_SERVER: &str = "SELECT lower(setting) IN ('local', 'remote_write'), sourcefile ~ 'postgresql[.]auto[.]conf$'
    FROM pg_file_settings WHERE lower(name) = 'synchronous_commit' AND sourcefile !~ '[.]hastmon/commit[.]conf$'
    ORDER BY seqno DESC LIMIT 1";

/// The statement that corrects each such role or database, and a condition for the sessions that have the old value.
const OF_ROLES: &str = "SELECT format('ALTER ROLE %s%s SET synchronous_commit = on',
        coalesce(nullif(setrole, 0)::regrole::text, 'ALL'), ' IN DATABASE ' || quote_ident(datname)),
        format('%s IN (0, usesysid) AND %s IN (0, datid)', setrole, setdatabase)
    FROM pg_db_role_setting LEFT JOIN pg_database d ON d.oid = setdatabase, unnest(setconfig) setting
    WHERE setting ~* '^synchronous_commit=(local|remote_write)$'";

/// Overrides such a setting of the whole server. Returns whether the server must reload its files.
pub(super) fn raise_for_server(
    instance: &Instance,
    connection: &mut Connection,
    is_synchronous: bool,
) -> Result<bool, String> {
    let found = connection.routine(OF_SERVER)?.concat();
    let is_local = is_synchronous && found.first().is_some_and(|is_local| is_local == "t");
    if is_local && found.last().is_some_and(|is_altered| is_altered == "t") {
        connection.query("ALTER SYSTEM SET synchronous_commit = on")?;
        return Ok(true);
    }
    let line = if is_local { "synchronous_commit = on\n" } else { "" };
    files::replace_unsynced(&instance.path(Entry::CommitConfig), line)
}

/// The statements that [`LocalSessions::raise`] would run.
pub(super) fn corrections(connection: &mut Connection) -> Result<Vec<String>, QueryError> {
    Ok(connection.query(OF_ROLES)?.into_iter().filter_map(|row| row.into_iter().next()).collect())
}

/// The conditions for the sessions that have begun before a correction.
#[derive(Default)]
pub(super) struct LocalSessions(Vec<String>);

impl LocalSessions {
    /// Corrects the roles and databases of a primary. A session keeps its value, so each is ended while it is idle.
    /// Returns a warning while some are left.
    pub(super) fn raise(&mut self, connection: &mut Connection) -> Result<Option<String>, String> {
        for [statement, sessions] in connection.routine(OF_ROLES)?.into_iter().flat_map(<[String; 2]>::try_from) {
            connection.query(&format!("{OWN_TRANSACTION}; {statement}"))?;
            let [time] = connection.row("SELECT extract(epoch FROM clock_timestamp())")?;
            self.0.push(format!("({sessions} AND extract(epoch FROM backend_start) < {time})"));
            let _ = writeln!(io::stderr(), "ran {statement}, so that a failover loses none of its commits");
        }
        if self.0.is_empty() {
            return Ok(None);
        }
        let old = format!(
            "FROM pg_stat_get_activity(NULL) WHERE backend_type = 'client backend' AND application_name <> 'hastmon'
                AND ({})",
            self.0.join(" OR ")
        );
        let ended = format!("SELECT pid, CASE WHEN state = 'idle' THEN pg_terminate_backend(pid) END {old}");
        let rows = connection.query(&ended)?.into_iter().flat_map(<[String; 2]>::try_from);
        let busy: Vec<String> = rows.filter(|[_, has_ended]| has_ended != "t").map(|[pid, _]| pid).collect();
        let Some(first) = busy.first() else {
            self.0.clear();
            return Ok(None);
        };
        Ok(Some(format!(
            "the commits of session {first} do not wait for a standby. hastmon ends it once it is idle; to do that now: \
             SELECT pg_terminate_backend({first})"
        )))
    }
}
