//! Finds the accounts and connections that would break the promise, each with the statement that fixes it.

use std::io;
use std::path::Path;

use super::client::{Error, Session, quote};
use super::instance::{data_entries, names};

/// The most statements in one message.
const MAX_NAMED: usize = 3;
pub(super) const SYSTEM_DATABASES: &str = "'mysql', 'sys', 'performance_schema', 'information_schema', 'hastmon'";

pub(super) fn list(statements: &[String]) -> Option<String> {
    let named = statements.chunks(MAX_NAMED).next()?.join("; ");
    Some(match statements.len().saturating_sub(MAX_NAMED) {
        0 => named,
        more => format!("{named}; and {more} more"),
    })
}

/// A query for the users whose row in `mysql.global_priv` meets a condition, or who have such a role.
pub(super) fn users_with(condition: &str) -> String {
    format!(
        "WITH RECURSIVE found AS (SELECT User FROM mysql.global_priv WHERE {condition} \
         UNION SELECT granted.User FROM mysql.roles_mapping AS granted JOIN found ON granted.Role = found.User) SELECT User FROM found"
    )
}

/// Describes the connections through which a primary replicates from other servers.
pub(super) fn outside_sources(session: &mut Session) -> Result<Option<String>, Error> {
    let sources = session.rows("SHOW ALL SLAVES STATUS")?;
    let running = sources.iter().filter(|source| source.text("Slave_IO_Running") != "No");
    let statements: Vec<String> =
        running.map(|source| format!("STOP SLAVE {}", quote(source.text("Connection_name")))).collect();
    Ok(list(&statements).map(|fix| {
        format!("it replicates from another server, which ends at the next restart or move. Run on the primary: {fix}")
    }))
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
