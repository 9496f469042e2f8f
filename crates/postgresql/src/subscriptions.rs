//! Makes logical subscriptions wait for the standbys. By default they do not, and still confirm each row to the
//! publisher, which never sends it again. A failover would lose those rows for good.

use std::io::{self, Write as _};
use std::time::Duration;

use hastmon_part::job::Job;
use hastmon_sys::program::{last_lines, now};
use postgres_protocol::escape::escape_identifier;

use super::connection::{Connection, QueryError};
use super::instance::Instance;
use super::processes::Postmaster;
use super::session::HANG_TIMEOUT;

/// The time between two searches. A new subscription is unprotected for this long.
const INTERVAL: Duration = Duration::from_secs(1);
/// The time until a failed change is repeated. The server logs each failure.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// A subscription whose commits do not wait for the standbys' disks.
pub(super) struct Subscription {
    name: String,
    database: String,
}

impl Subscription {
    /// Searches all databases. A lock on the catalog must not make the server appear to hang.
    pub(super) fn find(connection: &mut Connection) -> Result<Vec<Self>, QueryError> {
        let rows = connection.routine(
            "SET LOCAL lock_timeout = '100ms';
             SELECT subname, datname FROM pg_subscription JOIN pg_database d ON d.oid = subdbid
             WHERE lower(subsynccommit) NOT IN ('on', 'true', 'yes', '1', 'remote_apply')",
        )?;
        Ok(rows.into_iter().flat_map(<[String; 2]>::try_from).map(|[name, database]| Self { name, database }).collect())
    }

    /// The change that the subscription needs.
    pub(super) fn change(&self) -> String {
        last_lines(&format!("set synchronous_commit = on for subscription {} in database {}", self.name, self.database))
    }

    fn correct(&self, instance: &Instance, postmaster: &Postmaster) -> Result<(), String> {
        let name = escape_identifier(&self.name);
        let sql = format!("SET lock_timeout = '5s'; ALTER SUBSCRIPTION {name} SET (synchronous_commit = on)");
        Connection::open_database(instance, postmaster, &self.database)
            .and_then(|connection| connection.with_timeout(HANG_TIMEOUT).query(&sql))
            .map_err(|why| {
                format!("a failover can lose rows until you {}; hastmon cannot: {}", self.change(), String::from(why))
            })?;
        let _ = writeln!(io::stderr(), "{}, so that a failover loses none of its rows", self.change());
        Ok(())
    }
}

/// Watches the subscriptions of one primary.
#[derive(Default)]
pub(super) struct Subscriptions {
    task: Option<Job<()>>,
    due: Duration,
    pub(super) problem: Option<String>,
}

impl Subscriptions {
    pub(super) fn step(&mut self, (instance, postmaster): (&Instance, &Postmaster), connection: &mut Connection) {
        if let Some(result) = self.task.as_ref().and_then(|task| task.result(Duration::ZERO)) {
            self.due += if result.is_err() { RETRY_DELAY } else { Duration::ZERO };
            (self.task, self.problem) = (None, result.err());
        }
        if self.task.is_some() || now() < self.due {
            return;
        }
        self.due = now() + INTERVAL;
        match Subscription::find(connection) {
            Err(why) => self.problem = Some(format!("cannot check the subscriptions: {}", String::from(why))),
            Ok(found) if found.is_empty() => self.problem = None,
            Ok(found) => {
                let (instance, postmaster) = (instance.clone(), postmaster.clone());
                self.task = Some(Job::start(move || {
                    // One failure must not leave the others unprotected.
                    let results: Vec<_> = found.iter().map(|one| one.correct(&instance, &postmaster)).collect();
                    results.into_iter().collect()
                }));
            }
        }
    }
}
