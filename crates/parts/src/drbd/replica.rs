//! Keeps this node's DRBD copy at the daemon's goal: observes it, and carries out the decisions of `decide`.

use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use hastmon_replica::{Act, CopyId, CopyState, Evidence, Goal, Ground, Initialization, Replica, Report};

use super::addresses::Lookup;
use super::decide::{Decision, Facts, Step, decide};
use super::definition::{Definition, DrbdLine, Meta};
use super::device::Content;
use super::kernel::{self, Disk, Entry, Generations, State, tool};
use super::notes::{Note, Notes};
use super::record::Record;
use crate::files::{self, Replace};
use crate::program::now;
use crate::replica::ReplicaSetup;
use crate::unchanged::Unchanged;

/// DRBD's configuration is read again after this time, which takes several programs.
const AUDIT_INTERVAL: Duration = Duration::from_secs(5);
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
struct Job {
    order: Initialization,
    thread: Option<JoinHandle<Result<(), String>>>,
    error: Option<String>,
}

/// The DRBD copy on this node.
pub struct DrbdReplica {
    line: DrbdLine,
    setup: ReplicaSetup,
    notes: Notes,
    evidence: Evidence,
    /// The last definition that was safe. A primary goes on with it after a mistake in the file.
    definition: Option<Definition>,
    /// The room on the device, or the fault of the configuration.
    audit: Cached<Result<u64, String>>,
    content: Cached<Result<Content, String>>,
    is_protected: Cached<Result<bool, String>>,
    generations: Cached<Result<Generations, String>>,
    noted: Cached<()>,
    lookup: Lookup,
    state: Unchanged<Option<State>>,
    progress: Unchanged<Option<u64>>,
    /// The last step, when it was taken, and its error.
    last: Option<(Step, Duration, Option<String>)>,
    job: Option<Job>,
    /// The present [`Goal::Stop`] has been reached.
    has_stopped: bool,
    /// The last report that rests on a complete observation.
    report: Report,
}

