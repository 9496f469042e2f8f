//! Finds the locks that make a login wait, or whose holder waits for all sessions to leave a database.

use std::time::Duration;

use hastmon_sys::program::now;

use super::{Connection, QueryError};

/// The query reads no table, so no lock delays it. 1262 is `pg_database`. The excluded relations hold large objects, which
/// no session of hastmon needs. The listed shared ones are read by each login: `pg_authid`, `pg_database`,
/// `pg_db_role_setting` and their indexes. In the select list, the function's result needs no temporary file.
const LOCKS: &str = "SELECT DISTINCT coalesce(objid, database), relation IS NOT NULL
    FROM (SELECT (one).* FROM (SELECT pg_lock_status() AS one) listed) locks
    WHERE (locktype = 'object' AND classid = 1262 AND mode IN ('ShareLock', 'AccessExclusiveLock'))
        OR (locktype = 'relation' AND relation < 16384 AND relation NOT IN (2613, 2683, 2995, 2996)
            AND (database <> 0 OR relation IN (1260, 2676, 2677, 1262, 2671, 2672, 2964, 2965)) AND mode = 'AccessExclusiveLock')";
const DATABASE_STATEMENTS: &str = r"SELECT pid FROM pg_stat_get_activity(NULL)
    WHERE state = 'active' AND query ~* '(create|alter|drop)\s+database'";
/// A reading takes longer than this with tens of thousands of locks, as during a large dump.
const SLOW_READING: Duration = Duration::from_millis(50);
/// The pause after a slow reading, as a multiple of its time. It limits the cost to 0.5 % of a processor.
const PAUSE_FACTOR: u32 = 200;

pub(crate) struct DatabaseLock {
    pub(crate) oid: String,
    /// The lock is on one of the database's catalogs, and not on the database itself.
    pub(crate) is_catalog: bool,
}

impl DatabaseLock {
    /// Whether the lock is on a catalog of all databases.
    pub(crate) fn is_shared(&self) -> bool {
        self.oid == "0"
    }
}

impl Connection {
    /// After a slow reading without a result, only a statement about a database causes another one soon.
    pub(crate) fn database_locks(&mut self) -> Result<Vec<DatabaseLock>, QueryError> {
        if now() < self.locks_due && self.routine(DATABASE_STATEMENTS)?.is_empty() {
            return Ok(Vec::new());
        }
        let began = now();
        let result = self.routine(LOCKS);
        let took = now() - began;
        let has_found = result.as_ref().is_ok_and(|rows| !rows.is_empty());
        self.locks_due = if took > SLOW_READING && !has_found { now() + took * PAUSE_FACTOR } else { Duration::ZERO };
        let rows = result?.into_iter().flat_map(<[String; 2]>::try_from);
        Ok(rows.map(|[oid, is_catalog]| DatabaseLock { oid, is_catalog: is_catalog == "t" }).collect())
    }
}
