//! Keeps this node's DRBD copy at the daemon's goal: observes it, and carries out the decisions of `decide`.

mod idle;

use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use hastmon_part::job::Job;
use hastmon_part::store::replica::ReplicaSetup;
use hastmon_part::unchanged::Unchanged;
use hastmon_replica::{Act, CopyId, CopyState, DiskFault, Evidence, Goal, Ground, Initialization, Replica, Report};
use hastmon_sys::files::{self, Replace};
use hastmon_sys::program::now;

use self::idle::Idle;
use super::addresses::Lookup;
use super::decide::{Decision, Facts, Options, Step, decide};
use super::definition::{self, Definition, DrbdLine, Meta};
use super::device::Content;
use super::kernel::{self, Disk, Entry, Generations, Live, State, tool};
use super::notes::{Note, Notes};
use super::record::Record;

/// DRBD's configuration is read again after this time, which takes several programs.
const AUDIT_INTERVAL: Duration = Duration::from_secs(5);
/// The same while the copy is healthy, and neither its state nor DRBD's files change.
const QUIET_INTERVAL: Duration = Duration::from_secs(60);
/// A disk that has worked for this long is tried again at once after its next failure.
const RECOVERY_TIME: Duration = Duration::from_secs(600);
/// The same for a device that is not initialized. `replica init` waits for that long, to show its present content.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// DRBD changes its generations shortly after its state. For this long, they are read again at the second interval.
const SETTLE_TIME: Duration = Duration::from_secs(2);
const SETTLE_INTERVAL: Duration = Duration::from_millis(500);
/// The least time before a step is repeated.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A value that is costly to read, and when it was read.
struct Cached<T>(Option<(Duration, T)>);

impl<T: Clone> Cached<T> {
    fn get(&mut self, max_age: Duration, read: impl FnOnce() -> T) -> T {
        self.0.take_if(|(at, _)| now() >= *at + max_age);
        let with_time = |value| (now(), value);
        self.0.get_or_insert_with(|| with_time(read())).1.clone()
    }
}

/// An order of `replica init`, which runs in a thread because it can take minutes.
struct InitJob {
    order: Initialization,
    thread: Option<Job<()>>,
    error: Option<String>,
}

/// The DRBD copy on this node.
pub struct DrbdReplica {
    line: DrbdLine,
    options: Options,
    setup: ReplicaSetup,
    notes: Notes,
    evidence: Evidence,
    /// The last definition that was safe. A primary goes on with it after a mistake in the file.
    definition: Option<Definition>,
    /// The room on the device, or the fault of the configuration.
    audit: Cached<Result<u64, String>>,
    content: Cached<Result<Content, String>>,
    live: Cached<Result<Live, String>>,
    generations: Cached<Result<Generations, String>>,
    noted: Cached<()>,
    lookup: Lookup,
    state: Unchanged<Option<State>>,
    progress: Unchanged<Option<u64>>,
    counter: Unchanged<Option<u64>>,
    files: Unchanged<Option<SystemTime>>,
    /// The attachment in progress. After a crash, it replays the activity log, which takes a slow disk minutes.
    attaching: Option<Job<()>>,
    verified_in: Option<u64>,
    /// How often the disk has failed recently, and when it last did.
    disk_failures: (u32, Duration),
    /// The last step, when it was taken, and its error.
    last: Option<(Step, Duration, Option<String>)>,
    job: Option<InitJob>,
    /// The present [`Goal::Stop`] has been reached.
    has_stopped: bool,
    /// The last report that rests on a complete observation.
    report: Report,
    idle: Option<Idle>,
}

