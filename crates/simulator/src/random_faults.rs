//! Random faults for clusters that use the lease. Faults are chosen during the run, so that they can favour the node
//! that runs the resource. All times scale with the cluster's heartbeat. This module only chooses faults; it does not
//! check the result.

use std::time::Duration;

use hastmon_core::types::Role;

use crate::cluster::Cluster;
use crate::event_queue::Time;
use crate::kernel::faults::{Fault, FaultMode, FreezeTarget};
use crate::kernel::ids::{HostId, ResourceId};
use crate::kernel::scripts::{Behaviour, ScriptProfile};
use crate::probe_faults::ProbeFaults;
use crate::restarts;
use crate::rng::Rng;
use crate::state_loss;
use crate::world::World;

/// Divides the stop budget between late timers, a suspended node and `stop` itself, so that `stop` still ends within
/// the budget.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BudgetSplit {
    pub(crate) late: Duration,
    pub(crate) suspended: Duration,
    pub(crate) stop: Duration,
}

impl BudgetSplit {
    /// Gives the whole budget to `stop`.
    pub(crate) fn tight(budget: Duration) -> Self {
        // Leave a margin: a hook that is killed first exits within 10 ms, and each process and timer takes a
        // millisecond. The budget also ends slightly sooner on the node with the fastest clock.
        let stop = (budget * 199 / 200).saturating_sub(Duration::from_millis(25));
        Self { late: Duration::ZERO, suspended: Duration::ZERO, stop }
    }

    pub(crate) fn new(rng: &mut Rng, budget: Duration) -> Self {
        let tight = Self::tight(budget);
        let budget = tight.stop;
        match rng.below(3) {
            0 => tight,
            1 => Self { late: budget / 2, suspended: Duration::ZERO, stop: budget / 2 },
            _ => Self { late: budget / 3, suspended: budget / 3, stop: budget / 3 },
        }
    }
}

#[derive(Debug)]
pub(crate) struct FaultGenerator {
    pub(crate) rng: Rng,
    pub(crate) mode: FaultMode,
    pub(crate) cluster: Cluster,
    pub(crate) runners: Vec<HostId>,
    pub(crate) budget: BudgetSplit,
    /// Whether administrators change the configured times.
    pub(crate) changes_times: bool,
    /// How often the voter set has been changed.
    pub(crate) config_version: u32,
    /// The voters according to the most recently written configuration.
    pub(crate) voters: Vec<HostId>,
    /// Generator for pauses, with daemons stopped during them. It is separate so that runs without pauses are
    /// unaffected.
    pub(crate) pauses: Option<Rng>,
    /// Separate generator for periods in which other resources occupy the start slots.
    pub(crate) full_slots: Option<Rng>,
    /// Separate generator for stopped or slewed clocks and lost vote records.
    pub(crate) state_loss: Option<Rng>,
    /// Separate generator for configurations that temporarily omit a node.
    pub(crate) wrong_configs: Option<Rng>,
    /// Separate generator for slow or failing fence scripts. Set if a fence script is configured.
    pub(crate) fences: Option<Rng>,
    /// Separate generator for daemon restarts, several at once.
    pub(crate) restarts: Option<Rng>,
    /// Separate generator for faults of the targets of health probes. Set if probes are configured.
    pub(crate) probes: Option<ProbeFaults>,
    /// Whether membership changes and wrong configurations also occur while votes may be pinned.
    pub(crate) is_mixed: bool,
}

impl FaultGenerator {
    /// Injects faults until `until`. Each fault ends by itself, possibly later than that.
    pub(crate) fn inject_until(&mut self, world: &mut World, until: Time) {
        while world.now() < until {
            let gap = self.random_millibeats((1, 12_000));
            world.run_for(gap);
            for (after, fault) in self.next_faults(world) {
                world.at(world.now() + after, fault);
            }
            let state_loss = self.state_loss.iter_mut();
            let state_loss: Vec<_> = state_loss
                .flat_map(|rng| state_loss::next_faults(rng, self.mode, &self.cluster, &self.voters))
                .collect();
            let restarts =
                self.restarts.as_mut().map(|rng| restarts::next_faults(rng, self.cluster.heartbeat, &self.voters));
            let (beat, running) = (self.cluster.heartbeat, world.kernel.exclusion.running());
            let probes = self.probes.as_mut().map(|probes| probes.next_faults(beat, &self.voters, running));
            let independent = self
                .pause_faults(world)
                .into_iter()
                .chain(self.fill_start_slots())
                .chain(state_loss)
                .chain(restarts.unwrap_or_default())
                .chain(probes.unwrap_or_default());
            for (after, fault) in
                independent.chain(self.wrong_config()).chain(self.fence_script_faults()).collect::<Vec<_>>()
            {
                world.at(world.now() + after, fault);
            }
        }
    }

