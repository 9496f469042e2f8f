//! Loses the command, the daemon, the host or a reply after each request of a task.

use hastmon_core::replication::{CopyDetail, ReplicationDetail};
use hastmon_core::restriction::Restriction;

use super::*;

const KINDS: [Maintenance; 3] = [Maintenance::Restore, Maintenance::Upgrade, Maintenance::Detach];
const PATIENCE: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Data {
    Old,
    Broken,
    New,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Command,
    Daemon,
    /// The host is off for a while, and the operator undoes the task on the other node.
    HostAndUndoElsewhere,
    Reply,
    /// The request fails before it has had its whole effect.
    Request,
}

/// This node, and one other data node with the old data.
#[derive(Clone, Debug)]
struct World {
    kind: Maintenance,
    stage: Option<Stage>,
    hold: Option<Hold>,
    is_stopped: bool,
    is_other_drained: bool,
    data: Data,
    uses_new_files: bool,
    is_detached: bool,
    place: Place,
    is_other_in_sync: bool,
    has_other_written: bool,
    has_written_new: bool,
    now: Instant,
}

impl World {
    fn new(kind: Maintenance) -> Self {
        let (stage, hold, now) = Default::default();
        let [is_stopped, is_other_drained, uses_new_files, is_detached, has_other_written, has_written_new] =
            [false; 6];
        Self {
            kind,
            stage,
            hold,
            is_stopped,
            is_other_drained,
            uses_new_files,
            is_detached,
            has_other_written,
            has_written_new,
            now,
            data: Data::Old,
            place: Place::Here,
            is_other_in_sync: true,
        }
    }

    /// The daemons' own steps.
    fn advance(&mut self) {
        let is_usable = self.hold.is_none() && !self.is_detached;
        let is_in_sync = if self.is_other_in_sync { self.data == Data::Old && !self.uses_new_files } else { true };
        self.place = match self.place {
            _ if self.is_stopped => Place::Nowhere,
            Place::HereUnrecorded => {
                (self.is_other_in_sync, self.has_written_new) = (false, true);
                Place::Here
            }
            Place::Nowhere if is_usable && is_in_sync && !self.has_other_written => Place::Here,
            Place::Nowhere if self.is_other_in_sync && !self.is_other_drained => Place::Elsewhere,
            place => place,
        };
        self.has_other_written |= self.place == Place::Elsewhere;
    }

    fn carry_out(&mut self, ask: &Ask) -> Result<Option<Facts>, Failure> {
        let is_reserved = self.is_stopped || self.is_other_drained;
        match ask {
            Ask::Look => {
                return Ok(Some(Facts {
                    has_quorum: true,
                    is_reserved,
                    has_ended: !is_reserved,
                    is_in_sync: self.place == Place::Here,
                    uses_old_data: self.kind == Maintenance::Upgrade && !self.uses_new_files && self.hold.is_none(),
                    place: self.place,
                    is_server_down: self.hold.is_some() && self.place != Place::Here,
                    has_other_copy: self.is_other_in_sync,
                    ..Facts::default()
                }));
            }
            Ask::Store(stage) => self.stage = *stage,
            Ask::Hold(hold) => self.hold = *hold,
            Ask::Operate(Operation::BeginMaintenance(_))
                if self.place != Place::Here && self.kind != Maintenance::Restore =>
            {
                return Err(Failure::Refused("it has moved".into()));
            }
            // The operator has agreed that a restore replaces all writes up to its stop, on whichever node.
            Ask::Operate(Operation::BeginMaintenance(_)) => {
                (self.is_stopped, self.is_other_drained, self.has_other_written, self.place) =
                    (true, true, false, Place::Nowhere);
            }
            Ask::Operate(Operation::LiftMaintenanceStop) => self.is_stopped = false,
            Ask::Operate(_) => (self.is_stopped, self.is_other_drained) = (false, false),
            Ask::CarryOut => {
                assert!(self.is_stopped && self.is_other_drained && self.hold == Some(Hold::Untouched), "{self:?}");
                self.is_detached = self.kind == Maintenance::Detach;
                self.data = if self.is_detached { Data::Old } else { Data::New };
            }
            Ask::TakeBack => {
                assert!(!self.has_written_new, "acknowledged writes are discarded: {self:?}");
                self.is_detached = false;
                self.data = if self.kind == Maintenance::Restore { self.data } else { Data::Old };
            }
            Ask::Configure { is_new } => self.uses_new_files = *is_new && self.kind == Maintenance::Upgrade,
            Ask::Force => {
                assert!(self.data == Data::New && self.hold.is_none() && !self.has_other_written, "{self:?}");
                assert_eq!(self.uses_new_files, self.kind == Maintenance::Upgrade);
                (self.is_stopped, self.place) = (false, Place::HereUnrecorded);
            }
            Ask::Confirm(_) => panic!("nothing waits for a confirmation"),
        }
        Ok(None)
    }