impl DrbdReplica {
    /// Touches nothing until the first step.
    #[must_use]
    pub fn new(line: DrbdLine, options: Options, setup: ReplicaSetup) -> Self {
        Self {
            notes: Notes(line.name()),
            line,
            options,
            setup,
            evidence: Evidence::default(),
            definition: None,
            audit: Cached(None),
            content: Cached(None),
            live: Cached(None),
            generations: Cached(None),
            noted: Cached(None),
            lookup: Lookup::default(),
            state: Unchanged::default(),
            progress: Unchanged::default(),
            counter: Unchanged::default(),
            files: Unchanged::default(),
            attaching: None,
            verified_in: None,
            disk_failures: (0, Duration::ZERO),
            last: None,
            job: None,
            has_stopped: false,
            report: Report::default(),
            idle: None,
        }
    }

    fn record_path(&self) -> PathBuf {
        self.setup.state_dir.join("drbd")
    }

    /// A damaged record counts as none, which gives the copy a new ID.
    fn read_record(&self) -> Result<Option<Record>, String> {
        match files::read(&self.record_path()) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(format!("cannot read {}: {error}", self.record_path().display())),
            Ok(bytes) => Ok(serde_json::from_slice(&bytes).ok()),
        }
    }

    fn write_record(&self, record: &Record) -> Result<(), String> {
        let (path, text) = (self.record_path(), serde_json::to_string(record).map_err(|error| error.to_string())?);
        files::replace_file(&path, text, Replace::DURABLE)
            .map_err(|error| format!("cannot write {}: {error}", path.display()))
    }

    /// Returns the definition, and the room on its device or the fault of the configuration.
    fn audit(&mut self, max_age: Duration) -> Result<(Definition, Result<u64, String>), String> {
        let (line, setup, definition, lookup) = (&self.line, &self.setup, &mut self.definition, &mut self.lookup);
        let audit = self.audit.get(max_age, || {
            kernel::load_module()?;
            definition.insert(line.install(setup, || lookup.ends(setup, self.options.network))?).room()
        });
        match (self.definition.clone(), audit) {
            (Some(definition), audit) => Ok((definition, audit)),
            // A helper that starts beside a running copy and a broken file must still thaw and record.
            (None, audit) => {
                let minor = kernel::live(&self.notes.0).ok().flatten().and_then(|live| live.minor);
                let bare = |minor| Definition { minor, disk: String::new(), meta: Meta::Internal };
                self.definition = minor.map(bare);
                self.definition
                    .clone()
                    .map(|found| (found, audit.clone()))
                    .ok_or_else(|| audit.err().unwrap_or_default())
            }
        }
    }

    fn entry(&self, minor: u32) -> Result<Option<Entry>, String> {
        let entry = kernel::entry(minor)?;
        if !entry.is_some_and(|entry| entry.state.is_primary && self.notes.has(Note::Promoting)) {
            return Ok(entry);
        }
        // While the note exists, a lost connection does not freeze I/O. So only a later state may open the device.
        self.notes.set(Note::Promoting, None)?;
        kernel::entry(minor)
    }

    /// Fails if the minor belongs to another resource or disk than the definition says.
    fn check_live(name: &str, definition: &Definition) -> Result<Live, String> {
        let real = |path: &String| fs::canonicalize(path).ok();
        let is_other_disk =
            |disk: &String| real(&definition.disk).is_some_and(|own| real(disk).is_some_and(|disk| disk != own));
        match kernel::live(name)? {
            Some(live) if live.minor == Some(definition.minor) && !live.disk.as_ref().is_some_and(is_other_disk) => {
                Ok(live)
            }
            _ => {
                Err(format!("/dev/drbd{} is in use for another disk or resource: see drbdsetup show", definition.minor))
            }
        }
    }

    /// How old the results of DRBD's tools may be.
    fn audit_age(&mut self, goal: &Goal) -> Duration {
        let is_quiet = self.files.age(definition::last_change()) >= AUDIT_INTERVAL * 2
            && self.audit.0.as_ref().is_some_and(|(_, audit)| audit.is_ok())
            && matches!(self.report.state, CopyState::Writable | CopyState::Streaming | CopyState::Standby);
        // Clients may be waiting for a promotion or a thaw.
        let is_urgent =
            matches!(goal, Goal::Lead { .. }) && self.report.leader.as_ref().is_none_or(|led| led.followers.is_empty());
        match (is_quiet, is_urgent) {
            (true, true) => QUIET_INTERVAL * 2,
            (true, false) => QUIET_INTERVAL,
            (false, true) => AUDIT_INTERVAL * 3,
            (false, false) => AUDIT_INTERVAL,
        }
    }

    fn on_state_changed(&mut self, state: Option<State>) {
        (self.generations.0, self.content.0) = (None, None);
        if state.is_some_and(State::may_have_new_settings) {
            self.live.0 = None;
        }
        if state.is_some_and(|state| state.disk == Disk::Diskless) && self.report.disk != Some(DiskFault::Unwritable) {
            let (count, last) = self.disk_failures;
            self.disk_failures = (if last.is_zero() || now() >= last + RECOVERY_TIME { 0 } else { count + 1 }, now());
        }
    }

    /// Records the progress of the backing device, and returns for how long it has had requests and completed none.
    fn stalled(&mut self, entry: Option<Entry>) -> Duration {
        let completed = entry.filter(|entry| entry.has_local_io).map(|entry| entry.completed);
        let age = self.progress.age(completed);
        if completed.is_some() { age } else { Duration::ZERO }
    }

    fn decide(&mut self, goal: &Goal) -> Result<(Definition, Decision), String> {
        let audit_age = self.audit_age(goal);
        let (definition, audit) = self.audit(audit_age)?;
        let entry = self.entry(definition.minor)?;
        let state = entry.map(|entry| entry.state);
        if self.state.has_changed(&state) {
            self.on_state_changed(state);
        }
        let unchanged = self.state.age(state);
        let stalled = self.stalled(entry);
        let note = self.setup.state_dir.join("drbd-data");
        if audit.is_ok() && stalled < SETTLE_INTERVAL && state.is_some_and(|state| state.disk == Disk::UpToDate) {
            // A failure leaves the previous note, which can only keep a device from being attached.
            self.noted.get(audit_age, || _ = definition.note_data(&note));
        }
        let has_disk = state.is_some_and(|state| !matches!(state.disk, Disk::Diskless | Disk::Unknown));
        let max_age = if unchanged < SETTLE_TIME { SETTLE_INTERVAL } else { audit_age };
        let generations = has_disk.then(|| self.generations.get(max_age, || kernel::generations(definition.minor)));
        let name = &self.notes.0;
        let live = entry.map(|_| self.live.get(audit_age, || Self::check_live(name, &definition)));
        let (live, record) =
            (live.transpose().inspect_err(|_| self.live.0 = None)?.unwrap_or_default(), self.read_record()?);
        let is_wanted = entry.is_none() && matches!(goal, Goal::Standby | Goal::Follow { .. });
        if self.evidence.initialization.is_some() && self.job.is_none() {
            self.content.0 = None;
        }
        let content = is_wanted
            .then(|| self.content.get(PROBE_INTERVAL, || audit.clone().and_then(|_| definition.content(Some(&note)))));
        let facts = Facts {
            resource: &self.setup.resource,
            node: &self.setup.node,
            options: self.options,
            entry,
            content: content.transpose()?,
            generations: generations.transpose().inspect_err(|_| self.generations.0 = None)?,
            record,
            stage: self.notes.stage().map(|(stage, _)| stage),
            is_released: self.notes.has(Note::Released),
            is_protected: live.is_protected,
            can_verify: live.can_verify,
            verified_in: self.verified_in,
            counter_age: self.counter.age(record.map(|record| record.counter)),
            disk_failures: self.disk_failures.0,
            room: if is_wanted { definition.room() } else { audit.clone() }.unwrap_or(0),
            fault: audit.err(),
            size: kernel::size(definition.minor),
            unchanged,
            stalled,
            fresh: CopyId(hastmon_sys::random::number()?),
        };
        let decision = decide(goal, &facts, &self.evidence);
        self.store(&facts, &decision, definition.minor)?;
        self.idle = Idle::after(&facts, &decision);
        Ok((definition, decision))
    }

    fn store(&self, facts: &Facts<'_>, decision: &Decision, minor: u32) -> Result<(), String> {
        if let Some(record) = decision.record.filter(|record| facts.record != Some(*record)) {
            // A counter that stands still harms no client, so a full state directory must not fail the copy.
            let is_only_counter = facts.record.is_some_and(|old| Record { counter: record.counter, ..old } == record);
            self.write_record(&record).or_else(|why| if is_only_counter { Ok(()) } else { Err(why) })?;
        }
        let state = facts.entry.map(|entry| entry.state).unwrap_or_default();
        if facts.is_released
            && (decision.stage != facts.stage && state.is_primary || !state.is_primary && state.is_connected())
        {
            self.notes.set(Note::Released, None)?;
        }
        if decision.stage != facts.stage {
            self.notes.set_stage(decision.stage, minor)?;
        }
        Ok(())
    }

    fn act(&mut self, step: &Step, definition: &Definition) -> Result<(), String> {
        let name = self.notes.0.clone();
        let drbdadm =
            |commands: &[&str]| commands.iter().try_for_each(|command| tool("drbdadm", &[command, &name]).map(drop));
        let down = || kernel::live(&name)?.map_or(Ok(()), |_| tool("drbdsetup", &["down", &name]).map(drop));
        match step {
            Step::Attach => {
                down().and_then(|()| drbdadm(&["new-resource", "new-minor"]))?;
                let minor = definition.minor;
                self.attaching = Some(Job::try_start(move || {
                    kernel::tool_within("drbdadm", &["attach", &name], None)?;
                    // A copy also works at DRBD's own rates.
                    let _ = definition::set_missing_rates(&name, minor);
                    Ok(())
                })?);
                self.verified_in = None;
                Ok(())
            }
            Step::EnableVerify => kernel::enable_verify(&name),
            Step::Verify(generation) => {
                kernel::set("verify", definition.minor, &["--start=0"]).map(|()| self.verified_in = Some(*generation))
            }
            Step::Adjust => kernel::protect(&name, definition.minor),
            Step::Connect => drbdadm(&["connect"]),
            Step::Disconnect => kernel::disconnect(&name),
            Step::Down => down(),
            Step::Thaw => kernel::set("resume-io", definition.minor, &[]),
            Step::Detach => kernel::set("detach", definition.minor, &["--force"]),
            Step::Rewind(_) => {
                kernel::disconnect(&name)?;
                tool("drbdadm", &["connect", "--discard-my-data", &name]).map(drop)
            }
            Step::Discard(approval) => down().and_then(|()| definition.discard(*approval)),
            Step::Initialize(approval, order) => {
                down()?;
                let (approval, job_order, definition) = (*approval, order.clone(), definition.clone());
                let work = move || definition.initialize(approval, &job_order, &definition.content(None)?);
                let thread = Job::try_start(work)?;
                self.job = Some(InitJob { order: order.clone(), thread: Some(thread), error: None });
                Ok(())
            }
        }
    }

    /// Takes a step, unless the same one was taken just now. Returns the error of its latest attempt.
    fn take(&mut self, step: Step, definition: &Definition) -> Option<String> {
        // A thaw is due again whenever I/O freezes, and clients are waiting for it.
        let is_recent = |(last, at, error): &(Step, Duration, Option<String>)| {
            *last == step && now() < *at + RETRY_INTERVAL && (step != Step::Thaw || error.is_some())
        };
        if !self.last.as_ref().is_some_and(is_recent) {
            let error = self.act(&step, definition).err();
            if !matches!(step, Step::Thaw | Step::Connect | Step::Disconnect) {
                (self.content.0, self.live.0) = (None, None);
            }
            self.last = Some((step, now(), error));
        }
        self.last.as_ref()?.2.clone()
    }

    /// The report after an error. A primary that works is left running, but its in-sync set stays as it is.
    fn without_observation(&self, why: String) -> Report {
        let entry = self.definition.as_ref().and_then(|definition| kernel::entry(definition.minor).ok()?);
        let works = entry.is_some_and(|entry| entry.state.is_primary && entry.state.disk == Disk::UpToDate);
        if works && self.report.state == CopyState::Writable {
            return Report { leader: None, detail: Some(why.into()), ..self.report.clone() };
        }
        Report { state: CopyState::Failed, detail: Some(why.into()), ..Report::default() }
    }

    /// The report while the disk is being attached, and once if that has failed.
    fn attach_report(&mut self) -> Option<Report> {
        let Some(result) = Job::finish(&mut self.attaching, Duration::ZERO) else {
            let detail = Some("attaching the disk".to_owned());
            return self.attaching.is_some().then(|| Report {
                state: CopyState::Preparing,
                detail: detail.map(Into::into),
                ..Report::default()
            });
        };
        let why = result.err()?;
        self.last = Some((Step::Attach, now(), Some(why.clone())));
        Some(Report { state: CopyState::Failed, detail: Some(why.into()), ..Report::default() })
    }

    /// Leaves nothing of a removed part that could be in the way of another DRBD resource.
    fn clean_up(&self, report: Report) -> Report {
        match self.evidence.is_removed.then(|| self.line.remove_file()) {
            Some(Err(why)) => Report { detail: Some(why.into()), ..report },
            _ => report,
        }
    }

    /// The report on `replica init` while it runs, and for as long as the daemon waits for its result.
    fn job_report(&mut self) -> Option<Report> {
        let job = self.job.as_mut()?;
        if let Some(result) = Job::finish(&mut job.thread, Duration::ZERO) {
            job.error = result.err();
            self.content.0 = None;
        }
        let (state, detail) = match (&job.thread, &job.error) {
            (Some(_), _) => (CopyState::Preparing, Some("initializing the device".to_owned())),
            _ if self.evidence.initialization.as_ref() != Some(&job.order) => {
                self.job = None;
                return None;
            }
            (None, Some(why)) => (CopyState::Failed, Some(why.clone())),
            (None, None) => (CopyState::Down, None),
        };
        Some(Report {
            state,
            detail: detail.map(Into::into),
            approved: Some((Act::Initialize, Ground::Ordered)),
            ..Report::default()
        })
    }
}

