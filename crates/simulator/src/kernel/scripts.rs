//! The simulated exec script: how long each hook takes, whether it succeeds, and its effect on the resource. A killed
//! `start` may still have started the resource. A script keeps running after its worker has exited.

use std::time::Duration;

use hastmon_core::hooks::{Exit, Hook, HookRun};

use crate::event_queue::Time;
use crate::kernel::ids::{HostId, Pid, ResourceId, Site};
use crate::kernel::late_starts::ProgramKind;
use crate::kernel::{Kernel, ProcessEvent, SimEvent};

/// Identifies one script process; never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ScriptId(u64);

#[derive(Debug)]
pub(crate) enum ScriptStep {
    /// The resource starts or stops.
    Effect,
    End(Exit),
}

#[derive(Debug)]
pub(crate) struct Script {
    host: HostId,
    resource: ResourceId,
    worker: Pid,
    call: u64,
    hook: Hook,
    since: Time,
    /// When the program begins to execute.
    begins: Time,
    behaviour: Behaviour,
    /// The hook has had its effect on the resource.
    done: bool,
    ended: bool,
    /// The daemon ran this script for a steady resource. Such scripts exit with the daemon and are never treated as
    /// orphans.
    is_check: bool,
}

/// How one kind of hook behaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Behaviour {
    /// The hook has its effect and reports success.
    Works,
    /// The hook exits with this code and has no effect.
    Fails(i32),
    /// The hook hangs until SIGTERM.
    Hangs,
    /// The hook hangs until SIGKILL.
    IgnoresTerm,
    /// The hook hangs in the kernel forever.
    Unkillable,
}

/// The current behaviour and duration of each hook on a host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ScriptProfile {
    pub(crate) start: Behaviour,
    pub(crate) stop: Behaviour,
    pub(crate) kill: Behaviour,
    pub(crate) status: Behaviour,
    pub(crate) notifications: Behaviour,
    pub(crate) start_takes: (Duration, Duration),
    pub(crate) stop_takes: (Duration, Duration),
    pub(crate) kill_takes: (Duration, Duration),
    pub(crate) status_takes: (Duration, Duration),
    pub(crate) notification_takes: (Duration, Duration),
    /// `stop` takes effect only at the moment it exits.
    pub(crate) stops_at_exit: bool,
    /// The behaviour of the fence script, if one is configured.
    pub(crate) fence: Behaviour,
    pub(crate) fence_takes: (Duration, Duration),
}

const fn ms(least: u64, most: u64) -> (Duration, Duration) {
    (Duration::from_millis(least), Duration::from_millis(most))
}

impl ScriptProfile {
    /// A profile in which all hooks are fast and succeed.
    pub(crate) const fn healthy() -> Self {
        Self {
            start: Behaviour::Works,
            stop: Behaviour::Works,
            kill: Behaviour::Works,
            status: Behaviour::Works,
            notifications: Behaviour::Works,
            start_takes: ms(5, 20),
            stop_takes: ms(5, 20),
            kill_takes: ms(5, 20),
            status_takes: ms(3, 10),
            notification_takes: ms(3, 10),
            stops_at_exit: false,
            fence: Behaviour::Works,
            fence_takes: ms(50, 500),
        }
    }

    fn of(&self, hook: Hook) -> (Behaviour, (Duration, Duration)) {
        match hook {
            Hook::Start => (self.start, self.start_takes),
            Hook::Stop => (self.stop, self.stop_takes),
            Hook::Kill => (self.kill, self.kill_takes),
            Hook::Status => (self.status, self.status_takes),
            Hook::Connect | Hook::Disconnect | Hook::Complain | Hook::Role { .. } => {
                (self.notifications, self.notification_takes)
            }
        }
    }
}

/// How long a script takes to exit after a signal.
const SIGNAL_EXIT_DELAY: (Duration, Duration) = ms(1, 10);
const SIGTERM: i32 = 15;
const SIGKILL: i32 = 9;

