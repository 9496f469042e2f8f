//! A simulated host: its clock, its disk, the behaviour of its scripts, and which resources run on it. Makes no
//! decisions about roles.

use std::collections::VecDeque;
use std::time::Duration;

use hastmon_core::config::{Config, DEFAULT_MAX_HOOKS};
use hastmon_core::hooks::started_by::StartedBy;
use hastmon_core::hosts::HostRecords;
use hastmon_core::lease::FOREVER;
use hastmon_core::lease::record::VoteRecord;
use hastmon_core::pause::PauseRecord;
use hastmon_core::resource::recovery::RecoveredState;
use hastmon_core::resource::recovery::saved_roles::SavedRoles;
use hastmon_core::time::{Instant, slew_safe_wait};

use crate::event_queue::Time;
use crate::kernel::SimEvent;
use crate::kernel::ids::{Pid, ResourceId};
use crate::kernel::probes::Targets;
use crate::kernel::scripts::ScriptProfile;

/// The resource that every cluster has. Faults that kill, pause or move a resource apply to this one.
pub(crate) const RESOURCE: &str = ResourceId::BASE_NAME;

#[derive(Debug)]
pub(crate) struct Host {
    pub(crate) name: String,
    pub(crate) config: Config,
    pub(crate) clock: Clock,
    /// Whether the host has power.
    pub(crate) up: bool,
    /// The host has power but executes nothing, like a paused virtual machine.
    pub(crate) paused: bool,
    /// When the clock stopped, if it is paused too.
    pub(crate) clock_stopped_at: Option<Time>,
    /// Events that became due while the host was paused.
    pub(crate) deferred: Vec<SimEvent>,
    /// The process that accepts connections.
    pub(crate) daemon: Option<Pid>,
    /// The state of each resource on this host.
    pub(crate) sites: Vec<SiteState>,
    /// A scheduled crash of this daemon or the next: the number of actions until the crash, and the downtime after it.
    pub(crate) crash: Option<(usize, Duration)>,
    /// Set when the daemon is about to exit: the delay until the next one starts.
    pub(crate) restart_after: Option<Duration>,
    /// The roles that a daemon saved for its successor on `hastmonctl leave`.
    pub(crate) roles: SavedRoles,
    /// The state read by a daemon that hangs during startup.
    pub(crate) recovered: Option<RecoveredState>,
    pub(crate) script_profile: ScriptProfile,
    pub(crate) targets: Targets,
    pub(crate) no_processes_left: bool,
    /// The host cannot reach the proxies of the clients.
    pub(crate) misses_proxies: bool,
    /// How late a new program may begin.
    pub(crate) start_delay: Duration,
    /// How late the host's timers may fire.
    pub(crate) lateness: Duration,
    pub(crate) disk: Disk,
    /// The version of the node list in the host's configuration.
    pub(crate) config_version: u32,
    /// Some configuration has omitted this host.
    pub(crate) was_unlisted: bool,
    pub(crate) has_short_times: bool,
}

/// The state of one resource on a host. It is lost when the host loses power.
#[derive(Clone, Debug, Default)]
pub(crate) struct SiteState {
    /// The worker that holds the resource's lock. Other workers wait for it to exit.
    pub(crate) lock: Option<Pid>,
    /// The last lock holder was killed while no daemon was running to remove its lock.
    pub(crate) has_stale_lock: bool,
    /// What a worker has recorded as running in its state file.
    pub(crate) state_file: Option<StartedBy>,
    /// The daemon found a state file whose worker was still alive. The daemon's first worker must read that file.
    pub(crate) must_read_state_file: bool,
    /// Whether the resource runs.
    pub(crate) runs: bool,
    /// The resource runs but does not answer. If the script supports `kill`, then `stop` does not end.
    pub(crate) is_hung: bool,
    /// The resource has exited by itself, and no hook has started or stopped it since.
    pub(crate) has_crashed: bool,
    /// The worker's script cannot start the resource.
    pub(crate) has_broken_script: bool,
}

/// The files of one resource on a disk.
#[derive(Clone, Debug, Default)]
pub(crate) struct Files {
    /// The vote record.
    pub(crate) record: Option<VoteRecord>,
    /// The pause record.
    pub(crate) pause: Option<PauseRecord>,
    /// The records as of the last snapshot.
    pub(crate) snapshot: (Option<VoteRecord>, Option<PauseRecord>),
    /// Whether the vote record is corrupt.
    pub(crate) is_damaged: bool,
    /// When the last pending write completes. Writes for other resources do not wait for it.
    pub(super) busy_until: Time,
}

