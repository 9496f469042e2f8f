//! Applies a new configuration and summarizes what it changes.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::{Action, Daemon, MAX_NAMES, Pass, PeerProtocol};
use crate::config::{Config, Resource, StopDefaults, StopFailure};
use crate::daemon::renames::Leavers;
use crate::daemon::resources::Resources;
use crate::event::Event;
use crate::guardian::words::Waiting;
use crate::lease::Voters;
use crate::pause::PauseRecord;
use crate::started::Started;
use crate::succession::Earlier;
use crate::supervisor::{Context, Supervisor};

/// What a new configuration changes.
#[derive(Debug, Default)]
pub(super) struct Changes {
    added: Vec<String>,
    removed: Vec<String>,
    changed: Vec<String>,
    unchanged: usize,
    /// The resources that run here and are stopped permanently.
    stopped: Vec<String>,
    /// The resources that run here and are restarted.
    restarted: Vec<String>,
    /// The resources that keep running here although the configuration no longer allows that.
    stays: Vec<String>,
    /// The state directory in use and the configured one, if they differ.
    statedir: Option<(String, String)>,
}

impl core::fmt::Display for Changes {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        for (what, names) in [("added", &self.added), ("removed", &self.removed), ("changed", &self.changed)] {
            if !names.is_empty() {
                write!(f, "{} {what} ({}), ", names.len(), some_of(names))?;
            }
        }
        write!(f, "{} as before", self.unchanged)?;
        // An operator who only renamed a resource or moved a script may not expect these effects.
        let stays = ("Stays here until hastmonctl switchover moves it", &self.stays);
        for (what, names) in [("Stops here", &self.stopped), ("Stops here and starts anew", &self.restarted), stays] {
            if !names.is_empty() {
                write!(f, ". {what}: {}", some_of(names))?;
            }
        }
        match &self.statedir {
            Some((used, wanted)) => write!(
                f,
                ". The statedir is still {used}: to move it to {wanted}, pause all, stop hastmon, move the files, and start it"
            ),
            None => Ok(()),
        }
    }
}

/// Lists the first few names, followed by "..." if there are more.
fn some_of(names: &[String]) -> String {
    let more = if names.len() > MAX_NAMES { ", ..." } else { "" };
    let shown: Vec<&str> = names.iter().take(MAX_NAMES).map(String::as_str).collect();
    shown.join(", ") + more
}

impl Daemon {
    /// Applies a configuration. Unchanged resources are not affected.
    pub(super) fn apply(&mut self, pass: &mut Pass<'_>, mut config: Config) -> Changes {
        let mut changes = Changes::default();
        self.digest = config.digest();
        let wanted = core::mem::take(&mut config.resources);
        (self.common.resources, self.common.has_hardware_watchdog) = (wanted.len(), config.hardware_watchdog.is_some());
        // Keep the state directory, because it holds this node's vote records. A new directory takes effect at the next
        // start, after the records have been moved.
        if config.statedir != self.config.statedir {
            let asked = core::mem::replace(&mut config.statedir, self.config.statedir.clone());
            changes.statedir = Some((self.config.statedir.clone(), asked));
        }
        self.config = config;
        let old = self.resources.take();
        let names: BTreeSet<&str> = wanted.iter().map(|settings| settings.name.as_str()).collect();
        let leavers = Leavers::of(old.iter().filter(|old| !names.contains(old.settings().name.as_str())));
        let before: Vec<_> = wanted.iter().map(|new| leavers.name_before(new).map(String::from)).collect();
        let mut list = Vec::new();
        let mut old: BTreeMap<String, Supervisor> =
            old.into_iter().map(|supervisor| (supervisor.settings().name.clone(), supervisor)).collect();
        let mut cx = Context { now: pass.now, common: &mut self.common, out: pass.out };
        for (mut settings, follows) in wanted.into_iter().zip(before) {
            let name = settings.name.clone();
            let supervisor = match old.remove(&name) {
                Some(mut supervisor) => {
                    supervisor.keep_former_secret(&mut settings);
                    if supervisor.is_restarted_by(&settings) {
                        changes.restarted.push(name.clone());
                    }
                    match (supervisor.is_leaving(), *supervisor.settings() == settings) {
                        (true, _) => changes.added.push(name),
                        (false, true) => changes.unchanged += 1,
                        (false, false) => changes.changed.push(name),
                    }
                    supervisor.reconfigure(&mut cx, settings);
                    changes.stays.extend(supervisor.is_to_be_moved().then(|| supervisor.settings().name.clone()));
                    supervisor
                }
                None => {
                    changes.added.push(name);
                    let earlier = self.earlier.remove(&settings.name).unwrap_or_default();
                    let legacy = self.peers == PeerProtocol::Legacy;
                    let mut supervisor = Supervisor::new(cx.now, settings, &self.config.node, legacy);
                    supervisor.vote_after(&mut cx, follows.filter(|_| !legacy));
                    supervisor.set_room(&self.room);
                    supervisor.take_up(&mut cx, earlier);
                    supervisor.update_adopted();
                    supervisor
                }
            };
            list.push(supervisor);
        }
        for (name, mut supervisor) in old {
            if !supervisor.is_leaving() {
                if supervisor.runs_here() {
                    changes.stopped.push(name.clone());
                }
                changes.removed.push(name);
                supervisor.leave(&mut cx, "the resource has left the configuration", false);
            }
            list.push(supervisor);
        }
        self.resources = Resources::new(list);
        self.mind_renames(pass, &[]);
        self.common.links.set_times(|id| self.resources.of_worker(id).map(Supervisor::link_times));
        // Drop the cached addresses of unused host names. A name that is needed again later is looked up like a new
        // one.
        let needed = self.names_to_resolve();
        self.common.names.keep(&needed);
        self.ways.keep(self.resources.iter().map(Supervisor::settings));
        // Log failed lookups again, because an operator who changes the configuration wants to see its problems.
        self.unknown.clear();
        changes
    }