    /// A random duration in the given range, in thousandths of a heartbeat.
    fn random_millibeats(&mut self, (least, most): (u32, u32)) -> Duration {
        self.rng.between((self.cluster.heartbeat * least / 1000, self.cluster.heartbeat * most / 1000))
    }

    fn next_faults(&mut self, world: &mut World) -> Vec<(Time, Fault)> {
        let now = Duration::ZERO;
        let running: Vec<HostId> = world.kernel.exclusion.running().to_vec();
        let runner = if !running.is_empty() && self.rng.percent(60) {
            self.rng.pick(&running)
        } else {
            self.rng.pick(&self.runners)
        };
        let all: Vec<HostId> = self.voters.clone();
        let any = if self.rng.percent(50) { runner } else { self.rng.pick(&all) };
        let lasts = if self.rng.percent(20) {
            self.random_millibeats((1, 1_000))
        } else {
            self.random_millibeats((50, 12_000))
        };
        let kinds = if self.mode == FaultMode::Beyond { 33 } else { 28 };
        match self.rng.below(kinds) {
            0 => vec![(now, Fault::ResourceDies(runner))],
            1 => vec![(now, Fault::SetRole(runner, self.rng.pick(&[Role::Primary, Role::Secondary, Role::Init])))],
            2 => {
                let role = self.rng.pick(&[Role::Primary, Role::Secondary]);
                vec![(now, Fault::SetRole(self.rng.pick(&self.runners), role))]
            }
            3 => {
                let profile = Box::new(self.faulty_profile());
                vec![
                    (now, Fault::SetScriptProfile(runner, profile)),
                    (lasts, Fault::SetScriptProfile(runner, Box::new(self.normal_profile()))),
                ]
            }
            4 => vec![(now, Fault::Reload(any))],
            5 => vec![(now, Fault::PowerLoss(any)), (lasts, Fault::Boot(any))],
            6 => vec![(now, Fault::KillDaemon(any)), (lasts, Fault::StartDaemon(any))],
            7 => vec![(now, Fault::KillDaemon(any)), (self.random_millibeats((1, 500)), Fault::StartDaemon(any))],
            8 => vec![(now, Fault::KillWorker(any))],
            9 => vec![(now, Fault::StopDaemon(any)), (lasts, Fault::StartDaemon(any))],
            // Freeze only the daemon, because replacing a worker uses some of the stop budget.
            10 if self.is_tight() => vec![(now, Fault::Freeze(any, FreezeTarget::Daemon)), (lasts, Fault::Thaw(any))],
            10 => self.freeze(any, lasts),
            11 => self.suspend(any),
            12 => vec![(now, Fault::DiskFails(any, true)), (lasts, Fault::DiskFails(any, false))],
            13 => {
                let slow = self.random_millibeats((100, 3_000));
                vec![(now, Fault::DiskSlow(any, slow)), (lasts, Fault::DiskSlow(any, Duration::ZERO))]
            }
            14 if self.rng.clone().percent(30) => vec![(now, Fault::DropConnections(any))],
            14 => self.slow_paths(any, lasts),
            15 => {
                let late = self.rng.between((Duration::ZERO, self.budget.late));
                vec![(now, Fault::Lag(any, late)), (lasts, Fault::Lag(any, Duration::ZERO))]
            }
            16 => {
                let to = self.rng.pick(&self.runners);
                vec![(now, Fault::Switchover(runner, self.rng.percent(70).then_some(to)))]
            }
            17 => self.change_voters(world),
            18 => self.isolate(any, lasts),
            19 => self.cuts(any, lasts),
            20 => self.split(lasts),
            21 => self.crash_after_voting(runner, lasts),
            22 => self.isolate_with_bad_script(runner, lasts),
            23 => self.delay_then_isolate(runner, lasts),
            24 | 25 if !self.changes_times => Vec::new(),
            24 => vec![(now, Fault::ChangeTimes(any))],
            25 => self.change_all_times(runner, lasts),
            26 => self.late_release(runner),
            27 if self.rng.percent(50) => self.add_two_voters_partially(world),
            27 => self.add_two_voters_quickly(world, runner),
            other => self.unsupported_fault(other, any, runner, lasts),
        }
    }