/// The state that survives a power loss.
#[derive(Debug, Default)]
pub(crate) struct Disk {
    /// The files of each resource.
    pub(crate) files: Vec<Files>,
    /// The record of hosts. Its writes are immediate, and never fail.
    pub(crate) hosts: HostRecords,
    /// All reads and writes fail.
    pub(crate) fails: bool,
    /// Reads work, but writes fail.
    pub(crate) is_full: bool,
    /// The maximum extra time for each access.
    pub(crate) slow: Duration,
    /// Pending writes in order, each with its process and its identifier.
    pub(super) writes: VecDeque<(Pid, (ResourceId, u64), DiskWrite)>,
}

/// The content of a write.
#[derive(Clone, Debug)]
pub(crate) enum DiskWrite {
    Vote(VoteRecord),
    Pause(PauseRecord),
}

impl Files {
    /// Stores a record whose write has completed.
    pub(super) fn store(&mut self, what: DiskWrite) {
        match what {
            DiskWrite::Vote(record) => (self.record, self.is_damaged) = (Some(record), false),
            DiskWrite::Pause(record) => self.pause = Some(record),
        }
    }
}

/// How late a timer may fire on an idle host.
pub(crate) const LATENESS: Duration = Duration::from_millis(1);

impl Host {
    pub(crate) fn new(
        name: String,
        config: Config,
        resources: usize,
        clock: Clock,
        script_profile: ScriptProfile,
    ) -> Self {
        Self {
            name,
            sites: vec![SiteState::default(); resources],
            disk: Disk { files: vec![Files::default(); resources], ..Disk::default() },
            config,
            clock,
            up: false,
            paused: false,
            clock_stopped_at: None,
            deferred: Vec::new(),
            daemon: None,
            crash: None,
            restart_after: None,
            roles: SavedRoles::default(),
            recovered: None,
            script_profile,
            targets: Targets::default(),
            no_processes_left: false,
            misses_proxies: false,
            start_delay: Duration::ZERO,
            lateness: LATENESS,
            config_version: 0,
            was_unlisted: false,
            has_short_times: false,
        }
    }
}

impl Host {
    /// The first resource of the configuration. It is not [`ResourceId::FIRST`] after a rename.
    pub(crate) fn first_resource(&self) -> ResourceId {
        ResourceId::of(&self.config.resources[0].name)
    }

    pub(crate) fn resource_names(&self) -> Vec<String> {
        self.config.resources.iter().map(|resource| resource.name.clone()).collect()
    }

    /// Counts down to a scheduled crash. Returns whether the daemon crashes before its next action.
    pub(crate) fn crashes(&mut self) -> bool {
        let Some((left, downtime)) = self.crash else { return false };
        self.crash = left.checked_sub(1).map(|left| (left, downtime));
        self.restart_after = self.restart_after.or((left == 0).then_some(downtime));
        left == 0
    }

    /// Adds or removes a node in the configuration.
    ///
    /// `version` numbers the changes. A change older than the current one is ignored.
    pub(crate) fn change_voters(&mut self, version: u32, new: &Config) {
        if version < self.config_version {
            return;
        }
        self.config_version = version;
        for (resource, new) in self.config.resources.iter_mut().zip(&new.resources) {
            resource.nodes.clone_from(&new.nodes);
            resource.remotes.clone_from(&new.remotes);
            resource.friends.clone_from(&new.friends);
            resource.peer_names.clone_from(&new.peer_names);
            resource.replication.clone_from(&new.replication);
            resource.shared.clone_from(&new.shared);
        }
    }

    /// Removes or restores all start slots. Without a slot every resource stays queued, as it does while other
    /// resources are starting.
    pub(crate) const fn fill_start_slots(&mut self, is_crowded: bool) {
        self.config.max_hooks = if is_crowded { 0 } else { DEFAULT_MAX_HOOKS };
    }

    /// Shortens the configured times, or restores them if they are already shortened.
    pub(crate) fn change_times(&mut self) {
        let shorter = self.has_short_times;
        self.has_short_times = !shorter;
        for resource in &mut self.config.resources {
            let times = [&mut resource.heartbeat_interval, &mut resource.lease, &mut resource.stop_timeout];
            for time in times.into_iter().chain(&mut resource.kill_timeout) {
                *time = if shorter { *time * 4 / 3 } else { *time * 3 / 4 };
            }
        }
    }