impl Replica for DrbdReplica {
    fn step(&mut self, goal: &Goal) -> Report {
        self.idle = None;
        if let Some(report) = self.job_report().or_else(|| self.attach_report()) {
            return report;
        }
        // In the role init, an operator may bring the device up by hand.
        self.has_stopped &= *goal == Goal::Stop;
        let goal = if self.has_stopped { &Goal::Observe } else { goal };
        let (definition, Decision { step, mut report, .. }) = match self.decide(goal) {
            Ok(decided) => decided,
            Err(_) if *goal == Goal::Stop && kernel::live(&self.notes.0).ok().flatten().is_none() => {
                return self.clean_up(Report::default());
            }
            Err(why) => return self.without_observation(why),
        };
        if let Some(why) = step.and_then(|step| self.take(step, &definition)) {
            report.state = if report.state.is_promotable() { report.state } else { CopyState::Failed };
            report.detail = Some(why.into());
        }
        self.has_stopped |= *goal == Goal::Stop && report.state == CopyState::Down;
        self.report.clone_from(&report);
        if self.has_stopped { self.clean_up(report) } else { report }
    }

    fn is_idle(&mut self) -> bool {
        let (Some(idle), Some(definition)) = (self.idle, &self.definition) else { return false };
        let Ok(Some(entry)) = kernel::entry(definition.minor) else { return false };
        idle.continues(entry, self.stalled(Some(entry)))
    }

    fn set_evidence(&mut self, evidence: &Evidence) {
        self.evidence.clone_from(evidence);
    }
}