    /// Freezes one process. A worker is needed only when the lease expires, so its host is often isolated as well.
    fn freeze(&mut self, host: HostId, lasts: Duration) -> Vec<(Time, Fault)> {
        let target = self.rng.pick(&[FreezeTarget::Daemon, FreezeTarget::Workers]);
        let mut plan = vec![(Duration::ZERO, Fault::Freeze(host, target)), (lasts, Fault::Thaw(host))];
        if target == FreezeTarget::Workers && self.rng.percent(60) {
            plan.extend(self.isolate(host, lasts));
        }
        plan
    }

    /// Suspends a host for a time that fits into the stop budget.
    fn suspend(&mut self, host: HostId) -> Vec<(Time, Fault)> {
        let now = Duration::ZERO;
        let still = self.rng.between((Duration::ZERO, self.budget.suspended));
        match self.rng.percent(50) {
            true => vec![(now, Fault::Freeze(host, FreezeTarget::All)), (still, Fault::Thaw(host))],
            false => vec![(now, Fault::Pause(host)), (still, Fault::Resume(host))],
        }
    }

    /// Delays a host's outgoing messages, and possibly its incoming ones.
    fn slow_paths(&mut self, host: HostId, lasts: Duration) -> Vec<(Time, Fault)> {
        let now = Duration::ZERO;
        let extra = self.random_millibeats((10, 3_000));
        let paths = self.random_paths(host, (true, self.rng.clone().percent(50)));
        let both = paths.into_iter().flat_map(|(from, to)| {
            [(now, Fault::Slow(from, to, extra)), (lasts, Fault::Slow(from, to, Duration::ZERO))]
        });
        both.collect()
    }

    /// Isolates a host while its script is slow or failing.
    fn isolate_with_bad_script(&mut self, runner: HostId, lasts: Duration) -> Vec<(Time, Fault)> {
        let now = Duration::ZERO;
        let profile = Box::new(self.faulty_profile());
        let mut plan = vec![(now, Fault::SetScriptProfile(runner, profile))];
        plan.push((
            lasts + self.cluster.heartbeat * 4,
            Fault::SetScriptProfile(runner, Box::new(self.normal_profile())),
        ));
        plan.extend(self.isolate(runner, lasts));
        plan
    }

    /// Changes the configured times on all hosts while one host is isolated.
    fn change_all_times(&mut self, runner: HostId, lasts: Duration) -> Vec<(Time, Fault)> {
        let now = Duration::ZERO;
        let mut plan: Vec<_> = self.voters.iter().map(|host| (now, Fault::ChangeTimes(*host))).collect();
        plan.iter_mut().for_each(|(when, _)| *when = self.rng.between((now, self.cluster.heartbeat)));
        plan.extend(self.isolate(runner, lasts));
        plan
    }

    /// An operator pauses the resource. Some daemons, workers or hosts are then stopped or crash. The operator resumes
    /// the resource, possibly before they are back.
    fn pause_faults(&mut self, world: &World) -> Vec<(Time, Fault)> {
        let (runner, all) = (world.kernel.exclusion.running().first().copied(), self.voters.clone());
        let beat = self.cluster.heartbeat;
        let Some(rng) = &mut self.pauses else { return Vec::new() };
        if !rng.percent(40) {
            return Vec::new();
        }
        let beats = |rng: &mut Rng, most: u32| rng.between((beat / 100, beat * most));
        let runner = runner.unwrap_or(all[0]);
        let lasts = beats(rng, 20);
        let span = rng.percent(30).then(|| beats(rng, 20));
        let mut plan = vec![(Duration::ZERO, Fault::PauseResource(rng.pick(&all), span))];
        for _ in 0..rng.below(3) {
            let host = if rng.percent(70) { runner } else { rng.pick(&all) };
            let (down, up) = (beats(rng, 4), beats(rng, 25));
            match rng.below(5) {
                0 => plan.extend([(down, Fault::KillDaemon(host)), (down + up, Fault::StartDaemon(host))]),
                1 => plan.extend([(down, Fault::PowerLoss(host)), (down + up, Fault::Boot(host))]),
                2 => plan.push((down, Fault::KillWorker(host))),
                _ => plan.extend([(down, Fault::StopDaemon(host)), (down + up, Fault::StartDaemon(host))]),
            }
            if rng.percent(30) {
                let others = all.iter().copied().filter(|other| *other != host);
                let paths: Vec<_> = others.flat_map(|other| [(host, other), (other, host)]).collect();
                let after = beats(rng, 6);
                let isolation = Self::cut_all(&paths, beats(rng, 12));
                plan.extend(isolation.into_iter().map(|(when, fault)| (after + when, fault)));
            }
        }
        plan.push((lasts, Fault::ResumeResource(rng.pick(&all))));
        plan
    }

