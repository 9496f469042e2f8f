//! The effect of each fault on hosts and processes.

use hastmon_core::lease::record::Record;
use hastmon_core::pause::PauseRecord;
use hastmon_core::types::Role;
use hastmon_core::wire::request::Request;

use super::{Process, World};
use crate::kernel::Happening;
use crate::kernel::faults::{Fault, Whom};
use crate::kernel::host::{Files, LATENESS, RESOURCE};
use crate::kernel::ids::{HostId, Pid, ResourceId};

impl World {
    /// Injects a fault now.
    pub(crate) fn apply(&mut self, fault: Fault) {
        if self.gentle && self.would_abandon(&fault) || self.strict && self.is_beyond_the_rule(&fault) {
            return;
        }
        if let Fault::TryVoters(host, _, config) = &fault
            && !self.would_take(*host, config)
        {
            return;
        }
        self.kernel.trace.tell(self.kernel.now, "####", || match &fault {
            Fault::Voters(host, edition, config) | Fault::TryVoters(host, edition, config) => {
                format!("Voters({host:?}, {edition}, {:?})", config.resources[0].nodes)
            }
            fault => format!("{fault:?}"),
        });
        if let Some(name) = fault.name() {
            *self.faults.entry(name).or_default() += 1;
        }
        match fault {
            Fault::PowerLoss(host) => self.lose_power(host),
            Fault::Boot(host) => self.boot(host),
            Fault::KillDaemon(host) => self.kill_daemon(host),
            Fault::CrashDaemon(host, actions, away) => self.kernel.host_mut(host).crash = Some((actions, away)),
            Fault::Leave(host, away) => self.ask_to_leave(host, away),
            Fault::HangInStart(host) => self.search(host),
            Fault::StartDaemon(host) => self.start_daemon(host),
            Fault::StopDaemon(host) => self.tell_daemon(host, Happening::Terminate),
            Fault::KillWorker(host) => self.newest_worker(host).into_iter().for_each(|pid| self.kill(pid)),
            Fault::Freeze(host, whom) => self.freeze(host, whom),
            Fault::Thaw(host) => self.thaw(host),
            Fault::Pause(host) => self.pause(host),
            Fault::Stun(host) => self.stun(host),
            Fault::Resume(host) => self.resume(host),
            Fault::Slew(host, ppm) => self.kernel.host_mut(host).clock.slew_ppm = ppm,
            Fault::Cut(from, to) => self.kernel.cut(from, to),
            Fault::Heal(from, to) => self.kernel.heal(from, to),
            Fault::Forget(host) => self.kernel.forget_connections(host),
            Fault::Slow(from, to, extra) => self.kernel.slow_down(from, to, extra),
            Fault::Lag(host, late) => self.kernel.host_mut(host).lateness = late.max(LATENESS),
            Fault::ResourceDies(host) => self.kernel.set_runs((host, ResourceId::FIRST), false, "it died"),
            Fault::SetMood(host, mood) => self.kernel.host_mut(host).mood = *mood,
            Fault::NoProcesses(host, none) => self.kernel.host_mut(host).no_processes_left = none,
            Fault::DiskFails(host, fails) => self.kernel.host_mut(host).disk.fails = fails,
            Fault::DiskFull(host, is_full) => self.kernel.host_mut(host).disk.is_full = is_full,
            Fault::DiskDamaged(host) => self.kernel.host_mut(host).disk.files[0].is_damaged = true,
            Fault::LoseRecords(host) => self.replace_records(host, |_| (None, None)),
            Fault::OldRecords(host) => self.replace_records(host, |files| {
                std::mem::replace(&mut files.copy, (files.record.clone(), files.pause.clone()))
            }),
            Fault::DiskSlow(host, slow) => self.kernel.host_mut(host).disk.slow = slow,
            Fault::Operator(..)
            | Fault::Force(_)
            | Fault::PauseResource(..)
            | Fault::ResumeResource(_)
            | Fault::Switchover(..) => self.ask(fault),
            Fault::Hangup(_)
            | Fault::Crowd(..)
            | Fault::Retime(_)
            | Fault::Voters(..)
            | Fault::TryVoters(..)
            | Fault::Reload(_) => self.change_file(fault),
        }
    }