    /// Changes the configured `exec` and heartbeat interval, or restores them if they are already changed. A
    /// database stays as it is.
    pub(crate) fn change_config(&mut self) {
        for resource in self.config.resources.iter_mut().filter(|resource| resource.replication.is_none()) {
            let exec = resource.exec.to_string();
            let first = exec.strip_suffix(".new");
            let changed = first.is_some();
            resource.exec = first.map_or_else(|| format!("{exec}.new"), str::to_string).as_str().into();
            resource.heartbeat_interval =
                if changed { resource.heartbeat_interval * 4 / 3 } else { resource.heartbeat_interval * 3 / 4 };
        }
    }
}

/// A monotonic clock with drift.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    /// The clock's reading at the start of the simulation.
    pub(crate) origin: Duration,
    /// How much faster than true time the clock runs, in parts per million. A negative value means slower.
    pub(crate) drift_ppm: i64,
    /// How much faster than this clock the system's slewed timers run, in parts per million.
    pub(crate) slew_ppm: i64,
    /// The total time for which the clock was stopped with its host, measured at its own rate.
    pub(crate) stopped_for: Duration,
}

/// The maximum rate at which chronyd slews a clock, in parts per million.
pub(crate) const MAX_SLEW_PPM: i64 = 83_333;
const MILLION: i128 = 1_000_000;

impl Clock {
    pub(crate) const fn new(origin: Duration, drift_ppm: i64) -> Self {
        Self { origin, drift_ppm, slew_ppm: 0, stopped_for: Duration::ZERO }
    }

    /// Records that the clock was stopped from `since` until `now`.
    pub(crate) fn add_stopped_time(&mut self, since: Time, now: Time) {
        self.stopped_for += self.read(now).since(self.read(since));
    }

    /// The true time at which a timer fires that is set now for the clock reading `reading`.
    pub(crate) fn fires_at(self, now: Time, reading: Instant) -> Option<Time> {
        if self.slew_ppm == 0 || reading == FOREVER {
            return self.when(reading);
        }
        let mut at = now;
        loop {
            let left = reading.since(self.read(at));
            if left.is_zero() {
                return Some(at);
            }
            let ns = i128::try_from(slew_safe_wait(left).as_nanos()).unwrap() * MILLION;
            at += Duration::from_nanos(u64::try_from(ns / (MILLION + i128::from(self.slew_ppm)) + 1).ok()?);
        }
    }

    /// The clock's reading at the true time `now`.
    pub(crate) fn read(self, now: Time) -> Instant {
        // Computed in two parts that fit into 64 bits, because 128-bit division is much slower.
        let (elapsed, million) = (i64::try_from(now.as_nanos()).unwrap(), MILLION as i64);
        let reading = elapsed + elapsed / million * self.drift_ppm + elapsed % million * self.drift_ppm / million;
        Instant::from_nanos(u64::try_from(self.origin.as_nanos()).unwrap() + u64::try_from(reading).unwrap())
            - self.stopped_for
    }

    /// The true time at which the clock reads at least `reading`; `None` if that is out of range.
    pub(crate) fn when(self, reading: Instant) -> Option<Time> {
        let origin = u64::try_from(self.origin.as_nanos()).unwrap();
        let elapsed = i128::from((reading + self.stopped_for).as_nanos().saturating_sub(origin));
        let rate = MILLION + i128::from(self.drift_ppm);
        let when = (elapsed * MILLION + rate - 1) / rate + 1;
        Some(Duration::from_nanos(u64::try_from(when).ok()?))
    }
}

#[test]
fn clock_reaches_deadline_at_the_computed_time() {
    for drift_ppm in [-10_000, -7, 0, 3, 10_000] {
        let clock = Clock::new(Duration::from_secs(77), drift_ppm);
        for ns in [1, 1_000_003, 3_600_000_000_007] {
            let reading = Instant::from_nanos(77_000_000_000 + ns);
            let when = clock.when(reading).unwrap();
            assert!(clock.read(when) >= reading);
            assert!(clock.read(when.saturating_sub(Duration::from_nanos(3))) < reading);
        }
    }
}

#[test]
fn timer_fires_on_time_despite_slewing() {
    for slew_ppm in [-MAX_SLEW_PPM, 1, MAX_SLEW_PPM] {
        let clock = Clock { slew_ppm, ..Clock::new(Duration::from_secs(77), 0) };
        for ms in [1, 20, 1_000, 3_600_000] {
            let due = Duration::from_millis(ms);
            let fires = clock.fires_at(Duration::ZERO, clock.read(due)).unwrap();
            assert!(fires >= due && fires - due < Duration::from_millis(2), "{slew_ppm} {ms}: {fires:?}");
        }
    }
}