    /// Occupies all start slots on some hosts for a while.
    fn fill_start_slots(&mut self) -> Vec<(Time, Fault)> {
        let (all, beat) = (self.voters.clone(), self.cluster.heartbeat);
        let Some(rng) = &mut self.full_slots else { return Vec::new() };
        if !rng.percent(40) {
            return Vec::new();
        }
        let lasts = rng.between((beat / 100, beat * 30));
        let some: Vec<HostId> = all.into_iter().filter(|_| rng.percent(60)).collect();
        some.into_iter()
            .flat_map(|host| {
                [(Time::ZERO, Fault::FillStartSlots(host, true)), (lasts, Fault::FillStartSlots(host, false))]
            })
            .collect()
    }

    /// Gives a node a configuration that omits another node, either while it is off or by a reload at about the time it
    /// is isolated.
    fn wrong_config(&mut self) -> Vec<(Time, Fault)> {
        let (all, beat) = (self.voters.clone(), self.cluster.heartbeat);
        let may = self.may_change_voters();
        let Some(rng) = self.wrong_configs.as_mut().filter(|_| may) else { return Vec::new() };
        if !rng.percent(30) {
            return Vec::new();
        }
        let (host, missing) = (rng.pick(&all), rng.pick(&all));
        if host == missing {
            return Vec::new();
        }
        let (off, lasts) = (rng.between((beat / 10, beat * 8)), rng.between((beat, beat * 40)));
        let file = |is_wrong: bool| {
            let included = |at: usize| all.contains(&HostId(at)) && !(is_wrong && HostId(at) == missing);
            Fault::Voters(host, self.config_version, Box::new(self.cluster.config_with(host.0, included)))
        };
        if self.is_mixed && rng.percent(50) {
            let others = all.iter().filter(|other| **other != host);
            let paths: Vec<_> = others.flat_map(|other| [(host, *other), (*other, host)]).collect();
            let (early, reloads) = (rng.between((Duration::ZERO, beat * 3)), beat / 2);
            let isolation = Self::cut_all(&paths, lasts).into_iter().map(|(when, fault)| (early + when, fault));
            return isolation.chain([(reloads, file(true)), (reloads + off + lasts, file(false))]).collect();
        }
        let back = off + beat / 100;
        let plan = [(Time::ZERO, Fault::PowerLoss(host)), (off, file(true)), (back, Fault::Boot(host))];
        plan.into_iter().chain([(back + lasts, file(false))]).collect()
    }

    /// Makes the fence scripts of all hosts slow or failing for a while.
    fn fence_script_faults(&mut self) -> Vec<(Time, Fault)> {
        let (all, beat, normal) = (self.voters.clone(), self.cluster.heartbeat, self.normal_profile());
        let Some(rng) = &mut self.fences else { return Vec::new() };
        if !rng.percent(30) {
            return Vec::new();
        }
        let mut profile = |host| {
            let fence = rng.pick(&[Behaviour::Works, Behaviour::Works, Behaviour::Fails(1), Behaviour::Hangs]);
            let takes = rng.between((beat / 100, beat * 10));
            (
                Time::ZERO,
                Fault::SetScriptProfile(
                    host,
                    Box::new(ScriptProfile { fence, fence_takes: (takes, takes), ..normal.clone() }),
                ),
            )
        };
        all.into_iter().map(&mut profile).collect()
    }

    /// Whether hosts may be fenced while their configurations list different nodes.
    pub(crate) const fn has_fencing_and_wrong_configs(&self) -> bool {
        self.is_mixed && self.fences.is_some() && self.wrong_configs.is_some()
    }

    /// Whether votes may be pinned. A pinned vote can belong to a node that never returns, or be lost with a record.
    const fn may_pin_votes(&self) -> bool {
        self.pauses.is_some() || self.fences.is_some() || self.cluster.pair.is_some()
    }

    /// Whether the voter set may change. Votes pinned to a node that leaves permanently become free only if it is
    /// fenced or the records are removed.
    const fn may_change_voters(&self) -> bool {
        self.is_mixed || !self.may_pin_votes()
    }

