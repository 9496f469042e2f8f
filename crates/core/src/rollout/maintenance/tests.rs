//! Loses the command, the daemon, the host or a reply after each request of a task.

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
                    is_overruled: !is_reserved && self.is_other_in_sync,
                    place: self.place,
                    is_server_down: self.hold.is_some() && self.place != Place::Here,
                    has_other_copy: self.is_other_in_sync,
                    needs_confirmation: false,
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
            Ask::Confirm => panic!("nothing waits for a confirmation"),
        }
        Ok(None)
    }

    /// Runs the command, with a fault at its request number `at`. Returns `None` if the command is lost.
    fn run(&mut self, mut task: Task, fault: Option<(Fault, usize)>) -> Option<Result<bool, Failure>> {
        let mut replies = Vec::new();
        for number in 0..10_000 {
            let (wait, asks) = match task.step(self.now, replies, &mut String::new()) {
                Next::End(outcome) => return Some(outcome.map(|()| task.is_undone())),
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
