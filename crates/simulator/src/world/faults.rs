//! The effect of each fault on hosts and processes.

use hastmon_core::lease::record::VoteRecord;
use hastmon_core::pause::PauseRecord;
use hastmon_core::replication::ReplicaCommand;
use hastmon_core::types::Role;
use hastmon_core::wire::request::Request;

use super::{Process, World};
use crate::kernel::ProcessEvent;
use crate::kernel::faults::{Fault, FreezeTarget, StoreFault};
use crate::kernel::host::{Files, LATENESS};
use crate::kernel::ids::{HostId, Pid, ResourceId};

impl World {
    /// Cuts the link between two hosts in both directions.
    pub(crate) fn separate(&mut self, one: HostId, other: HostId) {
        self.apply(Fault::Cut(one, other));
        self.apply(Fault::Cut(other, one));
    }

    /// Injects a fault now.
    pub(crate) fn apply(&mut self, fault: Fault) {
        if self.skips_abandoning_faults && self.would_abandon(&fault)
            || self.skips_unsupported_faults && self.is_unsupported(&fault)
        {
            return;
        }
        if let Fault::TryVoters(host, _, config) = &fault
            && !self.would_accept(*host, config)
        {
            return;
        }
        self.kernel.trace.log(self.kernel.now, "####", || match &fault {
            Fault::Voters(host, version, config) | Fault::TryVoters(host, version, config) => {
                format!("Voters({host:?}, {version}, {:?})", config.resources[0].nodes)
            }
            fault => format!("{fault:?}"),
        });
        if let Some(name) = fault.name() {
            self.count(name);
        }
        match fault {
            Fault::PowerLoss(host) => self.lose_power(host),
            Fault::Boot(host) => self.boot(host),
            Fault::KillDaemon(host) => self.kill_daemon(host),
            Fault::CrashDaemon(host, actions, downtime) => self.kernel.host_mut(host).crash = Some((actions, downtime)),
            Fault::Leave(host, downtime) => self.ask_to_leave(host, downtime),
            Fault::HangInStart(host) => self.recover_state(host),
            Fault::StartDaemon(host) => self.start_daemon(host),
            Fault::StopDaemon(host) => self.notify_daemon(host, ProcessEvent::Terminate),
            Fault::KillWorker(host) => self.newest_worker(host).into_iter().for_each(|pid| self.kill(pid)),
            Fault::Freeze(host, target) => self.freeze(host, target),
            Fault::Thaw(host) => self.thaw(host),
            Fault::Pause(host) => self.pause(host),
            Fault::PauseWithClock(host) => self.pause_with_clock(host),
            Fault::Resume(host) => self.resume(host),
            Fault::Slew(host, ppm) => self.kernel.host_mut(host).clock.slew_ppm = ppm,
            Fault::Cut(from, to) => self.kernel.cut(from, to),
            Fault::Heal(from, to) => self.kernel.heal(from, to),
            Fault::DropConnections(host) => self.kernel.drop_connections(host),
            Fault::Slow(from, to, extra) => self.kernel.slow_down(from, to, extra),
            Fault::Lag(host, late) => self.kernel.host_mut(host).lateness = late.max(LATENESS),
            Fault::ResourceDies(host) => self.kernel.crash_service((host, ResourceId::FIRST)),
            Fault::ServiceHangs(host) => self.kernel.hang_service((host, ResourceId::FIRST)),
            Fault::SetTarget(host, kind, behaviour) => *self.kernel.host_mut(host).targets.of(kind) = behaviour,
            Fault::SetScriptProfile(host, profile) => self.kernel.host_mut(host).script_profile = *profile,
            Fault::NoProcesses(host, none) => self.kernel.host_mut(host).no_processes_left = none,
            Fault::SlowStarts(host, delay) => self.kernel.host_mut(host).start_delay = delay,
            Fault::CutProxies(host, is_cut) => self.kernel.host_mut(host).misses_proxies = is_cut,
            Fault::DiskFails(host, fails) => self.kernel.host_mut(host).disk.fails = fails,
            Fault::DiskFull(host, is_full) => self.kernel.host_mut(host).disk.is_full = is_full,
            Fault::DiskDamaged(host) => self.kernel.host_mut(host).disk.files[0].is_damaged = true,
            Fault::LoseRecords(host) => self.replace_records(host, |_| (None, None)),
            Fault::RestoreOldRecords(host) => self.replace_records(host, |files| {
                std::mem::replace(&mut files.snapshot, (files.record.clone(), files.pause.clone()))
            }),
            Fault::DiskSlow(host, slow) => self.kernel.host_mut(host).disk.slow = slow,
            Fault::Store(host, fault) => self.kernel.apply_store_fault(host, fault),
            Fault::SetRole(..)
            | Fault::Operate(..)
            | Fault::Force(_)
            | Fault::Replica(..)
            | Fault::PauseResource(..)
            | Fault::ResumeResource(_)
            | Fault::Switchover(..) => self.send_command(fault),
            Fault::Hangup(_)
            | Fault::FillStartSlots(..)
            | Fault::ChangeTimes(_)
            | Fault::Redefine(..)
            | Fault::Voters(..)
            | Fault::TryVoters(..)
            | Fault::Reload(_) => self.change_config(fault),
        }
    }