    /// Faults outside the lease's guarantee.
    fn unsupported_fault(&mut self, which: u64, any: HostId, runner: HostId, lasts: Duration) -> Vec<(Time, Fault)> {
        let now = Duration::ZERO;
        match which {
            28 => vec![(now, Fault::Freeze(any, FreezeTarget::All)), (lasts, Fault::Thaw(any))],
            29 => vec![(now, Fault::Pause(any)), (lasts, Fault::Resume(any))],
            30 => vec![(now, Fault::NoProcesses(any, true)), (lasts, Fault::NoProcesses(any, false))],
            31 => {
                let stop = self.rng.pick(&[Behaviour::Fails(1), Behaviour::Hangs, Behaviour::Unkillable]);
                let profile = Box::new(ScriptProfile { stop, ..self.normal_profile() });
                vec![
                    (now, Fault::SetScriptProfile(runner, profile)),
                    (lasts, Fault::SetScriptProfile(runner, Box::new(self.normal_profile()))),
                ]
            }
            _ if self.rng.percent(50) => {
                vec![(now, Fault::KillWorker(any)), (now, Fault::KillDaemon(any)), (lasts, Fault::StartDaemon(any))]
            }
            _ => vec![(now, Fault::Force(runner))],
        }
    }

    /// Whether `stop` uses the whole stop budget, which leaves no room for other delays.
    const fn is_tight(&self) -> bool {
        self.budget.late.is_zero() && self.budget.suspended.is_zero()
    }

    /// The script profile when no fault affects the script.
    pub(crate) fn normal_profile(&self) -> ScriptProfile {
        let is_tight = self.is_tight();
        let least = if is_tight { self.budget.stop } else { Duration::from_millis(5) };
        let takes = (least, self.budget.stop);
        let slow = (Duration::from_millis(5), self.cluster.stop_timeout * 9 / 10);
        let stop_takes = if self.cluster.kill_timeout.is_some() { slow } else { takes };
        ScriptProfile { stop_takes, kill_takes: takes, stops_at_exit: is_tight, ..ScriptProfile::healthy() }
    }

    fn faulty_profile(&mut self) -> ScriptProfile {
        let mut profile = self.normal_profile();
        let beat = self.cluster.heartbeat;
        match self.rng.below(6) {
            0 => profile.start_takes = (beat / 2, beat * 9),
            1 => {
                let all = (self.budget.stop, self.budget.stop);
                (profile.stop_takes, profile.kill_takes, profile.stops_at_exit) = (all, all, true);
            }
            2 => profile.status_takes = (beat / 5, beat * 3),
            3 => profile.notification_takes = (beat / 5, beat * 5),
            4 => profile.start = self.rng.pick(&[Behaviour::Fails(1), Behaviour::Hangs, Behaviour::IgnoresTerm]),
            5 if self.rng.percent(50) => {
                profile.status = self.rng.pick(&[
                    Behaviour::Fails(3),
                    Behaviour::Hangs,
                    Behaviour::IgnoresTerm,
                    Behaviour::Unkillable,
                ]);
            }
            _ => {
                profile.notifications = self.rng.pick(&[Behaviour::Fails(1), Behaviour::Hangs, Behaviour::IgnoresTerm])
            }
        }
        profile
    }

    /// The network paths from and to a host: either to all other voters or to one of them.
    fn random_paths(&mut self, host: HostId, (out, back): (bool, bool)) -> Vec<(HostId, HostId)> {
        let all: Vec<HostId> = self.voters.iter().copied().filter(|other| *other != host).collect();
        let others = if self.rng.percent(50) { vec![self.rng.pick(&all)] } else { all };
        others
            .into_iter()
            .flat_map(|other| [(out, host, other), (back, other, host)])
            .filter_map(|(wanted, from, to)| wanted.then_some((from, to)))
            .collect()
    }

    fn cuts(&mut self, host: HostId, lasts: Duration) -> Vec<(Time, Fault)> {
        let directions = self.rng.pick(&[(true, true), (true, true), (true, false), (false, true)]);
        let paths = self.random_paths(host, directions);
        Self::cut_all(&paths, lasts)
    }

    /// Isolates a host for long enough that another node may take over.
    fn isolate(&mut self, host: HostId, lasts: Duration) -> Vec<(Time, Fault)> {
        let others: Vec<HostId> = self.voters.iter().copied().filter(|other| *other != host).collect();
        let paths: Vec<_> = others.into_iter().flat_map(|other| [(host, other), (other, host)]).collect();
        Self::cut_all(&paths, lasts + self.cluster.heartbeat * 4)
    }