impl DrbdReplica {
    /// Touches nothing until the first step.
    #[must_use]
    pub fn new(line: DrbdLine, setup: ReplicaSetup) -> Self {
        Self {
            notes: Notes(line.name()),
            line,
            setup,
            evidence: Evidence::default(),
            definition: None,
            audit: Cached(None),
            content: Cached(None),
            is_protected: Cached(None),
            generations: Cached(None),
            noted: Cached(None),
            lookup: Lookup::default(),
            state: Unchanged::default(),
            progress: Unchanged::default(),
            last: None,
            job: None,
            has_stopped: false,
            report: Report::default(),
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
            line.write(setup, lookup)?;
            definition.insert(line.read()?).room()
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
    fn check_live(name: &str, definition: &Definition) -> Result<bool, String> {
        let real = |path: &String| fs::canonicalize(path).ok();
        let is_other_disk =
            |disk: &String| real(&definition.disk).is_some_and(|own| real(disk).is_some_and(|disk| disk != own));
        match kernel::live(name)? {
            Some(live) if live.minor == Some(definition.minor) && !live.disk.as_ref().is_some_and(is_other_disk) => {
                Ok(live.is_protected)
            }
            _ => {
                Err(format!("/dev/drbd{} is in use for another disk or resource: see drbdsetup show", definition.minor))
            }
        }
    }

    fn decide(&mut self, goal: &Goal) -> Result<(Definition, Decision), String> {
        // A primary without a follower audits less often, because clients may be waiting for a promotion or a thaw.
        let is_urgent =
            matches!(goal, Goal::Lead { .. }) && self.report.leader.as_ref().is_none_or(|led| led.followers.is_empty());
        let audit_age = if is_urgent { AUDIT_INTERVAL * 3 } else { AUDIT_INTERVAL };
        let (definition, audit) = self.audit(audit_age)?;
        let entry = self.entry(definition.minor)?;
        let state = entry.map(|entry| entry.state);
        if self.state.has_changed(&state) {
            (self.generations.0, self.content.0) = (None, None);
        }
        let unchanged = self.state.age(state);
        let completed = entry.filter(|entry| entry.has_local_io).map(|entry| entry.completed);
        let stalled = Some(self.progress.age(completed)).filter(|_| completed.is_some()).unwrap_or_default();
        let note = self.setup.state_dir.join("drbd-data");
        if audit.is_ok() && stalled < SETTLE_INTERVAL && state.is_some_and(|state| state.disk == Disk::UpToDate) {
            // A failure leaves the previous note, which can only keep a device from being attached.
            self.noted.get(AUDIT_INTERVAL, || _ = definition.note_data(&note));
        }
        let has_disk = state.is_some_and(|state| !matches!(state.disk, Disk::Diskless | Disk::Unknown));
        let max_age = if unchanged < SETTLE_TIME { SETTLE_INTERVAL } else { AUDIT_INTERVAL };
        let generations = has_disk.then(|| self.generations.get(max_age, || kernel::generations(definition.minor)));
        let name = &self.notes.0;
        let is_protected = entry.map(|_| self.is_protected.get(audit_age, || Self::check_live(name, &definition)));
        let is_wanted = entry.is_none() && matches!(goal, Goal::Standby | Goal::Follow { .. });
        if self.evidence.initialization.is_some() && self.job.is_none() {
            self.content.0 = None;
        }
        let content = is_wanted
            .then(|| self.content.get(PROBE_INTERVAL, || audit.clone().and_then(|_| definition.content(Some(&note)))));
        let facts = Facts {
            resource: &self.setup.resource,
            node: &self.setup.node,
            entry,
            content: content.transpose()?,
            generations: generations.transpose().inspect_err(|_| self.generations.0 = None)?,
            record: self.read_record()?,
            stage: self.notes.stage().map(|(stage, _)| stage),
            is_released: self.notes.has(Note::Released),
            is_protected: is_protected.transpose().inspect_err(|_| self.is_protected.0 = None)?.unwrap_or(false),
            room: if is_wanted { definition.room() } else { audit.clone() }.unwrap_or(0),
            fault: audit.err(),
            size: kernel::size(definition.minor),
            unchanged,
            stalled,
            fresh: CopyId(getrandom::u64().map_err(|error| format!("cannot get a random number: {error}"))?),
        };
        let decision = decide(goal, &facts, &self.evidence);
        self.store(&facts, &decision, definition.minor)?;
        Ok((definition, decision))
    }

    fn store(&self, facts: &Facts<'_>, decision: &Decision, minor: u32) -> Result<(), String> {
        if let Some(record) = decision.record.filter(|record| facts.record != Some(*record)) {
            self.write_record(&record)?;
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
            Step::Attach => down().and_then(|()| drbdadm(&["new-resource", "new-minor", "attach"])),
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
                let thread =
                    thread::Builder::new().spawn(work).map_err(|error| format!("cannot start a thread: {error}"))?;
                self.job = Some(Job { order: order.clone(), thread: Some(thread), error: None });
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
                (self.content.0, self.is_protected.0) = (None, None);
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
            return Report { leader: None, detail: Some(why), ..self.report.clone() };
        }
        Report { state: CopyState::Failed, detail: Some(why), ..Report::default() }
    }

    /// The report on `replica init` while it runs, and for as long as the daemon waits for its result.
    fn job_report(&mut self) -> Option<Report> {
        let job = self.job.as_mut()?;
        if let Some(thread) = job.thread.take_if(|thread| thread.is_finished()) {
            job.error = thread.join().unwrap_or_else(|_| Err("the initialization was aborted".to_owned())).err();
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
        Some(Report { state, detail, approved: Some((Act::Initialize, Ground::Ordered)), ..Report::default() })
    }
}

impl Replica for DrbdReplica {
    fn step(&mut self, goal: &Goal) -> Report {
        if let Some(report) = self.job_report() {
            return report;
        }
        // In the role init, an operator may bring the device up by hand.
        self.has_stopped &= *goal == Goal::Stop;
        let goal = if self.has_stopped { &Goal::Observe } else { goal };
        let (definition, Decision { step, mut report, .. }) = match self.decide(goal) {
            Ok(decided) => decided,
            Err(_) if *goal == Goal::Stop && kernel::live(&self.notes.0).ok().flatten().is_none() => {
                return Report::default();
            }
            Err(why) => return self.without_observation(why),
        };
        if let Some(why) = step.and_then(|step| self.take(step, &definition)) {
            report.state = if report.state.is_promotable() { report.state } else { CopyState::Failed };
            report.detail = Some(why);
        }
        self.has_stopped |= *goal == Goal::Stop && report.state == CopyState::Down;
        self.report.clone_from(&report);
        report
    }

    fn set_evidence(&mut self, evidence: &Evidence) {
        self.evidence.clone_from(evidence);
    }
}
