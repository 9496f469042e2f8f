//! A simulated host: its clock, its disk, the behaviour of its scripts, and which resources run on it. Makes no
//! decisions about roles.

use std::collections::VecDeque;
use std::time::Duration;

use hastmon_core::config::{Config, DEFAULT_MAX_HOOKS};
use hastmon_core::lease::FOR_EVER;
use hastmon_core::lease::record::Record;
use hastmon_core::pause::PauseRecord;
use hastmon_core::roles::Roles;
use hastmon_core::started::Started;
use hastmon_core::succession::Found;
use hastmon_core::time::{Instant, look_after};

use crate::agenda::Time;
use crate::kernel::What;
use crate::kernel::ids::{Pid, ResourceId};
use crate::kernel::scripts::Mood;

/// The resource that every cluster has. Faults that kill, pause or move a resource apply to this one.
pub(crate) const RESOURCE: &str = ResourceId::STEM;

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
    pub(crate) stunned: Option<Time>,
    /// Events that became due while the host was paused.
    pub(crate) deferred: Vec<What>,
    /// The process that accepts connections.
    pub(crate) daemon: Option<Pid>,
    /// The state of each resource on this host.
    pub(crate) shares: Vec<Share>,
    /// A scheduled crash of this daemon or the next: the number of actions until the crash, and the downtime after it.
    pub(crate) crash: Option<(usize, Duration)>,
    /// Set when the daemon is about to exit: the delay until the next one starts.
    pub(crate) back_after: Option<Duration>,
    /// The roles that a daemon saved for its successor on `hastmonctl leave`.
    pub(crate) roles: Roles,
    /// The state read by a daemon that hangs during startup.
    pub(crate) found: Option<Found>,
    pub(crate) mood: Mood,
    pub(crate) no_processes_left: bool,
    /// How late the host's timers may fire.
    pub(crate) lateness: Duration,
    pub(crate) disk: Disk,
    /// The version of the node list in the host's configuration.
    pub(crate) edition: u32,
    pub(crate) is_shorter: bool,
}

/// The state of one resource on a host. It is lost when the host loses power.
#[derive(Clone, Debug, Default)]
pub(crate) struct Share {
    /// The worker that holds the resource's lock. Other workers wait for it to exit.
    pub(crate) lock: Option<Pid>,
    /// The last lock holder was killed while no daemon was running to remove its lock.
    pub(crate) is_lock_left: bool,
    /// What a worker has recorded as running in its state file.
    pub(crate) noted: Option<Started>,
    /// The daemon found a state file whose worker was still alive. The daemon's first worker must read that file.
    pub(crate) is_note_read: bool,
    /// Whether the resource runs.
    pub(crate) runs: bool,
}

/// The files of one resource on a disk.
#[derive(Clone, Debug, Default)]
pub(crate) struct Files {
    /// The vote record.
    pub(crate) record: Option<Record>,
    /// The pause record.
    pub(crate) pause: Option<PauseRecord>,
    /// The records as of the last snapshot.
    pub(crate) copy: (Option<Record>, Option<PauseRecord>),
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
    /// All reads and writes fail.
    pub(crate) fails: bool,
    /// Reads work, but writes fail.
    pub(crate) is_full: bool,
    /// The maximum extra time for each access.
    pub(crate) slow: Duration,
    /// Pending writes in order, each with its process and its identifier.
    pub(super) writes: VecDeque<(Pid, (ResourceId, u64), OnDisk)>,
}

/// The content of a write.
#[derive(Clone, Debug)]
pub(crate) enum OnDisk {
    Vote(Record),
    Pause(PauseRecord),
}

impl Files {
    /// Stores a record whose write has completed.
    pub(super) fn take(&mut self, what: OnDisk) {
        match what {
            OnDisk::Vote(record) => (self.record, self.is_damaged) = (Some(record), false),
            OnDisk::Pause(record) => self.pause = Some(record),
        }
    }
}

/// How late a timer may fire on an idle host.
pub(crate) const LATENESS: Duration = Duration::from_millis(1);

impl Host {
    pub(crate) fn new(name: String, config: Config, clock: Clock, mood: Mood) -> Self {
        Self {
            name,
            shares: vec![Share::default(); config.resources.len()],
            disk: Disk { files: vec![Files::default(); config.resources.len()], ..Disk::default() },
            config,
            clock,
            up: false,
            paused: false,
            stunned: None,
            deferred: Vec::new(),
            daemon: None,
            crash: None,
            back_after: None,
            roles: Roles::default(),
            found: None,
            mood,
            no_processes_left: false,
            lateness: LATENESS,
            edition: 0,
            is_shorter: false,
        }
    }
}

impl Host {
    /// Counts down to a scheduled crash. Returns whether the daemon crashes before its next action.
    pub(crate) fn crashes(&mut self) -> bool {
        let Some((left, away)) = self.crash else { return false };
        self.crash = left.checked_sub(1).map(|left| (left, away));
        self.back_after = self.back_after.or((left == 0).then_some(away));
        left == 0
    }

