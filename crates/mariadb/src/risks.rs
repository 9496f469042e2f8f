//! Finds the accounts and connections that would break the promise, each with the statement that fixes it.

use std::io;
use std::path::Path;

use hastmon_replica::{Finding, Remedy, Topic};

use super::client::{Error, Session, quote};
use super::instance::{data_entries, names};

/// The most statements in one message.
const MAX_NAMED: usize = 3;
/// The daemon passes on no command that is much longer.
const MAX_COMMAND_LEN: usize = 280;
pub(super) const SYSTEM_DATABASES: &str = "'mysql', 'sys', 'performance_schema', 'information_schema', 'hastmon'";

pub(super) fn list(statements: &[String]) -> Option<String> {
    let named = statements.chunks(MAX_NAMED).next()?.join("; ");
    Some(match statements.len().saturating_sub(MAX_NAMED) {
        0 => named,
        more => format!("{named}; and {more} more"),
    })
}

/// The remedy that runs the first of these statements on the primary.
pub(super) fn fix(purpose: &str, statements: &[String]) -> Option<Remedy> {
    let mut command = statements.first()?.clone();
    let mut more = statements.len() - 1;
    for statement in statements.iter().take(MAX_NAMED).skip(1) {
        if command.len() + statement.len() < MAX_COMMAND_LEN {
            (command, more) = (format!("{command}; {statement}"), more - 1);
        }
    }
    let more = if more == 0 { String::new() } else { format!(" (and {more} more like it)") };
    Some(Remedy::Advice(format!("{purpose}, run on the primary{more}:").into(), Some(command)))
}

/// A query for the users whose row in `mysql.global_priv` meets a condition, or who have such a role.
pub(super) fn users_with(condition: &str) -> String {
    format!(
        "WITH RECURSIVE found AS (SELECT User FROM mysql.global_priv WHERE {condition} \
         UNION SELECT granted.User FROM mysql.roles_mapping AS granted JOIN found ON granted.Role = found.User) SELECT User FROM found"
    )
}

/// Describes the connections through which a primary replicates from other servers.
pub(super) fn outside_sources(session: &mut Session) -> Result<Option<Finding>, Error> {
    let sources = session.rows("SHOW ALL SLAVES STATUS")?;
    let running = sources.iter().filter(|source| source.text("Slave_IO_Running") != "No");
    let statements: Vec<String> =
        running.map(|source| format!("STOP SLAVE {}", quote(source.text("Connection_name")))).collect();
    let warning = Finding::of_copy(Topic::Setting, "a move would end the replication from another server")
        .because("it replicates from another server, which ends at the next restart or move");
    Ok(fix("To end it now", &statements).map(|fix| warning.with([fix])))
}

/// A database, table or account that the package has not created.
pub(super) fn sign_of_use(session: &mut Session) -> Result<Option<String>, Error> {
    let signs = session.column(&format!(
        "SELECT CONCAT('it has the database ', schema_name) FROM information_schema.schemata \
         WHERE schema_name NOT IN ({SYSTEM_DATABASES}, 'test', '#mysql50#lost+found') AND schema_name NOT LIKE '#mysql50#.%' \
         UNION SELECT 'the database test has tables' FROM information_schema.tables WHERE table_schema = 'test' \
         UNION SELECT CONCAT('it has the account ', User) FROM mysql.global_priv WHERE User NOT LIKE 'hastmon%' \
         AND User NOT IN ('', 'root', 'PUBLIC', 'mariadb.sys', 'debian-sys-maint', SUBSTRING_INDEX(CURRENT_USER(), '@', 1))"
    ))?;
    Ok(signs.into_iter().next())
}

/// The same for a server that does not run. Its accounts are unknown.
pub(super) fn sign_of_use_in_files(data: &Path) -> io::Result<Option<String>> {
    for name in data_entries(data)? {
        let directory = data.join(&name);
        if !directory.is_dir() || name.starts_with('#') || SYSTEM_DATABASES.contains(&format!("'{name}'")) {
            continue;
        }
        if name != "test" || names(&directory)?.iter().any(|file| file != "db.opt") {
            return Ok(Some(format!("it has the database {name}")));
        }
    }
    Ok(None)
}