    /// Sends an operator's command to a daemon.
    fn send_command(&mut self, fault: Fault) {
        match fault {
            Fault::SetRole(host, role) => {
                let resources = self.kernel.host(host).resource_names();
                self.notify_daemon(host, ProcessEvent::Control(Request::SetRole { role, resources, force: false }));
            }
            Fault::Operate(host, operation) => {
                let resources = self.kernel.host(host).resource_names();
                let request = Request::Operate { resources, operation, by: "operator".to_string() };
                self.notify_daemon(host, ProcessEvent::Control(request));
            }
            Fault::Replica(host, command) => {
                let resource = self.kernel.host(host).first_resource().name();
                let copy = self.kernel.store(host).data.iter_mut();
                copy.for_each(|data| data.is_unwanted |= command == ReplicaCommand::Rebuild);
                self.notify_daemon(host, ProcessEvent::Control(Request::Replica { resource, command }));
            }
            Fault::Force(host) => {
                self.kernel.give_up_outside_writes();
                let resources = vec![self.kernel.host(host).first_resource().name()];
                let request = Request::SetRole { role: Role::Primary, resources, force: true };
                self.notify_daemon(host, ProcessEvent::Control(request));
            }
            Fault::PauseResource(host, span) => {
                let (resources, by) = (vec![self.kernel.host(host).first_resource().name()], "operator".to_string());
                self.notify_daemon(host, ProcessEvent::Control(Request::Pause { resources, by, span }));
            }
            Fault::ResumeResource(host) => {
                let resources = vec![self.kernel.host(host).first_resource().name()];
                self.notify_daemon(host, ProcessEvent::Control(Request::Resume { resources }));
            }
            Fault::Switchover(host, to) => {
                let to = to.map(|to| self.kernel.host(to).name.clone());
                let request = Request::Switchover { resource: self.kernel.host(host).first_resource().name(), to };
                self.notify_daemon(host, ProcessEvent::Control(request));
            }
            _ => {}
        }
    }

    /// Changes the configuration of a host and sends SIGHUP to its daemon.
    fn change_config(&mut self, fault: Fault) {
        match fault {
            Fault::Hangup(host) => self.notify_daemon(host, ProcessEvent::Hangup),
            Fault::FillStartSlots(host, is_crowded) => {
                self.kernel.host_mut(host).fill_start_slots(is_crowded);
                self.notify_daemon(host, ProcessEvent::Hangup);
            }
            Fault::ChangeTimes(host) => {
                self.kernel.record_time_change(host);
                self.kernel.host_mut(host).change_times();
                self.notify_daemon(host, ProcessEvent::Hangup);
            }
            Fault::Voters(host, version, config) | Fault::TryVoters(host, version, config) => {
                for other in &mut self.kernel.hosts {
                    other.was_unlisted |= !config.resources[0].nodes.contains(&other.name);
                }
                self.kernel.host_mut(host).change_voters(version, &config);
                self.notify_daemon(host, ProcessEvent::Hangup);
            }
            Fault::Redefine(host, name, program) => {
                self.kernel.database.has_first_starts |= name != ResourceId::FIRST;
                let resource = &mut self.kernel.host_mut(host).config.resources[0];
                (resource.name, resource.exec) = (name.name(), program);
                self.notify_daemon(host, ProcessEvent::Hangup);
            }
            Fault::Reload(host) => {
                self.kernel.host_mut(host).change_config();
                self.notify_daemon(host, ProcessEvent::Hangup);
            }
            _ => {}
        }
    }

