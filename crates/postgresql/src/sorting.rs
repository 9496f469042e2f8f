//! Remembers that this server sorts text differently from its primary. The primary cannot be asked once it has failed.

use hastmon_replica::{Finding, Topic};

use super::connection::Connection;
use super::files;
use super::instance::Instance;
use super::side::Entry;

/// The mark of a standby that would misread the primary's indexes.
const DIFFERS: &str = "differs\n";
/// The mark of such a server once an operator has made it the primary.
const PROMOTED: &str = "promoted\n";

/// A database whose recorded collation version is not that of this server. PostgreSQL 14 records none for a database.
const OUTDATED: &str = "SELECT datname FROM pg_database
    WHERE datallowconn AND datcollversion <> pg_database_collation_actual_version(oid) ORDER BY 1 LIMIT 1";

/// Records the latest comparison with a primary, if there is one. Returns whether the server is such a standby.
pub(super) fn differs(instance: &Instance, is_writable: bool, compared: Option<bool>) -> bool {
    let path = instance.path(Entry::Sorting);
    let was_marked = files::text(&path) == DIFFERS;
    // A full disk keeps a standby from taking over anyway.
    let _ = match compared {
        _ if is_writable && was_marked => files::replace(&path, PROMOTED).map(drop),
        Some(true) if !is_writable && !was_marked => files::replace(&path, DIFFERS).map(drop),
        Some(false) if !is_writable && path.exists() => files::remove(&path),
        _ => Ok(()),
    };
    !is_writable && compared.unwrap_or(was_marked)
}

/// The warning of a primary whose indexes were sorted by another server.
pub(super) fn warning(instance: &Instance, connection: &mut Connection) -> Result<Option<Finding>, String> {
    let path = instance.path(Entry::Sorting);
    if files::text(&path) != PROMOTED || instance.major() == Some(14) {
        return Ok(None);
    }
    let Some(name) = connection.query(OUTDATED)?.concat().pop() else { return files::remove(&path).map(|()| None) };
    let warning = Finding::of_copy(Topic::Setting, "indexes must be rebuilt")
        .about("collation")
        .because(format!("the indexes of database {name} were sorted on another host, and can miss rows"))
        .advise("Run there:", Some("reindexdb --all".into()))
        .advise("Then run in each database:", Some("ALTER DATABASE ... REFRESH COLLATION VERSION".into()));
    Ok(Some(warning))
}
