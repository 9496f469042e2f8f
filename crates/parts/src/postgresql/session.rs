//! The connection to one running server in one role, and the detection of a server that hangs.

use std::time::Duration;

use rustix::process::Pid;

use super::connection::{Connection, Ping, QueryError};
use super::instance::Instance;
use super::processes::Postmaster;
use crate::program::now;

/// A server that answers no query, or accepts no connection, for this long has failed. An overloaded server should not
/// be taken for one that hangs.
pub(super) const HANG_TIMEOUT: Duration = Duration::from_secs(10);
/// The time between two tests of the postmaster. Each makes it fork.
const PING_INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct Session {
    pid: Pid,
    is_promoted: bool,
    connection: Option<Connection>,
    silent_since: Option<Duration>,
    ping: Option<Ping>,
    unanswered_since: Option<Duration>,
    next_ping: Duration,
}

impl Session {
    pub(super) fn new(postmaster: &Postmaster, is_promoted: bool) -> Self {
        let (pid, next_ping) = (postmaster.pid, now() + PING_INTERVAL);
        Self { pid, is_promoted, connection: None, silent_since: None, ping: None, unanswered_since: None, next_ping }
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
        let open = if self.is_promoted { Connection::open } else { Connection::open_replication };
        let connection = self.connection.take().map_or_else(|| open(instance, postmaster), Ok);
        let result = connection.and_then(|connection| queries(self.connection.insert(connection)));
        if matches!(result, Err(QueryError::Failed(_))) {
            self.connection = None;
        }
        self.silent_since = result.is_err().then(|| self.silent_since.unwrap_or_else(now));
        result
    }

    /// Whether all queries have failed for [`HANG_TIMEOUT`].
    pub(super) fn is_lost(&self) -> bool {
        self.silent_since.is_some_and(|since| now() > since + HANG_TIMEOUT)
    }

    /// Whether the postmaster has accepted no connection for [`HANG_TIMEOUT`]. Existing ones work without it.
    pub(super) fn postmaster_hangs(&mut self, postmaster: &Postmaster) -> bool {
        if self.ping.take_if(Ping::is_answered).is_some() {
            self.unanswered_since = None;
        }
        if self.ping.is_none() && now() >= self.next_ping {
            (self.ping, self.next_ping) = (Ping::send(postmaster).ok(), now() + PING_INTERVAL);
            self.unanswered_since.get_or_insert_with(now);
        }
        self.unanswered_since.is_some_and(|since| now() > since + HANG_TIMEOUT)
    }
}