impl Kernel {
    pub(crate) fn run_script(&mut self, (host, resource): Site, worker: Pid, call: &HookRun) {
        if self.host(host).no_processes_left {
            let exit = Exit::NotStarted("no more processes".to_string());
            self.deliver_now(worker, ProcessEvent::HookExited(call.id, exit));
            return;
        }
        let (behaviour, takes) = self.host(host).script_profile.of(call.hook);
        // Without `kill`, a `stop` that does not end is outside the lease's guarantee.
        let is_stuck = call.hook == Hook::Stop
            && self.site_state((host, resource)).is_hung
            && self.host(host).config.resources[0].kill_timeout.is_some();
        let behaviour = match call.hook {
            _ if is_stuck => Behaviour::Hangs,
            Hook::Start if self.site_state((host, resource)).has_broken_script => Behaviour::Fails(1),
            _ => behaviour,
        };
        let late = self.start_delay((host, resource), ProgramKind::Hook);
        let id = ScriptId(self.new_id());
        let (hook, since) = (call.hook, self.now);
        let (call_id, is_check) = (call.id, self.host(host).daemon == Some(worker));
        let script = Script {
            host,
            resource,
            worker,
            call: call_id,
            hook,
            since,
            begins: since + late,
            behaviour,
            done: false,
            ended: false,
            is_check,
        };
        self.scripts.insert(id, script);
        let takes = self.rng.between(takes);
        match behaviour {
            Behaviour::Works => {
                let is_last = call.hook.is_stop() && self.host(host).script_profile.stops_at_exit;
                let effect = if is_last { takes } else { self.rng.between((Duration::ZERO, takes)) };
                self.events.add(self.now + late + effect, SimEvent::Script(id, ScriptStep::Effect));
                self.events.add(self.now + late + takes, SimEvent::Script(id, ScriptStep::End(Exit::Code(0))));
            }
            Behaviour::Fails(code) => {
                self.events.add(self.now + late + takes, SimEvent::Script(id, ScriptStep::End(Exit::Code(code))));
            }
            Behaviour::Hangs | Behaviour::IgnoresTerm | Behaviour::Unkillable => {}
        }
    }

    /// Sends SIGTERM to the script of a hook run.
    pub(crate) fn terminate_script(&mut self, worker: Pid, call: u64) {
        self.signal_script(worker, call, SIGTERM);
    }

    /// Sends SIGKILL to the script of a hook run.
    pub(crate) fn kill_script(&mut self, worker: Pid, call: u64) {
        self.signal_script(worker, call, SIGKILL);
    }

    fn signal_script(&mut self, worker: Pid, call: u64, signal: i32) {
        let found = self.scripts.iter_mut().find(|(_, script)| script.worker == worker && script.call == call);
        let Some((id, script)) = found else { return };
        let ignores_signal = match script.behaviour {
            Behaviour::Unkillable => true,
            Behaviour::IgnoresTerm => signal == SIGTERM,
            Behaviour::Works | Behaviour::Fails(_) | Behaviour::Hangs => false,
        };
        if ignores_signal || script.ended {
            return;
        }
        script.ended = true;
        // Half of the killed `start` hooks have already started the resource.
        let half_done = script.hook == Hook::Start && !script.done && self.now >= script.begins;
        let id = *id;
        let at = self.now + self.rng.between(SIGNAL_EXIT_DELAY);
        if half_done && self.rng.percent(50) {
            self.events.add(at, SimEvent::Script(id, ScriptStep::Effect));
        } else if let Some(script) = self.scripts.get_mut(&id) {
            script.done = true;
        }
        self.events.add(at, SimEvent::Script(id, ScriptStep::End(Exit::Signal(signal))));
    }