    /// Sends an operator's command to a daemon.
    fn ask(&mut self, fault: Fault) {
        match fault {
            Fault::Operator(host, role) => {
                let resources = self.kernel.resources().map(|resource| resource.name()).collect();
                self.tell_daemon(host, Happening::Control(Request::SetRole { role, resources, force: false }));
            }
            Fault::Force(host) => {
                let resources = vec![RESOURCE.to_string()];
                let request = Request::SetRole { role: Role::Primary, resources, force: true };
                self.tell_daemon(host, Happening::Control(request));
            }
            Fault::PauseResource(host, span) => {
                let (resources, by) = (vec![RESOURCE.to_string()], "operator".to_string());
                self.tell_daemon(host, Happening::Control(Request::Pause { resources, by, span }));
            }
            Fault::ResumeResource(host) => {
                let resources = vec![RESOURCE.to_string()];
                self.tell_daemon(host, Happening::Control(Request::Resume { resources }));
            }
            Fault::Switchover(host, to) => {
                let to = to.map(|to| self.kernel.host(to).name.clone());
                let request = Request::Switchover { resource: RESOURCE.to_string(), to };
                self.tell_daemon(host, Happening::Control(request));
            }
            _ => {}
        }
    }

    /// Changes the configuration of a host and sends SIGHUP to its daemon.
    fn change_file(&mut self, fault: Fault) {
        match fault {
            Fault::Hangup(host) => self.tell_daemon(host, Happening::Hangup),
            Fault::Crowd(host, is_crowded) => {
                self.kernel.host_mut(host).crowd(is_crowded);
                self.tell_daemon(host, Happening::Hangup);
            }
            Fault::Retime(host) => {
                self.kernel.note_retime(host);
                self.kernel.host_mut(host).change_times();
                self.tell_daemon(host, Happening::Hangup);
            }
            Fault::Voters(host, edition, config) | Fault::TryVoters(host, edition, config) => {
                self.kernel.host_mut(host).change_voters(edition, &config);
                self.tell_daemon(host, Happening::Hangup);
            }
            Fault::Reload(host) => {
                self.kernel.host_mut(host).change_config();
                self.tell_daemon(host, Happening::Hangup);
            }
            _ => {}
        }
    }

    /// Replaces the records on a host whose daemon is down. A node that has lost its record does not know which epochs
    /// it has seen, so epochs may then decrease.
    fn replace_records(&mut self, host: HostId, by: impl Fn(&mut Files) -> (Option<Record>, Option<PauseRecord>)) {
        let is_unread = self.daemon_of(host).is_none();
        for resource in self.kernel.resources() {
            let files = &mut self.kernel.host_mut(host).disk.files[resource.0];
            let records = by(files);
            if is_unread {
                (files.record, files.pause) = records;
                self.kernel.exclusion_of(resource).epochs_excused = true;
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
        self.kernel.beginning.retain(|_, at| *at != host);
        self.kernel.lose_power(host);
        self.kernel.cut_off_writes(host, None);
        self.kernel.forget_scripts(host);
        self.kernel.forget_fences(host);
        let lost = self.kernel.host_mut(host);
        lost.deferred.clear();
        lost.stunned = None;
        (lost.back_after, lost.roles) = Default::default();
        (lost.up, lost.paused, lost.daemon, lost.found) = (false, false, None, None);
        for resource in self.kernel.resources() {
            let share = self.kernel.share_mut((host, resource));
            (share.noted, share.lock) = (None, None);
            self.kernel.set_runs((host, resource), false, "no power");
        }
    }

    pub(super) fn boot(&mut self, host: HostId) {
        if !self.kernel.host(host).up {
            self.kernel.host_mut(host).up = true;
            self.kernel.gain_power(host);
        }
        self.start_daemon(host);
    }

    fn freeze(&mut self, host: HostId, whom: Whom) {
        let chosen = self.processes.iter().filter(|(_, process)| process.host() == host);
        let chosen = chosen.filter(|(_, process)| match process {
            Process::Daemon(_) => whom != Whom::Workers,
            Process::Beginner(_) | Process::Worker(_) => whom != Whom::Daemon,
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
                waiting.into_iter().partition(|happening| matches!(happening, Happening::Wake(_)));
            for timer in timers {
                let at = self.kernel.rng.index(rest.len() + 1);
                rest.insert(at, timer);
            }
            rest.into_iter().for_each(|happening| self.kernel.soon(pid, happening));
        }
    }

    fn pause(&mut self, host: HostId) {
        self.kernel.host_mut(host).paused = self.kernel.host(host).up;
        self.kernel.count_running();
    }

    fn stun(&mut self, host: HostId) {
        let now = self.now();
        self.pause(host);
        self.kernel.host_mut(host).stunned.get_or_insert(now);
    }

    pub(super) fn resume(&mut self, host: HostId) {
        let now = self.kernel.now;
        let resumed = self.kernel.host_mut(host);
        resumed.paused = false;
        if let Some(since) = resumed.stunned.take() {
            resumed.clock.stand_still(since, now);
        }
        let deferred = std::mem::take(&mut resumed.deferred);
        deferred.into_iter().for_each(|what| self.kernel.agenda.add(now, what));
        self.kernel.count_running();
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
