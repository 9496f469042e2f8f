//! Monitors the parts of a resource for signs that their state differs from the last `status`, and reports such signs
//! to the worker.

use std::cell::Cell;
use std::os::fd::OwnedFd;
#[cfg(target_os = "linux")]
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use hastmon_core::config::{Part, Program, Resource};
use hastmon_core::guardian::Input;
use hastmon_core::time::Instant;
use hastmon_parts::sequence::Named;
use hastmon_parts::watch::{Holds, Watch};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::task::JoinSet;

use super::News;
use crate::ipc::watched;
use crate::os::clock;
use crate::parts;

/// The first delay after an irrelevant sign; it doubles each time. Hundreds of addresses change in a failover.
const FIRST_PAUSE: Duration = Duration::from_millis(1);
/// The longest delay, and thus the latest that a loss is noticed.
const LONGEST_PAUSE: Duration = Duration::from_millis(100);

/// The monitors that are currently active.
#[derive(Debug)]
pub(super) struct Watcher {
    news: News,
    node: String,
    tasks: JoinSet<()>,
    held: Option<Held>,
    /// Monitoring is suspended until this time after a false alarm. A faulty monitor would otherwise trigger `status`
    /// endlessly.
    rests_until: Option<Instant>,
}

#[derive(Debug)]
struct Held {
    runs: bool,
    enough_for: Duration,
    /// No change has been noticed yet.
    is_quiet: Rc<Cell<bool>>,
}

impl Watcher {
    pub(super) fn new(news: News, node: String) -> Self {
        Self { news, node, tasks: JoinSet::new(), held: None, rests_until: None }
    }

    /// Starts monitoring the resource in the state `runs`, unless it is already monitored. Returns how long `status`
    /// need not be run.
    #[inline(never)]
    pub(super) fn begin(&mut self, resource: &Resource, runs: bool) -> Duration {
        let now = clock::now();
        let heartbeat = resource.heartbeat_interval;
        let is_over = |held: &mut Held| held.runs != runs || !held.is_quiet.get() || held.enough_for < heartbeat;
        if self.held.take_if(is_over).is_some_and(|held| held.runs == runs && !held.is_quiet.get()) {
            self.rests_until = Some(now + heartbeat);
        }
        if let Some(held) = &self.held {
            return held.enough_for;
        }
        self.end();
        if self.rests_until.is_some_and(|until| now < until) {
            return Duration::ZERO;
        }
        self.rests_until = None;
        let watches = self.watches(resource, runs);
        let mut enough_for = watches.iter().map(|watch| watch.enough_for).min().unwrap_or_default();
        let is_quiet = Rc::new(Cell::new(true));
        for sign in watches.into_iter().flat_map(|watch| watch.signs) {
            let (descriptor, is_urgent, holds) = sign.into_parts();
            let interest = if is_urgent { urgent() } else { Interest::READABLE };
            let Ok(descriptor) = watched(descriptor, interest) else {
                enough_for = Duration::ZERO;
                continue;
            };
            let (news, is_quiet) = (self.news.clone(), Rc::clone(&is_quiet));
            self.tasks.spawn_local(async move {
                lost(&descriptor, interest, &holds).await;
                if is_quiet.replace(false) {
                    let _ = news.send(Input::Noticed.into()).await;
                }
            });
        }
        self.held = Some(Held { runs, enough_for, is_quiet });
        enough_for
    }

    /// Whether monitoring is active.
    pub(super) const fn is_watching(&self) -> bool {
        self.held.is_some()
    }

    /// Stops monitoring, because the resource is about to change.
    pub(super) fn end(&mut self) {
        self.tasks = JoinSet::new();
        self.held = None;
    }

    fn watches(&self, resource: &Resource, runs: bool) -> Vec<Watch> {
        let Program::Parts(parts) = &resource.exec else { return vec![of_script(resource, runs)] };
        let named = parts::named(parts, &self.node, std::slice::from_ref(&resource.name)).unwrap_or_default();
        let watch = |(part, named): (&Part, &Named)| match part {
            Part::Exec(_) => of_script(resource, runs),
            _ => named.part.watch(runs),
        };
        parts.iter().zip(&named).map(watch).collect()
    }
}

/// Monitors a script's service through its pidfile. A start by anyone else cannot be detected.
#[cfg(target_os = "linux")]
fn of_script(resource: &Resource, runs: bool) -> Watch {
    let path = resource.pidfile.as_ref().filter(|_| runs);
    path.map_or_else(Watch::default, |path| hastmon_parts::pidfile::watch(Path::new(path)))
}

#[cfg(not(target_os = "linux"))]
fn of_script(_: &Resource, _: bool) -> Watch {
    Watch::default()
}

/// Returns when the part has changed, which may have happened before the call.
async fn lost(descriptor: &AsyncFd<OwnedFd>, interest: Interest, holds: &Holds) {
    let mut pause = FIRST_PAUSE;
    while holds(descriptor.get_ref()) {
        tokio::time::sleep(pause).await;
        let since = clock::now();
        match descriptor.ready(interest).await {
            Ok(mut ready) => ready.clear_ready(),
            // This happens only when the process exits.
            Err(_) => std::future::pending().await,
        }
        pause = if clock::now().since(since) > LONGEST_PAUSE { FIRST_PAUSE } else { (pause * 2).min(LONGEST_PAUSE) };
    }
}

#[cfg(target_os = "linux")]
const fn urgent() -> Interest {
    Interest::PRIORITY
}

/// No part uses priority events on this system.
#[cfg(not(target_os = "linux"))]
const fn urgent() -> Interest {
    Interest::READABLE
}
