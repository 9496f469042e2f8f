//! The connection to one running server in one role, and the detection of a server that hangs.
//!
//! The session leaves a database that a user's statement has locked. It logs in elsewhere first, so that the server is
//! never unobserved.

use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

use hastmon_part::address::connections::listeners;
use hastmon_sys::program::now;
use rustix::process::Pid;

use super::connection::{Connection, Home, Ping, QueryError, USUAL_DATABASE, has_abandoned_login, other_database};
use super::instance::Instance;
use super::processes::{self, Postmaster};

/// A server that answers no query, or accepts no connection, for this long has failed. An overloaded server should not
/// be taken for one that hangs.
pub(super) const HANG_TIMEOUT: Duration = Duration::from_secs(10);
/// The time between two tests of the postmaster.
const PING_INTERVAL: Duration = Duration::from_secs(2);
/// A postmaster whose `accept` fails sleeps ten times a second. With fewer sleeps between two tests, it has no such fault.
/// A sound one that reaches this number has so many new clients that a ping adds little.
const RESTLESS_SLEEPS: u64 = 8;
/// The time between two searches for a statement that needs the session's database. Such a statement fails after 5 s.
const LOCK_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A session without an answer for this long may be waiting for a lock, so another database is tried.
pub(super) const MOVE_AFTER: Duration = Duration::from_secs(2);
/// How long a primary may let the session wait for a lock, unless `busy_timeout` is set. A failover would abort the lock's
/// holder, such as a dump, so an operator gets time to react.
const LOCK_WAIT_TIMEOUT: Duration = Duration::from_secs(600);

pub(super) struct Session {
    pid: Pid,
    is_promoted: bool,
    connection: Option<Connection>,
    home: Home,
    /// A login to another database, which replaces `connection` when it has finished.
    successor: Option<Connection>,
    next_lock_check: Duration,
    /// Another database has been tried since the last answer.
    has_tried_elsewhere: bool,
    silent_since: Option<Duration>,
    ping: Option<Ping>,
    unanswered_since: Option<Duration>,
    next_ping: Duration,
    /// The inode and the time of change of the Unix socket, at the last test of the postmaster.
    socket: Option<(u64, i64, i64)>,
    /// [`Postmaster::sleeps`] at the same test.
    sleeps: u64,
}

impl Session {
    pub(super) fn new(postmaster: &Postmaster, is_promoted: bool) -> Self {
        let (pid, next_ping) = (postmaster.pid, now() + PING_INTERVAL);
        Self {
            pid,
            is_promoted,
            connection: None,
            home: Home::new(pid),
            successor: None,
            next_lock_check: now() + LOCK_CHECK_INTERVAL,
            has_tried_elsewhere: false,
            silent_since: None,
            ping: None,
            unanswered_since: None,
            next_ping,
            socket: None,
            sleeps: 0,
        }
    }

    pub(super) fn is_for(&self, postmaster: &Postmaster, is_promoted: bool) -> bool {
        (self.pid, self.is_promoted) == (postmaster.pid, is_promoted)
    }

    /// Runs queries, and connects first if necessary.
    pub(super) fn run<T>(
        &mut self,
        (instance, postmaster): (&Instance, &Postmaster),
        queries: impl FnOnce(&mut Connection) -> Result<T, QueryError>,
    ) -> Result<T, QueryError> {
        self.finish_move();
        let (is_sender, began) = (!self.is_promoted, now());
        let open = |database: Option<&str>| Connection::open_to_watch((instance, postmaster), database, is_sender);
        let connection = self.connection.take().map_or_else(|| open(None), Ok);
        let result = connection.and_then(|connection| queries(self.connection.insert(connection)));
        if matches!(result, Err(QueryError::Failed(_))) {
            self.connection = None;
        }
        self.silent_since = result.is_err().then(|| self.silent_since.unwrap_or(began));
        if let Some(database) = self.better_database()
            && self.successor.as_ref().is_none_or(|successor| successor.database() != database)
        {
            self.successor = open(Some(database.as_str())).ok();
        }
        result
    }