    /// Runs the command, with a fault at its request number `at`. Returns `None` if the command is lost.
    fn run(&mut self, mut task: Task, fault: Option<(Fault, usize)>) -> Option<Result<bool, Failure>> {
        let mut replies = Vec::new();
        for number in 0..10_000 {
            let (wait, asks) = match task.step(self.now, replies, &mut String::new()) {
                Next::End(outcome) => return Some(outcome.map(|()| task.outcome() == Outcome::Undone)),
                Next::Round(wait, asks) => (wait, asks),
            };
            self.now = self.now + wait;
            self.advance();
            let fault = fault.filter(|(_, at)| *at == number).map(|(fault, _)| fault);
            let mut reply = if fault == Some(Fault::Request) {
                Err(Failure::Refused("no".into()))
            } else {
                self.carry_out(&asks[0])
            };
            match fault {
                Some(Fault::Request) if asks[0] == Ask::CarryOut && self.kind != Maintenance::Detach => {
                    self.data = Data::Broken
                }
                Some(Fault::Command) => return None,
                Some(Fault::Daemon) => {
                    self.place = if self.place == Place::Elsewhere { self.place } else { Place::Nowhere }
                }
                Some(Fault::HostAndUndoElsewhere) => {
                    (self.is_stopped, self.is_other_drained) = (false, false);
                    self.place = if self.is_other_in_sync { Place::Elsewhere } else { Place::Nowhere };
                    return None;
                }
                Some(Fault::Reply) => reply = Err(Failure::Lost("lost".into())),
                Some(Fault::Request) | None => {}
            }
            replies = [reply].into();
        }
        panic!("the command does not end: {self:?}");
    }

    fn resume(&mut self, wants_undo: bool, fault: Option<(Fault, usize)>) {
        self.advance();
        if let Some(stage) = self.stage {
            self.run(Task::resume(self.kind, "db", PATIENCE, stage, wants_undo), fault);
        }
    }

    fn assert_settled(&mut self) {
        self.advance();
        assert!(self.stage.is_none() && self.hold.is_none(), "{self:?}");
        if self.is_detached {
            assert!((self.is_stopped && self.is_other_drained) || self.has_other_written, "{self:?}");
        } else {
            assert!(!self.is_stopped && !self.is_other_drained && self.place != Place::Nowhere, "{self:?}");
            assert_eq!(self.uses_new_files, self.kind == Maintenance::Upgrade && self.has_written_new, "{self:?}");
        }
    }
}

#[test]
fn undisturbed_task_ends_with_the_new_data() {
    for kind in KINDS {
        let mut world = World::new(kind);
        assert_eq!(world.run(Task::begin(kind, "db", PATIENCE), None), Some(Ok(false)));
        assert_eq!(
            (world.has_written_new, world.is_detached),
            (kind != Maintenance::Detach, kind == Maintenance::Detach)
        );
        world.assert_settled();
    }
}

#[test]
fn two_faults_at_any_steps_leave_a_task_that_one_command_ends() {
    let faults = [Fault::Command, Fault::Daemon, Fault::HostAndUndoElsewhere, Fault::Reply, Fault::Request];
    let all = || faults.into_iter().flat_map(|fault| (0..20).map(move |at| Some((fault, at))));
    for (kind, first) in KINDS.into_iter().flat_map(|kind| all().map(move |first| (kind, first))) {
        let mut interrupted = World::new(kind);
        interrupted.run(Task::begin(kind, "db", PATIENCE), first);
        for (wants_undo, second) in all().chain([None]).flat_map(|second| [(false, second), (true, second)]) {
            let mut world = interrupted.clone();
            world.resume(wants_undo, second);
            world.resume(false, None);
            world.assert_settled();
        }
    }
}