    /// Replaces the records on a host whose daemon is down. A node that has lost its record does not know which epochs
    /// it has seen, so epochs may then decrease.
    fn replace_records(&mut self, host: HostId, by: impl Fn(&mut Files) -> (Option<VoteRecord>, Option<PauseRecord>)) {
        let is_unread = self.daemon_of(host).is_none();
        for resource in self.kernel.resources() {
            let files = &mut self.kernel.host_mut(host).disk.files[resource.0];
            let records = by(files);
            if is_unread {
                (files.record, files.pause) = records;
                self.kernel.exclusion_of(resource).epochs_may_decrease = true;
            }
        }
    }

    fn newest_worker(&self, host: HostId) -> Option<Pid> {
        self.workers(host).map(|worker| worker.pid).max()
    }

    fn lose_power(&mut self, host: HostId) {
        self.processes.retain(|_, process| process.host() != host);
        let alive = &self.processes;
        self.frozen.retain(|pid, _| alive.contains_key(pid));
        self.kernel.spawning.retain(|_, at| *at != host);
        self.kernel.lose_power(host);
        self.kernel.interrupt_writes(host, None);
        self.kernel.discard_scripts(host);
        self.kernel.discard_fences(host);
        self.discard_tasks(host);
        let lost = self.kernel.host_mut(host);
        lost.deferred.clear();
        lost.clock_stopped_at = None;
        (lost.restart_after, lost.roles) = Default::default();
        (lost.up, lost.paused, lost.daemon, lost.recovered) = (false, false, None, None);
        for resource in self.kernel.resources() {
            let site = self.kernel.site_state_mut((host, resource));
            (site.state_file, site.lock, site.has_crashed) = (None, None, false);
            self.kernel.set_runs((host, resource), false, "no power");
        }
        self.kernel.apply_store_fault(host, StoreFault::Crash);
    }

    pub(super) fn boot(&mut self, host: HostId) {
        if !self.kernel.host(host).up {
            self.kernel.host_mut(host).up = true;
            self.kernel.gain_power(host);
        }
        self.start_daemon(host);
    }

    fn freeze(&mut self, host: HostId, target: FreezeTarget) {
        let chosen = self.processes.iter().filter(|(_, process)| process.host() == host);
        let chosen = chosen.filter(|(_, process)| match process {
            Process::Daemon(_) => target != FreezeTarget::Workers,
            Process::StartingWorker(_) | Process::Worker(_) => target != FreezeTarget::Daemon,
        });
        for pid in chosen.map(|(pid, _)| *pid) {
            self.frozen.entry(pid).or_default();
        }
    }

    /// Continues the frozen processes of a host. Queued events keep their order, except for timers, because a process
    /// may read its clock at any point.
    pub(super) fn thaw(&mut self, host: HostId) {
        let pids: Vec<Pid> = self.frozen.keys().copied().filter(|pid| self.processes[pid].host() == host).collect();
        for pid in pids {
            let waiting = self.frozen.remove(&pid).unwrap_or_default();
            let (timers, mut rest): (Vec<_>, Vec<_>) =
                waiting.into_iter().partition(|event| matches!(event, ProcessEvent::Wake(_)));
            for timer in timers {
                let at = self.kernel.rng.index(rest.len() + 1);
                rest.insert(at, timer);
            }
            rest.into_iter().for_each(|event| self.kernel.deliver_now(pid, event));
        }
    }

    fn pause(&mut self, host: HostId) {
        self.kernel.host_mut(host).paused = self.kernel.host(host).up;
        self.kernel.update_exclusions();
    }

    fn pause_with_clock(&mut self, host: HostId) {
        let now = self.now();
        self.pause(host);
        self.kernel.host_mut(host).clock_stopped_at.get_or_insert(now);
    }

    pub(super) fn resume(&mut self, host: HostId) {
        let now = self.kernel.now;
        let resumed = self.kernel.host_mut(host);
        resumed.paused = false;
        if let Some(since) = resumed.clock_stopped_at.take() {
            resumed.clock.add_stopped_time(since, now);
        }
        let deferred = std::mem::take(&mut resumed.deferred);
        deferred.into_iter().for_each(|event| self.kernel.events.add(now, event));
        self.kernel.update_exclusions();
    }

    /// Cuts a host off from all others.
    #[cfg(any(test, feature = "mutations"))]
    pub(crate) fn isolate(&mut self, host: HostId) {
        for other in (0..self.kernel.hosts.len()).map(HostId).filter(|other| *other != host) {
            self.apply(Fault::Cut(host, other));
            self.apply(Fault::Cut(other, host));
        }
    }
}
