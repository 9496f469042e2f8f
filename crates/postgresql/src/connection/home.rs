//! The database that this process's sessions use, and the session that the server checks and the upkeep keep between
//! their rounds. Only the checks begin that session, because they know whether the server has a connection to spare.
//!
//! PostgreSQL does not drop, rename, move or copy a database that has a session. The lasting session notices such a
//! statement, and chooses another database for all threads.

use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use hastmon_sys::poll;
use hastmon_sys::program::now;
use hastmon_sys::sync::lock;
use rustix::process::Pid;

use super::{Connection, RELOADED_AT, USUAL_DATABASE};

/// The home of each postmaster that has a lasting session.
static HOMES: Mutex<Vec<(Pid, Weak<Shared>)>> = Mutex::new(Vec::new());

/// Held during a round that uses the kept session. Rounds tend to begin in the same step, and the second would log in.
static TURN: Mutex<()> = Mutex::new(());
/// The longest wait for that turn. A round that hangs must not hold up the other.
const TURN_TIMEOUT: Duration = Duration::from_millis(300);
const TURN_POLL: Duration = Duration::from_millis(10);

type Shared = Mutex<State>;

struct State {
    database: String,
    kept: Option<Connection>,
    /// The upkeep has lost its session to a failed check, and must log in at once.
    needs_login: bool,
}

/// The lasting session owns this value. No connection is kept without it, because nothing would make that give way.
pub(crate) struct Home(Arc<Shared>);

impl Home {
    pub(crate) fn new(server: Pid) -> Self {
        let state = Arc::new(Mutex::new(State { database: USUAL_DATABASE.to_owned(), kept: None, needs_login: false }));
        let mut homes = lock(&HOMES);
        homes.retain(|(_, home)| home.strong_count() > 0);
        homes.push((server, Arc::downgrade(&state)));
        Self(state)
    }

    /// Directs later logins to `database`, and ends a kept session elsewhere.
    pub(crate) fn move_to(&self, database: &str) {
        let mut state = lock(&self.0);
        database.clone_into(&mut state.database);
        if let Some(kept) = state.kept.take_if(|kept| kept.database() != database) {
            kept.close();
        }
    }

    pub(crate) fn database(server: Pid) -> String {
        let Some(state) = find(server) else { return USUAL_DATABASE.to_owned() };
        lock(&state).database.clone()
    }

    /// Waits briefly for another round to give the kept session back. Keep the result until this round has done so too.
    pub(crate) fn await_turn() -> Option<MutexGuard<'static, ()>> {
        poll::repeat(now() + TURN_TIMEOUT, TURN_POLL, || TURN.try_lock().ok(), Option::is_some)
    }

    /// Keeps an idle session for [`take`](Self::take), or ends it. WAL senders are left to the standbys.
    pub(crate) fn keep(server: Pid, connection: Connection) {
        if let Some(state) = find(server) {
            let mut state = lock(&state);
            if connection.login.as_ref().is_some_and(|login| !login.is_sender && login.database == state.database) {
                if let Some(earlier) = state.kept.replace(connection) {
                    earlier.close();
                }
                return;
            }
        }
        connection.close();
    }

    /// Ends the session that was kept. The upkeep has relied on it, so its own login is due, which reports a refusal.
    pub(crate) fn give_up(server: Pid, connection: Connection) {
        if let Some(state) = find(server) {
            lock(&state).needs_login = true;
        }
        connection.close();
    }

    /// Whether [`give_up`](Self::give_up) has asked for a login since the last call.
    pub(crate) fn take_login_request(server: Pid) -> bool {
        find(server).is_some_and(|state| std::mem::take(&mut lock(&state).needs_login))
    }

    /// Takes the kept session, unless it has ended. A reload also calls for a new login, because it may prevent one.
    pub(crate) fn take(server: Pid, timeout: Duration) -> Option<Connection> {
        let state = find(server)?;
        let mut kept = lock(&state).kept.take()?.with_timeout(timeout);
        let [reloaded_at] = kept.routine_row(RELOADED_AT).ok()?;
        if reloaded_at == kept.reloaded_at {
            return Some(kept);
        }
        kept.close();
        None
    }
}

fn find(server: Pid) -> Option<Arc<Shared>> {
    lock(&HOMES).iter().filter(|(pid, _)| *pid == server).find_map(|(_, home)| home.upgrade())
}
