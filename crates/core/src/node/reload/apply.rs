//! Applies a new configuration and summarizes what it changes.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::inherit::KnownRestrictions;
use crate::config::{Config, Resource, StopDefaults, StopFailure};
use crate::event::{Event, RoleReason};
use crate::hooks::started_by::StartedBy;
use crate::lease::Voters;
use crate::node::reload::rename::RemovedResources;
use crate::node::resources::Resources;
use crate::node::{Action, Daemon, DaemonStep, MAX_NAMES, PeerProtocol};
use crate::pause::PauseRecord;
use crate::preview::{CopyEffect, Effect};
use crate::reload_plan::{Definition, ReloadPlan, plan_reload};
use crate::resource::recovery::RecoveredResource;
use crate::resource::{Context, Supervisor};
use crate::types::Role;
use crate::worker::protocol::WaitingWorker;

/// What a new configuration changes.
#[derive(Debug, Default)]
pub(in crate::node) struct ConfigChanges {
    added: Vec<String>,
    removed: Vec<String>,
    changed: Vec<String>,
    unchanged: usize,
    /// The resources that run here and are stopped permanently.
    stopped: Vec<String>,
    /// The resources that run here and are restarted.
    restarted: Vec<String>,
    /// The resources that keep running here although the configuration no longer allows that.
    to_be_moved: Vec<String>,
    /// The other resources whose database server is stopped here.
    stopped_copies: Vec<String>,
    /// The other resources whose database server is restarted here.
    restarted_copies: Vec<String>,
    /// The state directory in use and the configured one, if they differ.
    statedir: Option<(String, String)>,
}

impl ConfigChanges {
    fn add(&mut self, name: &str, plan: ReloadPlan) {
        self.to_be_moved.extend(plan.must_move.then(|| name.to_string()));
        let list = match (plan.effect, plan.copy) {
            (Some(Effect::Stopped), _) => &mut self.stopped,
            (Some(Effect::Restarted), _) => &mut self.restarted,
            (_, Some(CopyEffect::Stopped)) => &mut self.stopped_copies,
            (_, Some(_)) => &mut self.restarted_copies,
            (_, None) => return,
        };
        list.push(name.to_string());
    }
}