    /// Adopts the waiting workers of resources that were removed from the configuration while there was no daemon. They
    /// are then removed as in a reload, which releases their votes. The peer addresses are borrowed from a resource
    /// with the same voters. If there is none, the resource is stopped like any other leftover.
    pub(super) fn adopt_removed(&mut self, pass: &mut Pass<'_>, config: &Config) {
        let mut cx = Context { now: pass.now, common: &mut self.common, out: pass.out };
        let mut list = Vec::new();
        let names: BTreeSet<&String> = config.resources.iter().map(|settings| &settings.name).collect();
        for (name, earlier) in self.earlier.iter_mut().filter(|(name, _)| !names.contains(name)) {
            let Some(Waiting { heritage, runs, .. }) = &earlier.waiting else { continue };
            let voters = Voters::new(heritage.voters.iter().cloned());
            let Some(like) = config.resources.iter().find(|other| Voters::of(other) == voters) else { continue };
            let lease = heritage.terms.map_or(like.lease, |terms| terms.lease);
            let settings = Resource { lease, ..borrowed_for(name, &runs.in_place_of(like)) };
            let mut supervisor = Supervisor::new(cx.now, settings, &config.node, false);
            supervisor.vote_after(&mut cx, None);
            supervisor.take_up(&mut cx, core::mem::take(earlier));
            list.push(supervisor);
        }
        self.resources = Resources::new(list);
    }

    /// Stops the resources that were removed from the configuration while there was no daemon, and that were left
    /// running by a pause or by a killed worker.
    pub(super) fn end_forgotten(&mut self, pass: &mut Pass<'_>) {
        // A resource that has kept running may consist of the same parts as a removed one, under a new name.
        let runs_on = self.resources.iter().any(|other| other.has_run_on() && !other.is_leaving());
        let mut forgotten = Vec::new();
        for (resource, Earlier { pause, left, .. }) in core::mem::take(&mut self.earlier) {
            let is_spared = runs_on && left.as_ref().is_some_and(|left| !left.is_in_hand);
            match (pause, left.map(|left| left.runs)) {
                (Some(record), left) if record.kept && record.pause.paused.is_some() => {
                    // The votes are pinned, so there is time for a clean `stop`.
                    let runs = record.runs.or(left.filter(|_| !is_spared)).map(Started::without_kill);
                    forgotten.push(PauseRecord { runs, ..record });
                }
                (_, Some(left)) if is_spared => {
                    pass.out.push(Action::Event(Some(resource), Event::LeftBehind { runs: left.exec.to_string() }));
                }
                (_, runs @ Some(_)) => forgotten.push(PauseRecord { runs, ..PauseRecord::none(resource) }),
                // Keep the pause record, because a reload may bring the resource back. The other recovered state would
                // be stale by then.
                (pause, None) => _ = self.earlier.insert(resource, Earlier { pause, ..Earlier::default() }),
            }
        }
        let all = self.resources.iter().map(Supervisor::settings);
        // Only the script or parts of such a resource are known, and it exists only to be stopped. If it has no
        // timeouts of its own, it gets the longest configured stop timeout.
        let longest = all.max_by_key(|settings| settings.stop_timeout).cloned();
        let Some(like) = longest.filter(|_| !forgotten.is_empty()) else { return };
        let mut list = self.resources.take();
        let mut cx = Context { now: pass.now, common: &mut self.common, out: pass.out };
        for record in forgotten {
            let settings = borrowed_for(&record.resource, &like);
            let settings = Resource { kill_timeout: None, stop_defaults: StopDefaults::default(), ..settings };
            let settings = record.runs.as_ref().map(|runs| runs.in_place_of(&settings)).unwrap_or(settings);
            let mut supervisor =
                Supervisor::new(cx.now, settings, &self.config.node, self.peers == PeerProtocol::Legacy);
            supervisor.vote_after(&mut cx, None);
            supervisor.end_forgotten(&mut cx, record);
            list.push(supervisor);
        }
        self.resources = Resources::new(list);
    }
}

/// Builds the settings of a removed resource from those of another. `on_stop_failure` is reset, so that a failed `stop`
/// does not reboot the host because the other resource is configured that way.
fn borrowed_for(name: &str, like: &Resource) -> Resource {
    Resource { name: name.to_string(), pidfile: None, on_stop_failure: StopFailure::Log, ..like.clone() }
}