    /// Partitions the cluster into two groups.
    fn split(&mut self, lasts: Duration) -> Vec<(Time, Fault)> {
        let (mut here, mut there) = (Vec::new(), Vec::new());
        for host in self.voters.clone() {
            if self.rng.percent(50) { here.push(host) } else { there.push(host) }
        }
        let paths = here.iter().flat_map(|a| there.iter().flat_map(move |b| [(*a, *b), (*b, *a)]));
        Self::cut_all(&paths.collect::<Vec<_>>(), lasts + self.cluster.heartbeat * 4)
    }

    /// Voters crash just after voting, with slow or failing disks. The new holder is then isolated, and another node
    /// requests the lease.
    fn crash_after_voting(&mut self, runner: HostId, lasts: Duration) -> Vec<(Time, Fault)> {
        let others: Vec<HostId> = self.runners.iter().copied().filter(|host| *host != runner).collect();
        let successor = self.rng.pick(&others);
        let voters: Vec<HostId> = self.voters.iter().copied().filter(|host| *host != successor).collect();
        let (disk_fault, what_is_read) = (self.rng.below(4), self.rng.below(100));
        let mut plan = vec![(Duration::ZERO, Fault::Switchover(runner, Some(successor)))];
        let crash = self.random_millibeats((10, 2_500));
        let boot = crash + self.random_millibeats((1, 500));
        for host in &voters {
            match disk_fault {
                0 => {
                    let slow = self.cluster.heartbeat * 2;
                    plan.push((Duration::ZERO, Fault::DiskSlow(*host, slow)));
                }
                1 => plan.push((Duration::ZERO, Fault::DiskFails(*host, true))),
                _ => {}
            }
            if *host != runner || self.rng.percent(50) {
                plan.push((crash, Fault::PowerLoss(*host)));
                match what_is_read {
                    0..30 => plan.push((boot, Fault::DiskFails(*host, true))),
                    // The hold of a damaged record is known only if the times never change. A pinned vote would also be
                    // lost with its record.
                    30..50 if !self.changes_times && !self.may_pin_votes() => {
                        plan.push((boot, Fault::DiskDamaged(*host)))
                    }
                    _ => plan.push((boot, Fault::DiskFails(*host, false))),
                }
                plan.push((boot, Fault::Boot(*host)));
            }
            plan.push((boot + self.cluster.heartbeat, Fault::DiskFails(*host, false)));
            plan.push((boot + self.cluster.heartbeat, Fault::DiskSlow(*host, Duration::ZERO)));
        }
        let isolation = self.isolate(successor, lasts);
        plan.extend(isolation.into_iter().map(|(when, fault)| (crash + when, fault)));
        plan.push((boot + self.random_millibeats((10, 500)), Fault::SetRole(runner, Role::Secondary)));
        plan.push((boot + self.random_millibeats((500, 900)), Fault::SetRole(runner, Role::Primary)));
        plan
    }

    /// Delays the replies to the primary, then isolates it.
    fn delay_then_isolate(&mut self, runner: HostId, lasts: Duration) -> Vec<(Time, Fault)> {
        let extra = self.random_millibeats((300, 900));
        let others: Vec<HostId> = self.voters.iter().copied().filter(|host| *host != runner).collect();
        let mut plan = Vec::new();
        let end = lasts + self.cluster.heartbeat * 8;
        for other in others {
            plan.push((Duration::ZERO, Fault::Slow(other, runner, extra)));
            plan.push((end, Fault::Slow(other, runner, Duration::ZERO)));
        }
        let isolation = self.isolate(runner, lasts);
        let after = self.random_millibeats((2_000, 4_000));
        plan.extend(isolation.into_iter().map(|(when, fault)| (after + when, fault)));
        plan
    }

