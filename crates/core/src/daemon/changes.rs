//! A configuration is put into force, and what that changes.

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
    /// What runs here and is stopped for good.
    stopped: Vec<String>,
    /// What runs here and is stopped and started anew.
    restarted: Vec<String>,
    /// What runs here, and is not to by the file.
    stays: Vec<String>,
    /// The directory in use, and the one in the file.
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
        // Whoever has only renamed a resource, or moved a script, may not expect it.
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

/// The first of them, and whether there are more.
fn some_of(names: &[String]) -> String {
    let more = if names.len() > MAX_NAMES { ", ..." } else { "" };
    let shown: Vec<&str> = names.iter().take(MAX_NAMES).map(String::as_str).collect();
    shown.join(", ") + more
}

impl Daemon {
    /// Puts a configuration into force; what it leaves as it was is not touched.
    pub(super) fn apply(&mut self, pass: &mut Pass<'_>, mut config: Config) -> Changes {
        let mut changes = Changes::default();
        self.digest = config.digest();
        let wanted = core::mem::take(&mut config.resources);
        (self.common.resources, self.common.has_hardware_watchdog) = (wanted.len(), config.hardware_watchdog.is_some());
        // Votes that it has given lie there: another directory is taken up by a daemon that starts, after they were moved.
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
        // A name that is needed again later is looked up like a new one.
        let needed = self.names_to_resolve();
        self.common.names.keep(&needed);
        self.ways.keep(self.resources.iter().map(Supervisor::settings));
        // Whoever changes the configuration wants to hear again what is wrong with it.
        self.unknown.clear();
        changes
    }

    /// What waits, and has left the configuration while there was no daemon, is taken up, and then leaves as by a reload: its votes are given back. Its
    /// nodes are called as those of another resource are. Where none has the same ones, it is ended like anything that was left.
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

    /// What was paused and runs on, or was left by a killed guardian, and has left the configuration while there was no daemon, is ended.
    pub(super) fn end_forgotten(&mut self, pass: &mut Pass<'_>) {
        // What a daemon has looked after until a moment ago may be made of the same, under its new name.
        let runs_on = self.resources.iter().any(|other| other.has_run_on() && !other.is_leaving());
        let mut forgotten = Vec::new();
        for (resource, Earlier { pause, left, .. }) in core::mem::take(&mut self.earlier) {
            let is_spared = runs_on && left.as_ref().is_some_and(|left| !left.is_in_hand);
            match (pause, left.map(|left| left.runs)) {
                (Some(record), left) if record.kept && record.pause.paused.is_some() => {
                    // Its votes are kept: there is time for a clean `stop`.
                    let runs = record.runs.or(left.filter(|_| !is_spared)).map(Started::without_kill);
                    forgotten.push(PauseRecord { runs, ..record });
                }
                (_, Some(left)) if is_spared => {
                    pass.out.push(Action::Event(Some(resource), Event::LeftBehind { runs: left.exec.to_string() }));
                }
                (_, runs @ Some(_)) => forgotten.push(PauseRecord { runs, ..PauseRecord::none(resource) }),
                // A reload may bring it back. Nothing else holds until then.
                (pause, None) => _ = self.earlier.insert(resource, Earlier { pause, ..Earlier::default() }),
            }
        }
        let all = self.resources.iter().map(Supervisor::settings);
        // Nothing is known of its settings but what runs, and it takes no part in anything but its end. Without limits of its own that may take as long as any.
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

/// The settings of another resource for one that has left the file. A `stop` that fails must not reboot the host under the one that has asked for that.
fn borrowed_for(name: &str, like: &Resource) -> Resource {
    Resource { name: name.to_string(), pidfile: None, on_stop_failure: StopFailure::Log, ..like.clone() }
}