#[test]
fn interrupted_restore_is_continued_and_an_interrupted_upgrade_is_undone() {
    for (kind, is_undone) in [(Maintenance::Restore, false), (Maintenance::Upgrade, true)] {
        let mut world = World::new(kind);
        world.run(Task::begin(kind, "db", PATIENCE), Some((Fault::Command, 5)));
        assert_eq!((world.stage, world.hold), (Some(Stage::Working), Some(Hold::Untouched)));
        assert_eq!(world.run(Task::resume(kind, "db", PATIENCE, Stage::Working, false), None), Some(Ok(is_undone)));
    }
}

/// The requests of a task while the facts stay the same, and its end.
fn run_with(mut task: Task, facts: Facts) -> (Vec<Ask>, Result<Outcome, String>) {
    let (mut now, mut all, mut replies) = (Instant::default(), Vec::new(), Vec::new());
    for _ in 0..10_000 {
        match task.step(now, replies, &mut String::new()) {
            Next::End(end) => return (all, end.map(|()| task.outcome()).map_err(|why| why.to_string())),
            Next::Round(wait, asks) => {
                (now, replies) = (now + wait, [Ok(Some(Facts { has_quorum: true, ..facts }))].into());
                all.extend(asks.into_iter().filter(|ask| *ask != Ask::Look));
            }
        }
    }
    panic!("the command does not end");
}

fn at(kind: Maintenance, stage: Stage) -> Task {
    Task::resume(kind, "db", PATIENCE, stage, false)
}

#[test]
fn no_data_is_changed_or_promoted_beside_an_unseen_primary() {
    let facts = Facts { is_reserved: true, is_server_down: true, has_unseen_primary: true, ..Facts::default() };
    let begun = KINDS.map(|kind| Task::begin(kind, "db", PATIENCE));
    for task in begun.into_iter().chain([at(Maintenance::Restore, Stage::Promoting)]) {
        let (asks, end) = run_with(task, facts);
        assert!(!asks.contains(&Ask::CarryOut) && !asks.contains(&Ask::Force), "{asks:?}");
        assert!(end.unwrap_err().contains("MAY STILL BE SERVING"));
    }
}

#[test]
fn task_refuses_a_loss_that_it_has_not_announced() {
    for (kind, stage, loss, is_announced) in [
        (Maintenance::Restore, Stage::Promoting, Act::DropUnreplicated, true),
        (Maintenance::Restore, Stage::Promoting, Act::DropDamaged, false),
        (Maintenance::Upgrade, Stage::Working, Act::EndServer, false),
        (Maintenance::Detach, Stage::Undoing, Act::DropUnreplicated, false),
    ] {
        let (asks, end) =
            run_with(at(kind, stage), Facts { is_reserved: true, pending_loss: Some(loss), ..Facts::default() });
        assert_eq!(asks.contains(&Ask::Confirm(loss)), is_announced, "{kind} {loss}");
        assert_eq!(end.unwrap_err().contains("hastmonctl replica confirm db"), !is_announced);
    }
}

/// The status on a, whose task was undone on b.
fn undone_on_b() -> StatusDetail {
    let copy = |node: &str| CopyDetail { node: node.into(), is_in_sync: node == "b", ..CopyDetail::default() };
    let replication = Some(ReplicationDetail { copies: ["a", "b"].map(copy).into(), ..ReplicationDetail::default() });
    let mut detail = StatusDetail { node: "a".into(), replication, ..StatusDetail::default() };
    for scope in [Scope::Everywhere, Scope::Node("b".into())] {
        let lifted = detail.restrictions.next(&scope, true, "root", "b", 1);
        detail.restrictions.insert(scope, lifted);
    }
    detail
}