    /// The holder has a bare quorum. It releases the lease and wins it again while its messages are delayed, so that
    /// the release of the first lease arrives during the second.
    fn late_release(&mut self, runner: HostId) -> Vec<(Time, Fault)> {
        let mut others: Vec<HostId> = self.voters.iter().copied().filter(|host| *host != runner).collect();
        // A witness forwards a release to the other nodes at once.
        others.sort_by_key(|host| self.cluster.nodes[host.0].role != Role::Witness);
        let (near, far) = others.split_at(self.voters.len() / 2);
        // By then the votes of the unreachable nodes have expired.
        let again = self.random_millibeats((7_000, 8_000));
        let back = again + self.random_millibeats((300, 900));
        let end = again + self.cluster.heartbeat * 8;
        let paths: Vec<_> = far.iter().flat_map(|other| [(runner, *other), (*other, runner)]).collect();
        let mut plan = Self::cut_all(&paths, end);
        plan.push((Duration::ZERO, Fault::SetScriptProfile(runner, Box::new(ScriptProfile::healthy()))));
        plan.push((end, Fault::SetScriptProfile(runner, Box::new(self.normal_profile()))));
        let extra = self.random_millibeats((2_000, 2_800));
        for other in near {
            plan.push((again, Fault::Slow(runner, *other, extra)));
            plan.push((back, Fault::Slow(runner, *other, Duration::ZERO)));
        }
        plan.push((again, Fault::SetRole(runner, Role::Secondary)));
        plan.push((back, Fault::SetRole(runner, Role::Primary)));
        plan
    }

    /// Two voters join in quick succession. The holder learns of neither, and is supported by only one old voter, which
    /// learns only of the first. These two are a quorum of the old voter set, and the others are a quorum of the new
    /// one.
    fn add_two_voters_quickly(&mut self, world: &World, runner: HostId) -> Vec<(Time, Fault)> {
        let spare: Vec<HostId> =
            self.cluster.spare.iter().map(|at| HostId(*at)).filter(|host| !self.voters.contains(host)).collect();
        let others: Vec<HostId> = self.voters.iter().copied().filter(|host| *host != runner).collect();
        let ([first, second], [one, two]) = (&spare[..], &others[..]) else { return Vec::new() };
        if !self.is_agreed(world) {
            return Vec::new();
        }
        let (first, second) = (*first, *second);
        let (near, far) = if self.rng.percent(50) { (*one, *two) } else { (*two, *one) };
        let beat = self.cluster.heartbeat;
        let begins = self.random_millibeats((7_000, 8_000));
        let end = begins + beat * 8;
        let paths = [far, first, second].into_iter().flat_map(|other| [(runner, other), (other, runner)]);
        let mut plan = Self::cut_all(&paths.collect::<Vec<_>>(), end);
        let [one_more, two_more] = [first, second].map(|joins| {
            self.voters.push(joins);
            self.config_version += 1;
            (self.config_version, self.voters.clone())
        });
        let cluster = self.cluster.clone();
        let config =
            |host: HostId, voters: &[HostId]| Box::new(cluster.config_with(host.0, |at| voters.contains(&HostId(at))));
        for (joins, (version, voters)) in [(first, &one_more), (second, &two_more)] {
            plan.push((begins - beat, Fault::Voters(joins, *version, config(joins, voters))));
            plan.push((begins - beat, Fault::Boot(joins)));
        }
        // Some administrators leave a refused change in the configuration.
        let reverts = self.rng.percent(50);
        let attempt = |host: HostId, (version, voters): &(u32, Vec<HostId>)| {
            let config = config(host, voters);
            if reverts { Fault::TryVoters(host, *version, config) } else { Fault::Voters(host, *version, config) }
        };
        plan.extend([near, far].map(|host| (begins, attempt(host, &one_more))));
        // The second step is refused until enough nodes are known to have activated the first.
        let next = begins + self.random_millibeats((1_050, 1_500));
        for again in 0..10 {
            plan.extend([far, first].map(|host| (next + beat * again / 5, attempt(host, &two_more))));
        }
        for host in [far, first, second] {
            if self.cluster.nodes[host.0].role != Role::Witness {
                plan.push((next + self.random_millibeats((1, 300)), Fault::SetRole(host, Role::Primary)));
            }
        }
        for (step, later) in [(&one_more, 2), (&two_more, 6), (&one_more, 10), (&two_more, 14)] {
            plan.extend([near, far, first, runner].map(|host| (end + beat * later, attempt(host, step))));
        }
        plan
    }

    /// Gives all voters the final voter set, whichever changes they have received so far.
    pub(crate) fn settle_voters(&self, world: &mut World) {
        for host in &self.voters {
            let config = self.cluster.config_with(host.0, |at| self.voters.contains(&HostId(at)));
            world.kernel.host_mut(*host).change_voters(u32::MAX, &config);
        }
    }

    fn cut_all(paths: &[(HostId, HostId)], lasts: Duration) -> Vec<(Time, Fault)> {
        let cut = |(from, to): &(HostId, HostId)| {
            [(Duration::ZERO, Fault::Cut(*from, *to)), (lasts, Fault::Heal(*from, *to))]
        };
        paths.iter().flat_map(cut).collect()
    }

