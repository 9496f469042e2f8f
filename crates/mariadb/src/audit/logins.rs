//! Makes the logins of one round. Each is a new one, because only that shows that the server admits clients. But the client
//! programs of the last round make them, as long as the server can spare the connections that those hold in between.

use std::collections::BTreeMap;
use std::process::Command;

use hastmon_part::server::audit::{QUERY_TIMEOUT, TRY_TIMEOUT};
use hastmon_part::store::replica::ReplicaSetup;

use crate::accounts;
use crate::client::{Error, Session};
use crate::instance::{Instance, Mark};
use crate::settings::Line;

/// Has a row while half of the server's connections are free, and at least 50. A pool can fill a small server at once.
const ROOM: &str = "SHOW GLOBAL STATUS WHERE Variable_name = 'Threads_connected'
    AND Value * 2 <= @@max_connections AND Value + 50 <= @@max_connections";

/// The client programs that one round leaves to the next.
#[derive(Default)]
pub(super) struct Clients {
    own: Option<Session>,
    /// The sessions with the rights of an application, by the options that name the server.
    applications: BTreeMap<Vec<String>, Session>,
}

pub(super) struct Logins {
    /// Clients that are not reused stay connected until the round ends. On a full server, a login would otherwise get the
    /// connection that one of them has freed, although applications get none.
    earlier: Clients,
    next: Clients,
    has_room: bool,
}

impl Logins {
    pub(super) fn new(earlier: Clients) -> Self {
        Self { earlier, next: Clients::default(), has_room: false }
    }

    /// Logs in with hastmon's own account. This is the first login of a round.
    pub(super) fn own(&mut self, instance: &Instance) -> Result<Session, Error> {
        let line = &instance.line;
        // This also finds a client program that has been removed, which a promotion would need.
        let command = line.client(&instance.read(Mark::Socket))?;
        self.has_room = self.earlier.own.as_mut().is_some_and(has_room);
        // Only a new client shows that the program still starts after an upgrade of the host.
        let opened = match self.earlier.own.take_if(|session| self.has_room && !session.is_outdated()) {
            Some(session) => session.log_in_again(),
            None => Session::open_renewable(command, QUERY_TIMEOUT),
        };
        line.finish_login(opened)
    }

    /// Logs in like an application. `place` has the options that name the server.
    pub(super) fn application(
        &mut self,
        line: &Line,
        setup: &ReplicaSetup,
        place: &[String],
    ) -> Result<Session, Error> {
        if self.has_room
            && let Some(session) = self.earlier.applications.remove(place)
        {
            return session.log_in_again();
        }
        Session::open_renewable(application_client(line, setup, place)?, TRY_TIMEOUT)
    }

    /// Takes back a session from [`application`](Self::application) that has had no error.
    pub(super) fn keep(&mut self, place: Vec<String>, session: Session) {
        self.next.applications.insert(place, session);
    }

    /// Ends the round, and returns the clients for the next one.
    pub(super) fn finish(self, mut own: Session) -> Clients {
        if has_room(&mut own) { Clients { own: Some(own), ..self.next } } else { Clients::default() }
    }
}

/// The client with the account that stands for an application.
pub(super) fn application_client(line: &Line, setup: &ReplicaSetup, place: &[String]) -> Result<Command, String> {
    let mut command = line.tool("mariadb")?;
    command.args(["--no-defaults", "--skip-ssl-verify-server-cert", "--user", accounts::CHECK_USER]).args(place);
    command.env("MYSQL_PWD", accounts::password(setup));
    Ok(command)
}

/// False for a session that has ended.
fn has_room(session: &mut Session) -> bool {
    session.rows(ROOM).is_ok_and(|rows| !rows.is_empty())
}
