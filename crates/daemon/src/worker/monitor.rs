//! Monitors the parts of a resource for signs that their state differs from the last `status`, and reports such signs
//! to the worker.

use std::cell::Cell;
use std::os::fd::OwnedFd;
#[cfg(target_os = "linux")]
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use hastmon_core::config::{Part, Program, Resource};
use hastmon_core::time::Instant;
use hastmon_core::worker::Input;
use hastmon_host::helper::parts;
use hastmon_host::os::clock;
use hastmon_part::sequence::Named;
use hastmon_part::watch::{IsUnchanged, Watch};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::task::JoinSet;

use super::InputSender;
use crate::ipc::watched;

/// The first delay after an irrelevant sign; it doubles each time. Hundreds of addresses change in a failover.
const MIN_DELAY: Duration = Duration::from_millis(1);
/// The longest delay, and thus the latest that a loss is noticed.
const MAX_DELAY: Duration = Duration::from_millis(100);

/// The monitors that are currently active.
#[derive(Debug)]
pub(super) struct PartMonitor {
    to_loop: InputSender,
    node: String,
    tasks: JoinSet<()>,
    active: Option<ActiveWatch>,
    /// Monitoring is suspended until this time after a false alarm. A faulty monitor would otherwise trigger `status`
    /// endlessly.
    suspended_until: Option<Instant>,
}

#[derive(Debug)]
struct ActiveWatch {
    runs: bool,
    enough_for: Duration,
    /// No change has been noticed yet.
    is_quiet: Rc<Cell<bool>>,
}

impl PartMonitor {
    pub(super) fn new(to_loop: InputSender, node: String) -> Self {
        Self { to_loop, node, tasks: JoinSet::new(), active: None, suspended_until: None }
    }

    /// Starts monitoring the resource in the state `runs`, unless it is already monitored. Returns how long `status`
    /// need not be run.
    #[inline(never)]
    pub(super) fn begin(&mut self, resource: &Resource, runs: bool) -> Duration {
        let now = clock::now();
        let heartbeat = resource.heartbeat_interval;
        let is_over =
            |active: &mut ActiveWatch| active.runs != runs || !active.is_quiet.get() || active.enough_for < heartbeat;
        if self.active.take_if(is_over).is_some_and(|active| active.runs == runs && !active.is_quiet.get()) {
            self.suspended_until = Some(now + heartbeat);
        }
        if let Some(active) = &self.active {
            return active.enough_for;
        }
        self.end();
        if self.suspended_until.is_some_and(|until| now < until) {
            return Duration::ZERO;
        }
        self.suspended_until = None;
        let watches = self.watches(resource, runs);
        let mut enough_for = watches.iter().map(|watch| watch.check_interval).min().unwrap_or_default();
        let is_quiet = Rc::new(Cell::new(true));
        for sign in watches.into_iter().flat_map(|watch| watch.triggers) {
            let (descriptor, is_urgent, holds) = sign.into_parts();
            let interest = if is_urgent { urgent() } else { Interest::READABLE };
            let Ok(descriptor) = watched(descriptor, interest) else {
                enough_for = Duration::ZERO;
                continue;
            };
            let (to_loop, is_quiet) = (self.to_loop.clone(), Rc::clone(&is_quiet));
            self.tasks.spawn_local(async move {
                wait_for_change(&descriptor, interest, &holds).await;
                if is_quiet.replace(false) {
                    let _ = to_loop.send(Input::ChangeDetected.into()).await;
                }
            });
        }
        self.active = Some(ActiveWatch { runs, enough_for, is_quiet });
        enough_for
    }

    /// Whether monitoring is active.
    pub(super) const fn is_watching(&self) -> bool {
        self.active.is_some()
    }

    /// Stops monitoring, because the resource is about to change.
    pub(super) fn end(&mut self) {
        self.tasks = JoinSet::new();
        self.active = None;
    }

    fn watches(&self, resource: &Resource, runs: bool) -> Vec<Watch> {
        let Program::Parts(parts) = &resource.exec else { return vec![of_script(resource, runs)] };
        let named = parts::named(parts, &self.node, std::slice::from_ref(&resource.name)).unwrap_or_default();
        if parts.is_empty() {
            return named.iter().map(|marker| marker.part.watch(runs)).collect();
        }
        let has_many = parts::has_many_addresses(parts);
        let watch = |(part, named): (&Part, &Named)| match part {
            Part::Exec(_) => of_script(resource, runs),
            Part::Address { .. } if has_many => Watch::default(),
            _ => named.part.watch(runs),
        };
        parts.iter().zip(&named).map(watch).collect()
    }
}

/// Monitors a script's service through its pidfile. A start by anyone else cannot be detected.
#[cfg(target_os = "linux")]
fn of_script(resource: &Resource, runs: bool) -> Watch {
    let path = resource.pidfile.as_ref().filter(|_| runs);
    path.map_or_else(Watch::default, |path| hastmon_part::process::pidfile::watch(Path::new(path)))
}

#[cfg(not(target_os = "linux"))]
fn of_script(_: &Resource, _: bool) -> Watch {
    Watch::default()
}

/// Returns when the part has changed, which may have happened before the call.
async fn wait_for_change(descriptor: &AsyncFd<OwnedFd>, interest: Interest, holds: &IsUnchanged) {
    let mut pause = MIN_DELAY;
    while holds(descriptor.get_ref()) {
        tokio::time::sleep(pause).await;
        let since = clock::now();
        match descriptor.ready(interest).await {
            Ok(mut ready) => ready.clear_ready(),
            // This happens only when the process exits.
            Err(_) => std::future::pending().await,
        }
        pause = if clock::now().since(since) > MAX_DELAY { MIN_DELAY } else { (pause * 2).min(MAX_DELAY) };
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