    fn names(&self) -> Vec<String> {
        let mut names: Vec<_> = self.voters.iter().map(|host| self.cluster.nodes[host.0].name.to_string()).collect();
        names.sort();
        names
    }

    /// Whether a quorum of the voters has activated the latest voter set.
    pub(crate) fn is_agreed(&self, world: &World) -> bool {
        let names = self.names();
        world.kernel.host(self.voters[0]).resource_names().iter().map(|name| ResourceId::of(name)).all(|resource| {
            let agree =
                self.voters.iter().filter(|host| world.voters_of(**host, resource).as_ref() == Some(&names)).count();
            agree > self.voters.len() / 2
        })
    }

    /// Two voters join one after the other. One old node learns of neither in time, and another only of the first.
    /// These two, a quorum of the old voter set, are then cut off from the others, a quorum of the new one.
    fn add_two_voters_partially(&mut self, world: &mut World) -> Vec<(Time, Fault)> {
        if !self.may_change_voters() {
            return Vec::new();
        }
        let spare: Vec<HostId> =
            self.cluster.spare.iter().map(|at| HostId(*at)).filter(|host| !self.voters.contains(host)).collect();
        let ([first, second], 3, [lags, half, ..]) = (&spare[..], self.voters.len(), &self.runners.clone()[..]) else {
            return Vec::new();
        };
        let mut late = Vec::new();
        for (joins, forgotten) in [(*first, &[*lags][..]), (*second, &[*lags, *half])] {
            if !self.is_agreed(world) {
                break;
            }
            self.voters.push(joins);
            self.config_version += 1;
            late.clear();
            for host in self.voters.clone() {
                let config = self.cluster.config_with(host.0, |at| self.voters.contains(&HostId(at)));
                let fault = Fault::Voters(host, self.config_version, Box::new(config));
                if forgotten.contains(&host) {
                    late.push((self.cluster.heartbeat * 20, fault));
                } else {
                    world.apply(fault);
                }
            }
            world.apply(Fault::Boot(joins));
            world.run_for(self.cluster.heartbeat * 6);
        }
        let paths = [lags, half].into_iter().flat_map(|old| {
            let others = self.voters.iter().filter(|host| ![lags, half].contains(host));
            others.flat_map(|other| [(*old, *other), (*other, *old)]).collect::<Vec<_>>()
        });
        late.extend(Self::cut_all(&paths.collect::<Vec<_>>(), self.cluster.heartbeat * 15));
        for host in [*first, *second, *lags] {
            if self.cluster.nodes[host.0].role != Role::Witness {
                late.push((self.random_millibeats((1, 9_000)), Fault::SetRole(host, Role::Primary)));
            }
        }
        late
    }

    /// Adds or removes one voter, node by node, provided that a quorum has activated the previous change.
    fn change_voters(&mut self, world: &mut World) -> Vec<(Time, Fault)> {
        if !self.may_change_voters() {
            return Vec::new();
        }
        let spare: Vec<HostId> =
            self.cluster.spare.iter().map(|at| HostId(*at)).filter(|host| !self.voters.contains(host)).collect();
        let guests: Vec<HostId> =
            self.cluster.spare.iter().map(|at| HostId(*at)).filter(|host| self.voters.contains(host)).collect();
        if !self.is_agreed(world) {
            return Vec::new();
        }
        let mut changes = Vec::new();
        let before = self.voters.clone();
        if !spare.is_empty() && (guests.is_empty() || self.rng.percent(50)) {
            let joins = self.rng.pick(&spare);
            self.voters.push(joins);
            let after = self.random_millibeats((1, 3_000));
            changes.push((after, Fault::Boot(joins)));
        } else if !guests.is_empty() {
            let leaves = self.rng.pick(&guests);
            self.voters.retain(|host| *host != leaves);
            let after = self.random_millibeats((1, 3_000));
            changes.push((after, Fault::StopDaemon(leaves)));
        }
        self.config_version += 1;
        let included = self.voters.clone();
        for host in &included {
            let config = self.cluster.config_with(host.0, |at| included.contains(&HostId(at)));
            // Some administrators forget a node and update it much later.
            let after = match before.contains(host) {
                false => Duration::ZERO,
                true if self.rng.percent(20) => self.random_millibeats((1, 60_000)),
                true => self.random_millibeats((1, 6_000)),
            };
            changes.push((after, Fault::Voters(*host, self.config_version, Box::new(config))));
        }
        changes
    }
}