    /// The database to move to, if there is a reason to leave the present one.
    fn better_database(&mut self) -> Option<String> {
        if let Some(since) = self.silent_since {
            if now() < since + MOVE_AFTER || self.has_tried_elsewhere {
                return None;
            }
            self.has_tried_elsewhere = true;
            return Some(other_database(&Home::database(self.pid)).to_owned());
        }
        self.has_tried_elsewhere = false;
        if now() < self.next_lock_check {
            return None;
        }
        self.next_lock_check = now() + LOCK_CHECK_INTERVAL;
        let connection = self.connection.as_mut()?;
        self.home.move_to(connection.database());
        // A failure of this query shows in the next step.
        let locks = connection.database_locks().ok()?;
        // No other database would admit a session either.
        if locks.iter().any(|lock| lock.is_shared()) {
            return None;
        }
        let locked: Vec<String> = locks.into_iter().map(|lock| lock.oid).collect();
        if connection.database() == USUAL_DATABASE && locked.is_empty() {
            return None;
        }
        let locked = locked.join(",");
        let best = connection.query(&format!(
            "SET LOCAL lock_timeout = '100ms';
             SELECT datname FROM pg_database
             WHERE datallowconn AND datconnlimit <> -2 AND oid <> ALL ('{{{locked}}}')
             ORDER BY datname <> '{USUAL_DATABASE}', datname <> current_database(), oid LIMIT 1"
        ));
        match best {
            Ok(rows) => rows.concat().pop().filter(|best| best != connection.database()),
            Err(QueryError::Timeout) => None,
            Err(QueryError::Failed(_)) => Some(other_database(connection.database()).to_owned()),
        }
    }

    fn finish_move(&mut self) {
        let Some(mut successor) = self.successor.take() else { return };
        match successor.is_idle() {
            Ok(true) => {
                self.home.move_to(successor.database());
                if let Some(old) = self.connection.replace(successor) {
                    old.close();
                }
            }
            Ok(false) => self.successor = Some(successor),
            // The session stays where it is, and the next search for locks tries again.
            Err(_) => {}
        }
    }

    /// Whether the session is leaving its database, for which a user's statement may be waiting.
    pub(super) const fn is_moving(&self) -> bool {
        self.successor.is_some()
    }

    /// Whether all queries have failed for [`HANG_TIMEOUT`].
    pub(super) fn is_lost(&self) -> bool {
        self.silent_since.is_some_and(|since| now() > since + HANG_TIMEOUT)
    }

    /// Whether the session is silent only because it waits for a lock, and may still do so. No other database helps if
    /// the lock is on a shared catalog.
    pub(super) fn waits_for_lock(&self, instance: &Instance) -> bool {
        let (Some(since), Some(connection)) = (self.silent_since, &self.connection) else { return false };
        now() < since + instance.busy_timeout().unwrap_or(LOCK_WAIT_TIMEOUT)
            && Pid::from_raw(connection.backend.max(0)).is_some_and(processes::waits_for_lock)
    }

    /// Whether the postmaster has accepted no connection for [`HANG_TIMEOUT`]. Existing ones work without it.
    pub(super) fn postmaster_hangs(&mut self, postmaster: &Postmaster) -> bool {
        if self.ping.take_if(Ping::is_answered).is_some() {
            self.unanswered_since = None;
        }
        if self.ping.is_none() && now() >= self.next_ping {
            self.next_ping = now() + PING_INTERVAL;
            if self.needs_ping(postmaster) {
                self.ping = Ping::send(postmaster).ok();
                self.unanswered_since.get_or_insert_with(now);
            }
        }
        self.unanswered_since.is_some_and(|since| now() > since + HANG_TIMEOUT)
    }

    /// A ping costs a fork and a line of `log_connections`, so a postmaster that is seen to be ready gets none. Waiting
    /// in `select` is not enough: its `accept` may fail, or its backends may hang at their start, for example on a blocked log.
    /// Only the queues of TCP sockets are read, so the sleeps show a failing `accept` on the Unix socket.
    fn needs_ping(&mut self, postmaster: &Postmaster) -> bool {
        let file = postmaster.socket.as_ref().and_then(|path| path.metadata().ok());
        let socket = file.map(|file| (file.ino(), file.ctime(), file.ctime_nsec()));
        let has_no_queue = |port| listeners(port).is_ok_and(|all| all.iter().all(|listener| listener.waiting == 0));
        let earlier_sleeps = std::mem::replace(&mut self.sleeps, postmaster.sleeps());
        std::mem::replace(&mut self.socket, socket) != socket
            || self.sleeps >= earlier_sleeps + RESTLESS_SLEEPS
            || socket.is_none()
            || self.unanswered_since.or(self.silent_since).is_some()
            || has_abandoned_login(postmaster)
            || !postmaster.awaits_connections()
            || !postmaster.has_started_newest_child()
            || !postmaster.port.is_some_and(has_no_queue)
    }
}