    pub(crate) fn advance_script(&mut self, id: ScriptId, step: ScriptStep) {
        let Some(script) = self.scripts.get_mut(&id) else { return };
        let (host, site, hook) = (script.host, (script.host, script.resource), script.hook);
        match step {
            ScriptStep::Effect if !std::mem::replace(&mut script.done, true) => {
                match hook {
                    Hook::Start if self.has_store(host) && !self.promote(host) => return,
                    Hook::Stop if self.has_store(host) => self.send_log(host),
                    _ => {}
                }
                match hook {
                    Hook::Start => self.set_runs(site, true, "started"),
                    Hook::Stop | Hook::Kill => self.set_runs(site, false, "stopped"),
                    _ => return,
                }
                self.site_state_mut(site).has_crashed = false;
            }
            ScriptStep::Effect => {}
            ScriptStep::End(exit) => {
                // A script that was terminated by a signal does not also exit normally.
                if script.ended && !matches!(exit, Exit::Signal(_)) {
                    return;
                }
                let (worker, call, took) = (script.worker, script.call, self.now - script.since);
                self.scripts.remove(&id);
                let exit = match (hook, exit) {
                    (Hook::Status, Exit::Code(0)) => Exit::Code(i32::from(!self.site_state(site).runs)),
                    (Hook::Start, Exit::Code(0)) if self.has_store(host) && !self.site_state(site).runs => {
                        Exit::Code(1)
                    }
                    (_, exit) => exit,
                };
                self.log_verbose(host, "script", || format!("{hook} ends after {took:.3?}: {exit:?}"));
                self.deliver_now(worker, ProcessEvent::HookExited(call, exit));
            }
        }
    }

    /// Records that the resource starts or stops running, for any reason.
    pub(crate) fn set_runs(&mut self, site @ (host, resource): Site, runs: bool, why: &str) {
        if self.site_state(site).runs == runs {
            return;
        }
        if !runs {
            self.end_writes(host);
        }
        // A database is one server under all of its names.
        let has_store = self.has_store(host);
        for name in self.resources().filter(|name| *name == resource || has_store) {
            let changed = self.site_state_mut((host, name));
            (changed.runs, changed.is_hung) = (runs, false);
        }
        let state = if runs { "RUNS" } else { "does not run" };
        self.log(host, "", || format!("{}==== the resource {state}: {why}", resource.prefix()));
        self.update_exclusions();
    }

    /// Updates the exclusion checkers with the hosts on which each resource runs now.
    pub(crate) fn update_exclusions(&mut self) {
        for resource in self.resources() {
            let (now, hosts) = (self.now, self.hosts.iter().enumerate());
            let running = hosts
                .filter(|(_, host)| host.up && !host.paused && host.sites[resource.0].runs)
                .map(|(at, _)| HostId(at))
                .collect();
            if self.exclusion_of(resource).record(now, running) {
                self.trace.log(self.now, "!!!!", || resource.prefix() + "the resource runs on two hosts at once");
            }
        }
    }

    pub(crate) fn host_of_script(&self, id: ScriptId) -> Option<HostId> {
        self.scripts.get(&id).map(|script| script.host)
    }

    /// Whether a `start` is running, for any worker.
    pub(crate) fn is_starting(&self, site: Site) -> bool {
        self.scripts
            .values()
            .any(|script| (script.host, script.resource) == site && script.hook == Hook::Start && !script.ended)
    }

    /// The running hooks that other workers started for this resource on this host.
    pub(crate) fn scripts_of_others(&self, site: Site, worker: Pid) -> Vec<(Pid, u64, Hook)> {
        let is_other =
            |script: &&Script| (script.host, script.resource) == site && script.worker != worker && !script.is_check;
        let others = self.scripts.values().filter(is_other);
        others.map(|script| (script.worker, script.call, script.hook)).collect()
    }

    /// Discards all script processes of a host.
    pub(crate) fn discard_scripts(&mut self, host: HostId) {
        self.scripts.retain(|_, script| script.host != host);
    }
}