    /// Adds or removes a node in the configuration.
    ///
    /// `edition` numbers the changes. A change older than the current one is ignored.
    pub(crate) fn change_voters(&mut self, edition: u32, new: &Config) {
        if edition < self.edition {
            return;
        }
        self.edition = edition;
        for (resource, new) in self.config.resources.iter_mut().zip(&new.resources) {
            resource.nodes.clone_from(&new.nodes);
            resource.remotes.clone_from(&new.remotes);
            resource.friends.clone_from(&new.friends);
            resource.others.clone_from(&new.others);
            resource.shared.clone_from(&new.shared);
        }
    }

    /// Removes or restores all start slots. Without a slot every resource stays queued, as it does while other
    /// resources are starting.
    pub(crate) const fn crowd(&mut self, is_crowded: bool) {
        self.config.max_hooks = if is_crowded { 0 } else { DEFAULT_MAX_HOOKS };
    }

    /// Shortens the configured times, or restores them if they are already shortened.
    pub(crate) fn change_times(&mut self) {
        let shorter = self.is_shorter;
        self.is_shorter = !shorter;
        for resource in &mut self.config.resources {
            let times = [&mut resource.heartbeat_interval, &mut resource.lease, &mut resource.stop_timeout];
            for time in times.into_iter().chain(&mut resource.kill_timeout) {
                *time = if shorter { *time * 4 / 3 } else { *time * 3 / 4 };
            }
        }
    }

    /// Changes the configured `exec` and heartbeat interval, or restores them if they are already changed.
    pub(crate) fn change_config(&mut self) {
        for resource in &mut self.config.resources {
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
    pub(crate) stood: Duration,
}

/// The maximum rate at which chronyd slews a clock, in parts per million.
pub(crate) const MOST_SLEWED_PPM: i64 = 83_333;
const MILLION: i128 = 1_000_000;

impl Clock {
    pub(crate) const fn new(origin: Duration, drift_ppm: i64) -> Self {
        Self { origin, drift_ppm, slew_ppm: 0, stood: Duration::ZERO }
    }

    /// Records that the clock was stopped from `since` until `now`.
    pub(crate) fn stand_still(&mut self, since: Time, now: Time) {
        self.stood += self.read(now).since(self.read(since));
    }

    /// The true time at which a timer fires that is set now for the clock reading `shown`.
    pub(crate) fn rings(self, now: Time, shown: Instant) -> Option<Time> {
        if self.slew_ppm == 0 || shown == FOR_EVER {
            return self.when(shown);
        }
        let mut at = now;
        loop {
            let left = shown.since(self.read(at));
            if left.is_zero() {
                return Some(at);
            }
            let ns = i128::try_from(look_after(left).as_nanos()).unwrap() * MILLION;
            at += Duration::from_nanos(u64::try_from(ns / (MILLION + i128::from(self.slew_ppm)) + 1).ok()?);
        }
    }

    /// The clock's reading at the true time `now`.
    pub(crate) fn read(self, now: Time) -> Instant {
        // Computed in two parts that fit into 64 bits, because 128-bit division is much slower.
        let (elapsed, million) = (i64::try_from(now.as_nanos()).unwrap(), MILLION as i64);
        let shown = elapsed + elapsed / million * self.drift_ppm + elapsed % million * self.drift_ppm / million;
        Instant::from_nanos(u64::try_from(self.origin.as_nanos()).unwrap() + u64::try_from(shown).unwrap()) - self.stood
    }

    /// The true time at which the clock reads at least `shown`; `None` if that is out of range.
    pub(crate) fn when(self, shown: Instant) -> Option<Time> {
        let origin = u64::try_from(self.origin.as_nanos()).unwrap();
        let elapsed = i128::from((shown + self.stood).as_nanos().saturating_sub(origin));
        let rate = MILLION + i128::from(self.drift_ppm);
        let when = (elapsed * MILLION + rate - 1) / rate + 1;
        Some(Duration::from_nanos(u64::try_from(when).ok()?))
    }
}

#[test]
fn a_deadline_has_passed_on_the_clock_when_it_is_said_to() {
    for drift_ppm in [-10_000, -7, 0, 3, 10_000] {
        let clock = Clock::new(Duration::from_secs(77), drift_ppm);
        for ns in [1, 1_000_003, 3_600_000_000_007] {
            let shown = Instant::from_nanos(77_000_000_000 + ns);
            let when = clock.when(shown).unwrap();
            assert!(clock.read(when) >= shown);
            assert!(clock.read(when.saturating_sub(Duration::from_nanos(3))) < shown);
        }
    }
}

#[test]
fn an_alarm_rings_in_time_whatever_the_timers_of_the_system_are_slewed_by() {
    for slew_ppm in [-MOST_SLEWED_PPM, 1, MOST_SLEWED_PPM] {
        let clock = Clock { slew_ppm, ..Clock::new(Duration::from_secs(77), 0) };
        for ms in [1, 20, 1_000, 3_600_000] {
            let due = Duration::from_millis(ms);
            let rings = clock.rings(Duration::ZERO, clock.read(due)).unwrap();
            assert!(rings >= due && rings - due < Duration::from_millis(2), "{slew_ppm} {ms}: {rings:?}");
        }
    }
}
