//! Searches all orders of steps, crashes, failed tools and damage for a copy that loses data or has no way back.
//!
//! The decisions, the order of a rebuild's steps, its record and the gate are the real ones. The files, the server and
//! the comparison with the primary are modelled. A crash can follow any step, and ends the server and the tools too.

use std::collections::HashSet;
use std::time::SystemTime;

use hastmon_replica::{CopyId, Coverage, Evidence, Facts, Goal, Member, Origin, Position, Rebuild, Relation, Upstream};

use super::mark::Mark;
use super::steps::{self, Change, Cleanup, Stage};
use crate::decide::{Access, Clearance, Observed, Server, Step, Trouble, access, decide, needed_rebuild};
use crate::need::Method;
use crate::processes::Phase;
use crate::side::{Found, Marks};

/// The number of crashes, failed tools and damages in one run.
const MAX_FAULTS: u8 = 3;
/// More steps than a takeover, a rewind, a clone and their failed starts take together.
const MAX_STEPS: usize = 60;
const PRIMARY: CopyId = CopyId(1);
const FORK: Position = Position { generation: 2, offset: 100 };

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Files {
    Empty,
    Good,
    /// The server starts, but has WAL that the primary lacks.
    Diverged,
    /// The server exits in its recovery.
    Unrecoverable,
    /// The control file is lost.
    Damaged,
    /// A rebuild has changed some of the files.
    Mixed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Process {
    Down,
    Standby,
    /// A standby that hastmon has not started.
    Foreign,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Work {
    Change(Change),
    Cleanup(Cleanup),
}

/// The mark of a task of `hastmonctl postgresql`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Task {
    HoldsDown,
    HoldsUntouched,
    DamagedHold,
    Detached,
    Unreadable,
}

const TASKS: [Task; 5] = [Task::HoldsDown, Task::HoldsUntouched, Task::DamagedHold, Task::Detached, Task::Unreadable];

fn marks_of(task: Option<Task>) -> Marks {
    let held = |may_stop| Found::Present(format!(r#"{{"may_stop":{may_stop},"progress":"","pid":1}}"#));
    let (hold, detached) = match task {
        None => (Found::Absent, Found::Absent),
        Some(Task::HoldsDown) => (held(true), Found::Absent),
        Some(Task::HoldsUntouched) => (held(false), Found::Absent),
        Some(Task::DamagedHold) => (Found::Present(String::new()), Found::Absent),
        Some(Task::Detached) => (Found::Absent, Found::Present(SystemTime::UNIX_EPOCH)),
        Some(Task::Unreadable) => (Found::Absent, Found::Unreadable(String::new())),
    };
    let [managed, promoted, mounted] = [Found::Absent, Found::Absent, Found::Absent];
    Marks { managed, promoted, mounted, rebuilding: Found::Absent, rebuilt: Found::Absent, hold, detached }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct World {
    task: Option<Task>,
    /// The mark that a faulty helper overlooks.
    overlooked: Option<Task>,
    files: Files,
    /// The data was written outside the cluster, so only an order may replace it.
    is_precious: bool,
    has_id: bool,
    is_new: bool,
    /// The stage of the unfinished rebuild, and the start of its record.
    rebuilding: Option<Stage>,
    record: Option<(Method, &'static str)>,
    rebuilt: Option<Method>,
    has_succeeded: bool,
    has_saved_files: bool,
    process: Process,
    /// The helper's memory.
    job: Vec<Work>,
    failed_starts: u8,
    is_compared: bool,
    is_member: bool,
    is_ordered: bool,
    faults: u8,
}

fn mark(method: Method, stage: Stage, ground: &str) -> Mark {
    Mark { method, stage, ..Mark::parse(&format!("clone 0 1 a saving {ground} 2 100")).unwrap() }
}

impl World {
    fn unfinished(&self) -> Option<Mark> {
        self.rebuilding.zip(self.record).map(|(stage, (method, ground))| mark(method, stage, ground))
    }

    fn cleanup(&self) -> Vec<Work> {
        let steps = self.rebuilding.map(|stage| steps::cleanup(stage, self.has_succeeded, self.has_saved_files));
        steps.unwrap_or_default().into_iter().map(Work::Cleanup).collect()
    }

    fn observe(&self) -> Observed {
        let (unfinished, rebuilt) = (self.unfinished(), self.rebuilt.map(|it| mark(it, Stage::Installing, "empty")));
        let trouble = match (&unfinished, self.files) {
            (Some(mark), _) => Some(Trouble::Remains(mark.next_method(PRIMARY))),
            (None, Files::Empty) => Some(Trouble::Empty),
            (None, Files::Damaged) => Some(Trouble::Damaged),
            _ if self.failed_starts > 0 => {
                Some(Trouble::KeepsExiting { rebuilt: rebuilt.as_ref(), cannot_recover: self.failed_starts > 1 })
            }
            _ => None,
        };
        let has_data = matches!(trouble, None | Some(Trouble::KeepsExiting { .. }));
        let mut facts = Facts { has_left_set: !self.is_member, is_ordered: self.is_ordered, ..Facts::default() };
        let planned = needed_rebuild(trouble, &facts).map(|need| need.0).or(self.is_compared.then_some(Method::Rewind));
        (facts.has_room, facts.is_empty) = (true, self.files == Files::Empty);
        if let Some(mark) = &unfinished {
            facts = mark.recall(PRIMARY, "0", facts);
        } else {
            facts.origin = if self.is_precious { Origin::OutsidePrimary } else { Origin::Cluster };
            facts.relation = Relation::Diverged(FORK);
        }
        let server = match self.process {
            Process::Down => Server::Down,
            Process::Standby => Server::Standby(Phase::Ready),
            Process::Foreign => Server::ForeignStandby,
        };
        let (is_damaged, clearance) =
            (matches!(trouble, Some(Trouble::Damaged)), Clearance::Given { loses_rows: false });
        Observed { server, has_data, is_damaged, is_new: self.is_new, clearance, is_start_due: true, planned, facts }
    }

    /// One step of the helper or of its job. Returns whether the copy waits for an operator.
    fn step(&mut self, tool_works: bool) -> Result<bool, &'static str> {
        if self.job.is_empty() {
            self.job = self.cleanup();
        }
        if !self.job.is_empty() {
            let work = self.job.remove(0);
            return self.work(work, tool_works).map(|()| false);
        }
        let member = Member { node: "a".into(), copy: PRIMARY };
        let primary = Upstream { member, epoch: 1, hosts: Vec::new(), port: None, database: None, generation: 2 };
        let coverage = Some(Coverage { since: Position::default(), lossless_since: Some(Position::default()) });
        let (goal, seen) = (Goal::Follow { primary, rebuild: Rebuild::IfNeeded }, self.observe());
        let marks = marks_of(self.task.filter(|_| self.task != self.overlooked));
        let Access::Pursue(goal) = access(&goal, &marks) else {
            return if self.task == Some(Task::HoldsDown) { Err("a held server is not stopped") } else { Ok(false) };
        };
        let (step, refusal) = decide(goal, &seen, &Evidence { coverage, ..Evidence::default() });
        match (self.task, step) {
            (None, _) | (Some(Task::HoldsDown), Step::Stop | Step::ReportForeign | Step::ReportDamage) => {}
            _ => return Err("the helper acts behind the back of a task"),
        }
        match step {
            Step::TakeOver => self.is_new = false,
            Step::StopForeign | Step::Stop | Step::Reject | Step::Rebuild(_) if self.process != Process::Down => {
                self.process = Process::Down;
                return if self.is_new { Err("a server is stopped before its takeover") } else { Ok(false) };
            }
            Step::Rebuild(approval) => {
                let method = seen.planned.ok_or("a rebuild has no plan")?;
                let ground = match approval.ground {
                    hastmon_replica::Ground::Empty => "empty",
                    hastmon_replica::Ground::Ordered => "ordered",
                    _ => "unacknowledged",
                };
                (self.record, self.failed_starts, self.is_compared) = (Some((method, ground)), 0, false);
                self.job = steps::changes(method).iter().copied().map(Work::Change).collect();
                // The record and its stage are one file, so the first step belongs to this one.
                let first = self.job.remove(0);
                self.work(first, true)?;
            }
            Step::Start(_) => self.start()?,
            Step::RunStandby if self.files == Files::Good => self.rebuilt = None,
            Step::RunStandby => self.is_compared = true,
            _ => {}
        }
        // The primary removes a member that is diverged or has no usable data.
        self.is_member &= refusal.is_none() && !self.is_ordered && self.has_id;
        Ok(refusal.is_some_and(hastmon_replica::Refusal::needs_operator))
    }

    fn start(&mut self) -> Result<(), &'static str> {
        if self.has_saved_files || matches!(self.files, Files::Mixed | Files::Empty) {
            return Err("a server is started on the remains of a rebuild");
        }
        (self.is_new, self.has_id) = (false, true);
        if self.files == Files::Unrecoverable {
            self.failed_starts = (self.failed_starts + 1).min(2);
        } else {
            self.process = Process::Standby;
        }
        Ok(())
    }

    fn work(&mut self, work: Work, tool_works: bool) -> Result<(), &'static str> {
        match work {
            Work::Change(Change::Begin(stage)) => {
                (self.rebuilding, self.has_succeeded, self.has_saved_files, self.has_id) =
                    (Some(stage), false, false, false);
            }
            Work::Change(Change::Enter(stage)) | Work::Cleanup(Cleanup::Enter(stage)) => self.rebuilding = Some(stage),
            Work::Change(Change::SaveOwnFiles) => self.has_saved_files = true,
            Work::Cleanup(Cleanup::RestoreOwnFiles) => self.has_saved_files = false,
            Work::Change(change @ (Change::Rewind | Change::Clear)) => {
                if self.is_member || self.has_id || self.process != Process::Down {
                    return Err("data is changed while it is in use or counts as in sync");
                }
                if self.is_precious && !self.is_ordered {
                    return Err("data from outside the cluster is replaced without an order");
                }
                self.has_succeeded = change == Change::Rewind && tool_works;
                let done = if change == Change::Clear { Files::Empty } else { Files::Good };
                let is_done = tool_works || self.files == Files::Empty;
                (self.files, self.is_precious) = (if is_done { done } else { Files::Mixed }, false);
                self.job.retain(|_| tool_works);
            }
            Work::Change(Change::Clone) => self.has_succeeded = tool_works,
            Work::Cleanup(Cleanup::Install) => self.files = Files::Good,
            Work::Cleanup(Cleanup::Finish) => {
                (self.rebuilt, self.rebuilding, self.is_ordered) = (self.record.take().map(|it| it.0), None, false);
            }
            Work::Change(Change::KeepWal | Change::Recover) | Work::Cleanup(Cleanup::DropCopiedFiles) => {}
        }
        Ok(())
    }

    /// Runs without further faults. The operator gives the order only when the copy asks for it.
    fn settle(mut self) -> Result<(), &'static str> {
        self.task = None;
        for _ in 0..MAX_STEPS {
            if self.step(true)? {
                self.is_ordered =
                    self.is_precious.then_some(true).ok_or("a copy of the cluster waits for an operator")?;
            }
        }
        let streams = self.files == Files::Good && self.process == Process::Standby && self.rebuilt.is_none();
        if streams { Ok(()) } else { Err("the copy has no way back") }
    }

    fn successors(&self, is_mark_durable: bool) -> Result<Vec<Self>, &'static str> {
        let mut stepped = self.clone();
        let is_waiting = stepped.step(true)?;
        let mut all = vec![Self { is_ordered: stepped.is_ordered || is_waiting, ..stepped.clone() }, stepped];
        if self.task.is_some() {
            all.push(Self { task: None, ..self.clone() });
        } else if self.job.is_empty() {
            all.extend(TASKS.map(|task| Self { task: Some(task), ..self.clone() }));
        }
        if self.faults == MAX_FAULTS {
            return Ok(all);
        }
        let mut faulty = Self { faults: self.faults + 1, ..self.clone() };
        let rebuilding = self.rebuilding.filter(|_| is_mark_durable);
        let crashed = Self {
            process: Process::Down,
            job: Vec::new(),
            failed_starts: 0,
            is_compared: false,
            rebuilding,
            ..faulty.clone()
        };
        // Only an operator can tell why a new clone does not start either.
        if self.rebuilding.is_none() && self.files != Files::Empty && self.rebuilt != Some(Method::Clone) {
            all.extend([Files::Damaged, Files::Unrecoverable].map(|files| Self { files, ..crashed.clone() }));
        }
        faulty.step(false)?;
        all.extend([crashed, faulty]);
        Ok(all)
    }
}