/// Node a was cut off just after its task had begun. Node b took writes until the restrictions reached it.
#[test]
fn outdated_copy_is_neither_detached_nor_upgraded() {
    for is_other_in_sync in [true, false] {
        let mut detail = undone_on_b();
        detail.replication.as_mut().unwrap().copies[1].is_in_sync = is_other_in_sync;
        let facts = Facts { is_reserved: true, is_server_down: true, ..Facts::new(&detail, &[]) };
        for kind in [Maintenance::Detach, Maintenance::Upgrade] {
            let (asks, end) = run_with(Task::begin(kind, "db", PATIENCE), facts);
            assert!(!asks.contains(&Ask::CarryOut) && !asks.contains(&Ask::Force), "{asks:?}");
            assert!(asks.ends_with(&[Ask::Operate(Operation::EndMaintenance), Ask::Store(None)]), "{asks:?}");
            assert!(end.unwrap_err().contains("newer data"));
        }
        let (asks, _) = run_with(Task::begin(Maintenance::Restore, "db", PATIENCE), facts);
        assert!(asks.contains(&Ask::CarryOut), "{asks:?}");
    }
}

#[test]
fn interrupted_undo_does_not_wait_for_an_outdated_copy() {
    let facts = Facts { is_reserved: true, is_server_down: true, ..Facts::new(&undone_on_b(), &[]) };
    for kind in [Maintenance::Detach, Maintenance::Upgrade] {
        for ask in run_with(Task::begin(kind, "db", PATIENCE), facts).0 {
            let Ask::Store(Some(stage)) = ask else { continue };
            let (asks, end) = run_with(at(kind, stage), facts);
            assert_eq!(end, Ok(Outcome::Undone), "{kind} at {stage:?}");
            assert!(asks.contains(&Ask::Operate(Operation::EndMaintenance)), "{asks:?}");
        }
    }
}

#[test]
fn early_undo_frees_the_other_nodes_if_the_server_does_not_start() {
    for kind in [Maintenance::Detach, Maintenance::Upgrade] {
        let (asks, end) = run_with(at(kind, Stage::Stopping), Facts { is_reserved: true, ..Facts::default() });
        assert!(end == Ok(Outcome::Undone) && asks.contains(&Ask::Operate(Operation::EndMaintenance)), "{asks:?}");
    }
}

/// The other copies lack the writes from the time without hastmon, whatever the in-sync set says.
#[test]
fn others_stay_drained_until_a_detached_copy_runs_again() {
    let facts = Facts { is_reserved: true, ..Facts::new(&undone_on_b(), &[]) };
    let (asks, end) = run_with(at(Maintenance::Detach, Stage::Undoing), facts);
    assert!(end.is_err() && !asks.contains(&Ask::Operate(Operation::EndMaintenance)), "{asks:?}");
}

#[test]
fn later_stop_drain_or_task_does_not_revive_an_undone_task() {
    let later =
        [(Scope::Everywhere, None), (Scope::Node("b".into()), None), (Scope::Everywhere, Some(Maintenance::Restore))];
    for (scope, maintenance) in later {
        let mut detail = undone_on_b();
        let value = Restriction { maintenance, ..detail.restrictions.next(&scope, false, "root", "b", 2) };
        detail.restrictions.insert(scope, value);
        for kind in [Maintenance::Restore, Maintenance::Upgrade] {
            let (asks, end) = run_with(at(kind, Stage::Promoting), Facts::new(&detail, &[]));
            assert_eq!(end, Ok(Outcome::Undone));
            assert!(!asks.iter().any(|ask| matches!(ask, Ask::Force | Ask::Operate(_))), "{asks:?}");
        }
    }
}

#[test]
fn record_of_an_ended_task_changes_nothing_on_a_node_that_has_rejoined() {
    for place in [Place::Here, Place::Elsewhere] {
        let facts = Facts { place, is_in_sync: true, ..Facts::new(&undone_on_b(), &[]) };
        for stage in [Stage::Promoting, Stage::Ending] {
            let only_marks = [Ask::Hold(None), Ask::Store(None)].into();
            assert_eq!(run_with(at(Maintenance::Upgrade, stage), facts), (only_marks, Ok(Outcome::Lapsed)));
        }
    }
}

#[test]
fn converted_data_is_not_used_once_the_old_data_may_have_run() {
    let facts = Facts { is_reserved: true, place: Place::Here, uses_old_data: true, ..Facts::default() };
    let (asks, end) = run_with(at(Maintenance::Upgrade, Stage::Promoting), facts);
    assert!(end == Ok(Outcome::Undone) && !asks.contains(&Ask::Configure { is_new: true }), "{asks:?}");
}
