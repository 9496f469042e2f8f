//! Archives WAL and writes buffers while clients can still work, to shorten the shutdown that follows.

use std::time::Duration;

use hastmon_part::job::Job;
use hastmon_sys::program::now;

use super::archive::backlog;
use super::connection::{Connection, QueryError};
use super::instance::Instance;
use super::processes::Postmaster;

/// A server that does not accept a login in this time probably hangs.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(2);
/// The time limit of one checkpoint before a switchover. The daemon waits no longer.
const ROUND_TIMEOUT: Duration = Duration::from_secs(120);
/// Clients change buffers during a checkpoint, so one that took longer than this is repeated, up to [`MAX_ROUNDS`].
const QUICK: Duration = Duration::from_millis(300);
const MAX_ROUNDS: u32 = 3;

/// Returns how long the checkpoint itself took. Fails if the login does.
pub(super) fn run(instance: &Instance, postmaster: &Postmaster, within: Duration) -> Result<Duration, QueryError> {
    let until = now() + within;
    let mut connection = Connection::open(instance, postmaster)?.with_timeout(within);
    connection.finish(LOGIN_TIMEOUT.min(within))?;
    if connection.row("SHOW archive_mode").is_ok_and(|mode| mode != ["off"]) {
        backlog::await_archiver(instance, within / 2);
    }
    let began = now();
    let _ = connection.with_timeout(until.saturating_sub(began)).query("CHECKPOINT");
    Ok(now() - began)
}

/// The checkpoints before a switchover. Those of `stop` come after other parts and load balancers have let go.
#[derive(Default)]
pub(super) struct EarlyCheckpoint(Option<Job<()>>);

impl EarlyCheckpoint {
    /// Returns whether they are over. A failure only makes the stop slower.
    pub(super) fn step(&mut self, instance: &Instance, postmaster: &Postmaster, is_wanted: bool) -> bool {
        let start = || {
            let (instance, postmaster) = (instance.clone(), postmaster.clone());
            Job::start(move || {
                for _ in 0..MAX_ROUNDS {
                    if run(&instance, &postmaster, ROUND_TIMEOUT)? < QUICK {
                        break;
                    }
                }
                Ok(())
            })
        };
        self.0.take_if(|_| !is_wanted);
        is_wanted && self.0.get_or_insert_with(start).result(Duration::ZERO).is_some()
    }
}