/// Returns the number of states, or the first violation.
fn search(is_mark_durable: bool, overlooked: Option<Task>) -> Result<usize, String> {
    let copy = |files, process, is_precious| World {
        task: None,
        overlooked,
        files,
        is_precious,
        has_id: files != Files::Empty,
        is_new: process == Process::Foreign,
        rebuilding: None,
        record: None,
        rebuilt: None,
        has_succeeded: false,
        has_saved_files: false,
        process,
        job: Vec::new(),
        failed_starts: 0,
        is_compared: false,
        is_member: true,
        is_ordered: false,
        faults: 0,
    };
    let mut left = vec![
        copy(Files::Empty, Process::Down, false),
        copy(Files::Good, Process::Standby, false),
        copy(Files::Diverged, Process::Down, false),
        copy(Files::Diverged, Process::Foreign, true),
    ];
    let mut seen = HashSet::new();
    while let Some(world) = left.pop() {
        if seen.insert(world.clone()) {
            let next = world.clone().settle().and_then(|()| world.successors(is_mark_durable));
            left.extend(next.map_err(|why| format!("{why}: {world:?}"))?);
        }
    }
    Ok(seen.len())
}

#[test]
fn no_crash_loses_data_or_leaves_a_copy_without_a_way_back() {
    let states = search(true, None).unwrap();
    assert!(states > 300, "{states}");
}

#[test]
fn model_finds_a_record_that_a_crash_loses() {
    assert!(search(false, None).unwrap_err().contains("remains of a rebuild"));
}

#[test]
fn model_finds_a_helper_that_overlooks_a_task() {
    for task in TASKS {
        assert!(search(true, Some(task)).unwrap_err().contains("behind the back of a task"), "{task:?}");
    }
}
