//! Keeps the guards of systemd units in line with the configuration, after the start and after each reload. The work is
//! done by a process of its own, since systemd may hang. The core decides which units are still guarded.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use hastmon_core::event::Event;
use hastmon_core::node::Daemon;
use hastmon_host::cli::DEFAULT_PIDFILE;
use hastmon_host::os::clock;
use hastmon_host::os::realtime::Starter;
use hastmon_part::service_manager::has_systemd;
use hastmon_services::unit::{Claims, Upkeep};
use tokio::sync::{Notify, mpsc, oneshot};

use super::{LoopEvent, part_checks};
use crate::unit_upkeep;

/// The time between two attempts while a unit waits to be released: short at first, when an administrator is waiting.
const FIRST_RETRY: Duration = Duration::from_secs(1);
const LONGEST_RETRY: Duration = Duration::from_secs(10);
/// The time between attempts is this share of the time since the last change, within those limits.
const RETRY_SHARE: u32 = 10;

/// The core's decision at one moment.
#[derive(Debug)]
pub(super) struct Guarded {
    /// Without an owner. `peers_heard` holds only after `quiet_time` without a change of the units.
    claims: Claims,
    quiet_time: Duration,
    is_changing: bool,
}

impl Guarded {
    pub(super) fn of(daemon: &Daemon) -> Self {
        let now = daemon.guarded_units(clock::now());
        let claims =
            Claims { units: now.units, disputed: now.disputed, peers_heard: !now.all_disputed, ..Claims::default() };
        Self { claims, quiet_time: now.quiet_time, is_changing: now.is_changing }
    }
}

/// Runs as long as the daemon. `pidfile` identifies this daemon among several on one host.
pub(super) async fn keep_up(
    news: mpsc::Sender<LoopEvent>,
    starter: Rc<Starter>,
    reloaded: Rc<Notify>,
    pidfile: String,
) {
    if !has_systemd() {
        return;
    }
    let (mut units, mut changed_at, mut logged) = (Vec::new(), clock::now(), Vec::new());
    let mut took = Duration::ZERO;
    while let Some(Guarded { mut claims, quiet_time, is_changing }) = ask_loop(&news).await {
        if claims.units != units {
            (units, changed_at) = (claims.units.clone(), clock::now());
        }
        let unchanged_for = clock::now().since(changed_at);
        claims.peers_heard &= unchanged_for >= quiet_time;
        (claims.owner, claims.takes_unowned) = (pidfile.clone(), pidfile == DEFAULT_PIDFILE);
        let began = clock::now();
        let outcomes = run(&starter, &claims, part_checks::next_limit(took)).await;
        let outcomes = outcomes.unwrap_or_else(|error| vec![Upkeep::Failed(error.to_string())]);
        took = clock::now().since(began);
        for outcome in outcomes.iter().filter(|outcome| !logged.contains(*outcome)) {
            report(&news, outcome).await;
        }
        logged = outcomes.into_iter().filter(|outcome| !matches!(outcome, Upkeep::Released(_))).collect();
        let retry = (unchanged_for / RETRY_SHARE).clamp(FIRST_RETRY, LONGEST_RETRY);
        tokio::select! {
            () = reloaded.notified() => {}
            () = tokio::time::sleep(retry), if is_changing || !logged.is_empty() => {}
        }
    }
}

/// `None` when the daemon ends.
async fn ask_loop(news: &mpsc::Sender<LoopEvent>) -> Option<Guarded> {
    let (request, answer) = oneshot::channel();
    news.send(LoopEvent::GuardedUnits(request)).await.ok()?;
    answer.await.ok()
}

async fn run(starter: &Starter, claims: &Claims, limit: Duration) -> io::Result<Vec<Upkeep>> {
    let command = unit_upkeep::command(claims)?.into();
    let output = part_checks::run(starter, command, limit).await?.ok_or(io::ErrorKind::TimedOut)?;
    if !output.status.success() {
        return Err(io::Error::other(output.status.to_string()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).lines().filter_map(unit_upkeep::parse_outcome).collect())
}

async fn report(news: &mpsc::Sender<LoopEvent>, outcome: &Upkeep) {
    match outcome {
        Upkeep::Released(unit) => {
            // Fails only when the daemon ends.
            let _ = news.send(LoopEvent::Event(None, Box::new(Event::UnitReleased { unit: unit.clone() }))).await;
        }
        Upkeep::Kept(unit, why) => {
            log::info!("unit {unit} is no longer in the configuration, but systemctl cannot start it yet: {why}");
        }
        Upkeep::TooEarly => {
            log::info!("a unit has left the configuration; waiting until no other node guards it before releasing it");
        }
        Upkeep::Failed(why) => log::warn!("cannot update the drop-ins of units, retrying: {why}"),
    }
}