impl core::fmt::Display for ConfigChanges {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        for (what, names) in [("added", &self.added), ("removed", &self.removed), ("changed", &self.changed)] {
            if !names.is_empty() {
                write!(f, "{} {what} ({}), ", names.len(), list_names(names))?;
            }
        }
        write!(f, "{} as before", self.unchanged)?;
        // An operator who only renamed a resource or moved a script may not expect these effects.
        for (what, names) in [
            ("Stops here", &self.stopped),
            ("Restarts here", &self.restarted),
            ("Stops its database server here", &self.stopped_copies),
            ("Restarts its database server here", &self.restarted_copies),
            ("Stays here until hastmonctl switchover moves it", &self.to_be_moved),
        ] {
            if !names.is_empty() {
                write!(f, ". {what}: {}", list_names(names))?;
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
fn list_names(names: &[String]) -> String {
    let more = if names.len() > MAX_NAMES { ", ..." } else { "" };
    let shown: Vec<&str> = names.iter().take(MAX_NAMES).map(String::as_str).collect();
    shown.join(", ") + more
}

impl Daemon {
    /// Applies a configuration. Unchanged resources are not affected.
    pub(in crate::node) fn apply(&mut self, step: &mut DaemonStep<'_>, mut config: Config) -> ConfigChanges {
        let mut changes = ConfigChanges::default();
        self.digest = config.digest();
        let wanted = core::mem::take(&mut config.resources);
        self.record_hosts(&wanted);
        self.common.routes = wanted.iter().map(|resource| resource.routes.len()).sum();
        (self.common.resources, self.common.has_hardware_watchdog) = (wanted.len(), config.hardware_watchdog.is_some());
        // Keep the state directory, because it holds this node's vote records. A new directory takes effect at the next
        // start, after the records have been moved.
        if config.statedir != self.config.statedir {
            let asked = core::mem::replace(&mut config.statedir, self.config.statedir.clone());
            changes.statedir = Some((self.config.statedir.clone(), asked));
        }
        self.config = config;
        let old = self.resources.take();
        let known = KnownRestrictions::new(&old, &self.recovered);
        let names: BTreeSet<&str> = wanted.iter().map(|settings| settings.name.as_str()).collect();
        let removed = RemovedResources::new(old.iter().filter(|old| !names.contains(old.settings().name.as_str())));
        let before: Vec<_> =
            wanted.iter().map(|new| (removed.old_name(new).map(String::from), removed.ran_here(new))).collect();
        let mut list = Vec::new();
        let mut old: BTreeMap<String, Supervisor> =
            old.into_iter().map(|supervisor| (supervisor.settings().name.clone(), supervisor)).collect();
        let mut cx = Context { now: step.now, common: &mut self.common, out: step.out };
        for (mut settings, (old_name, ran_here)) in wanted.into_iter().zip(before) {
            let name = settings.name.clone();
            let supervisor = match old.remove(&name) {
                Some(mut supervisor) => {
                    supervisor.keep_former_secret(&mut settings);
                    let plan = plan_reload(&supervisor.reload_facts(), Some(&Definition::of(&settings)));
                    if !supervisor.is_leaving() {
                        changes.add(&name, plan);
                    }
                    match (supervisor.is_leaving(), *supervisor.settings() == settings) {
                        (true, _) => changes.added.push(name),
                        (false, true) => changes.unchanged += 1,
                        (false, false) => changes.changed.push(name),
                    }
                    supervisor.reconfigure(&mut cx, settings, plan);
                    supervisor
                }
                None => {
                    changes.added.push(name);
                    let mut recovered = self.recovered.remove(&settings.name).unwrap_or_default();
                    known.pass_on(&mut recovered, &settings, &self.config.node);
                    let legacy = self.protocol == PeerProtocol::Legacy;
                    let mut supervisor = Supervisor::new(cx.now, settings, &self.config.node, legacy);
                    supervisor.vote_after(&mut cx, old_name.filter(|_| !legacy));
                    supervisor.set_state_dir_writable(&self.state_dir_writable);
                    supervisor.expect_running(cx.now, &self.reloads.found_running);
                    supervisor.recover(&mut cx, recovered);
                    if ran_here {
                        supervisor.assign_role(&mut cx, Role::Primary, RoleReason::Start);
                    }
                    supervisor.update_adopted();
                    supervisor
                }
            };
            list.push(supervisor);
        }
        for (name, mut supervisor) in old {
            if !supervisor.is_leaving() {
                changes.add(&name, plan_reload(&supervisor.reload_facts(), None));
                changes.removed.push(name);
                supervisor.leave(&mut cx, "the resource has left the configuration", false);
            }
            list.push(supervisor);
        }
        self.resources = Resources::new(list);
        self.check_renames(step, &[]);
        self.common.links.set_times(|id| self.resources.of_worker(id).map(Supervisor::link_timing));
        self.forget_unused_peers();
        changes
    }

    /// Drops the cached addresses of unused host names. A name that is needed again later is looked up like a new one.
    fn forget_unused_peers(&mut self) {
        let needed = self.names_to_resolve();
        self.common.dns.retain(&needed);
        self.path_health.retain_configured(self.resources.iter().map(Supervisor::settings));
        // Log failed lookups again, because an operator who changes the configuration wants to see its problems.
        self.unresolved_names.clear();
    }

    /// Adopts the waiting workers of resources that were removed from the configuration while there was no daemon. They
    /// are then removed as in a reload, which releases their votes. The peer addresses are borrowed from a resource
    /// with the same voters. If there is none, the resource is stopped like any other leftover.
    pub(in crate::node) fn adopt_removed(&mut self, step: &mut DaemonStep<'_>, config: &Config) {
        let mut cx = Context { now: step.now, common: &mut self.common, out: step.out };
        let mut list = Vec::new();
        let names: BTreeSet<&String> = config.resources.iter().map(|settings| &settings.name).collect();
        for (name, recovered) in self.recovered.iter_mut().filter(|(name, _)| !names.contains(name)) {
            let Some(WaitingWorker { snapshot, started_by, .. }) = &recovered.waiting else { continue };
            let voters = Voters::new(snapshot.voters.iter().cloned());
            let Some(template) = config.resources.iter().find(|other| Voters::of(other) == voters) else { continue };
            let lease = snapshot.terms.map_or(template.lease, |terms| terms.lease);
            let settings = Resource { lease, ..borrow_settings(name, &started_by.applied_to(template)) };
            let mut supervisor = Supervisor::new(cx.now, settings, &config.node, false);
            supervisor.vote_after(&mut cx, None);
            supervisor.recover(&mut cx, core::mem::take(recovered));
            list.push(supervisor);
        }
        self.resources = Resources::new(list);
    }

    /// Stops the resources that were removed from the configuration while there was no daemon, and that were left
    /// running by a pause or by a killed worker.
    pub(in crate::node) fn stop_removed(&mut self, step: &mut DaemonStep<'_>) {
        // A resource that has kept running may consist of the same parts as a removed one, under a new name.
        let runs_on = self.resources.iter().any(|other| other.survived_restart() && !other.is_leaving());
        let mut forgotten = Vec::new();
        for (resource, RecoveredResource { pause, leftover, .. }) in core::mem::take(&mut self.recovered) {
            let is_spared = runs_on && leftover.as_ref().is_some_and(|leftover| !leftover.is_being_stopped);
            match (pause, leftover.map(|leftover| leftover.started_by)) {
                (Some(record), leftover) if record.pinned && record.pause.paused.is_some() => {
                    // The votes are pinned, so there is time for a clean `stop`.
                    let started_by = record.started_by.or(leftover.filter(|_| !is_spared)).map(StartedBy::without_kill);
                    forgotten.push(PauseRecord { started_by, ..record });
                }
                (_, Some(leftover)) if is_spared => {
                    step.out.push(Action::Event(Some(resource), Event::LeftBehind { runs: leftover.exec.to_string() }));
                }
                (_, started_by @ Some(_)) => forgotten.push(PauseRecord { started_by, ..PauseRecord::none(resource) }),
                // Keep the pause record, because a reload may bring the resource back. The other recovered state would
                // be stale by then.
                (pause, None) => {
                    _ = self.recovered.insert(resource, RecoveredResource { pause, ..RecoveredResource::default() })
                }
            }
        }
        let all = self.resources.iter().map(Supervisor::settings);
        // Only the script or parts of such a resource are known, and it exists only to be stopped. If it has no
        // timeouts of its own, it gets the longest configured stop timeout.
        let longest = all.max_by_key(|settings| settings.stop_timeout).cloned();
        let Some(template) = longest.filter(|_| !forgotten.is_empty()) else { return };
        let mut list = self.resources.take();
        let mut cx = Context { now: step.now, common: &mut self.common, out: step.out };
        for record in forgotten {
            let settings = borrow_settings(&record.resource, &template);
            let settings = Resource { kill_timeout: None, stop_defaults: StopDefaults::default(), ..settings };
            let settings =
                record.started_by.as_ref().map(|started_by| started_by.applied_to(&settings)).unwrap_or(settings);
            let mut supervisor =
                Supervisor::new(cx.now, settings, &self.config.node, self.protocol == PeerProtocol::Legacy);
            supervisor.vote_after(&mut cx, None);
            supervisor.stop_removed_while_paused(&mut cx, record);
            list.push(supervisor);
        }
        self.resources = Resources::new(list);
    }
}

/// Builds the settings of a removed resource from those of another. `on_stop_failure` is reset, so that a failed `stop`
/// does not reboot the host because the other resource is configured that way.
fn borrow_settings(name: &str, template: &Resource) -> Resource {
    Resource { name: name.to_string(), pidfile: None, on_stop_failure: StopFailure::Log, ..template.clone() }
}
