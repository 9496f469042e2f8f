//! A host: its clock, its script's mood, and whether the resource runs on it. Decides nothing about roles.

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

/// The resource that every cluster has: the one that dies, is paused and is moved.
pub(crate) const RESOURCE: &str = ResourceId::STEM;

#[derive(Debug)]
pub(crate) struct Host {
    pub(crate) name: String,
    pub(crate) config: Config,
    pub(crate) clock: Clock,
    /// It has power.
    pub(crate) up: bool,
    /// Power, but nothing moves: a virtual machine that its host has paused.
    pub(crate) paused: bool,
    /// Since when its clock stands still as well.
    pub(crate) stunned: Option<Time>,
    /// What comes while it is paused.
    pub(crate) deferred: Vec<What>,
    /// The process that accepts connections.
    pub(crate) daemon: Option<Pid>,
    /// By resource.
    pub(crate) shares: Vec<Share>,
    /// Its daemon, or the next one, dies after so many more actions, and is away for so long.
    pub(crate) crash: Option<(usize, Duration)>,
    /// Its daemon is about to end, and the next one starts so much later.
    pub(crate) back_after: Option<Duration>,
    /// What a daemon has noted that has made way for the next one.
    pub(crate) roles: Roles,
    /// What a daemon has found that hangs in its start.
    pub(crate) found: Option<Found>,
    pub(crate) mood: Mood,
    pub(crate) no_processes_left: bool,
    /// How late its timers may fire.
    pub(crate) lateness: Duration,
    pub(crate) disk: Disk,
    /// Of the list of nodes in its configuration.
    pub(crate) edition: u32,
    pub(crate) is_shorter: bool,
}

/// What a host has of one resource while it has power.
#[derive(Clone, Debug, Default)]
pub(crate) struct Share {
    /// The worker that may act here; others wait for its end.
    pub(crate) lock: Option<Pid>,
    /// The last one that had it was killed, and had no daemon to remove its lock.
    pub(crate) is_lock_left: bool,
    /// What a worker has noted as running.
    pub(crate) noted: Option<Started>,
    /// The daemon has found a note whose worker was still there: its first worker reads that.
    pub(crate) is_note_read: bool,
    /// The resource runs.
    pub(crate) runs: bool,
}

/// What a disk has of one resource.
#[derive(Clone, Debug, Default)]
pub(crate) struct Files {
    /// That of the vote.
    pub(crate) record: Option<Record>,
    /// And that of the pause.
    pub(crate) pause: Option<PauseRecord>,
    /// What was there when somebody made a copy.
    pub(crate) copy: (Option<Record>, Option<PauseRecord>),
    /// What is there makes no sense.
    pub(crate) is_damaged: bool,
    /// When the last record that is on its way will be there. Those of other resources do not wait for it.
    pub(super) busy_until: Time,
}

/// What outlives a loss of power.
#[derive(Debug, Default)]
pub(crate) struct Disk {
    /// By resource.
    pub(crate) files: Vec<Files>,
    /// It neither takes nor gives anything.
    pub(crate) fails: bool,
    /// It gives what it has, and takes nothing.
    pub(crate) is_full: bool,
    /// What is added to the time that each access takes.
    pub(crate) slow: Duration,
    /// Records on their way to it, in their order: by which process, and named how.
    pub(super) writes: VecDeque<(Pid, (ResourceId, u64), OnDisk)>,
}

/// What is written.
#[derive(Clone, Debug)]
pub(crate) enum OnDisk {
    Vote(Record),
    Pause(PauseRecord),
}

impl Files {
    /// It is there.
    pub(super) fn take(&mut self, what: OnDisk) {
        match what {
            OnDisk::Vote(record) => (self.record, self.is_damaged) = (Some(record), false),
            OnDisk::Pause(record) => self.pause = Some(record),
        }
    }
}

/// How late a timer fires on a machine that has nothing else to do.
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
    /// Whether its daemon dies before the next action.
    pub(crate) fn crashes(&mut self) -> bool {
        let Some((left, away)) = self.crash else { return false };
        self.crash = left.checked_sub(1).map(|left| (left, away));
        self.back_after = self.back_after.or((left == 0).then_some(away));
        left == 0
    }

    /// The administrator adds or removes a node.
    ///
    /// `edition`: the number of the change; a later one is not undone.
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

    /// With no turn to be had every resource waits for its own, as it does while others are being started.
    pub(crate) const fn crowd(&mut self, is_crowded: bool) {
        self.config.max_hooks = if is_crowded { 0 } else { DEFAULT_MAX_HOOKS };
    }

    /// The administrator edits the lengths of time alone: shorter, or the first ones again.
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

    /// The administrator edits the configuration: another exec and other times, or the first ones again.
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

/// A clock that nobody sets, as far from the truth as clocks of that kind may be.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    /// What it shows at the start of the simulation.
    pub(crate) origin: Duration,
    /// How much faster than true time it runs, in millionths; less than 0: slower.
    pub(crate) drift_ppm: i64,
    /// How much faster than it the timers of the system run, whose clock is slewed.
    pub(crate) slew_ppm: i64,
    /// How long it stood still, with all of its host, by its own pace.
    pub(crate) stood: Duration,
}

/// The most that chronyd slews a clock by, in millionths.
pub(crate) const MOST_SLEWED_PPM: i64 = 83_333;
const MILLION: i128 = 1_000_000;

impl Clock {
    pub(crate) const fn new(origin: Duration, drift_ppm: i64) -> Self {
        Self { origin, drift_ppm, slew_ppm: 0, stood: Duration::ZERO }
    }

    /// It has stood still since then.
    pub(crate) fn stand_still(&mut self, since: Time, now: Time) {
        self.stood += self.read(now).since(self.read(since));
    }

    /// When the program's alarm rings that is set now for the moment at which this clock shows `shown`.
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

    /// What it shows at a moment.
    pub(crate) fn read(self, now: Time) -> Instant {
        // In two parts, which fit into 64 bits: to divide 128 takes many times as long.
        let (elapsed, million) = (i64::try_from(now.as_nanos()).unwrap(), MILLION as i64);
        let shown = elapsed + elapsed / million * self.drift_ppm + elapsed % million * self.drift_ppm / million;
        Instant::from_nanos(u64::try_from(self.origin.as_nanos()).unwrap() + u64::try_from(shown).unwrap()) - self.stood
    }

    /// When it will show at least `shown`; `None` when that is out of this world.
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
