//! Loses the command, a request or a reply after each step of a detach and of its undo.

use hastmon_core::replication::{CopyDetail, CopyState, ReplicationDetail};
use hastmon_core::wire::detail::NodeDetail;

use super::*;
use crate::verdict::Verdict;

const UNIT: &str = "unit web";
const POSTGRESQL: &str = "postgresql /srv/db\nunit web";
const REDIS: &str = "redis /etc/redis.conf";
const PROGRAMS: [&str; 3] = [UNIT, POSTGRESQL, REDIS];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// The command is killed before the request.
    Command,
    /// The request fails without an effect.
    Request,
    /// The request has its effect, but the command gets an error.
    Reply,
}

const FAULTS: [Fault; 3] = [Fault::Command, Fault::Request, Fault::Reply];

/// The node a, which runs the resource, the standby b and a witness.
#[derive(Clone, Debug)]
struct World {
    lines: &'static str,
    settings: Resource,
    detail: StatusDetail,
    mark: Option<Vec<String>>,
    is_returning: bool,
    /// The parts run and boot without hastmon.
    is_given_back: bool,
    /// The copy on b counts as in sync, but has not followed since the detach.
    is_standby_stale: bool,
    /// Redis was restarted, and its copy is not in the in-sync set.
    is_new_copy: bool,
    consents: bool,
}

impl World {
    fn new(lines: &'static str) -> Self {
        let nodes = [("a", Role::Primary), ("b", Role::Secondary), ("w", Role::Witness)];
        let text =
            "resource r {\n exec /r\n friends tcp4://10.0.0.9\n on a { remote tcp4://10.0.0.2 tcp4://10.0.0.3 }\n}";
        let config = hastmon_core::config::load(text, &hastmon_core::config::NodeName::new("a").unwrap()).config;
        let settings = Resource {
            name: "r".into(),
            exec: Program::from_lines(lines).unwrap(),
            nodes: nodes.map(|(node, _)| node.into()).into(),
            ..config.unwrap().resources.remove(0)
        };
        let detail = StatusDetail {
            node: "a".into(),
            runs_on: Some("a".into()),
            nodes: nodes
                .map(|(node, role)| NodeDetail { node: node.into(), role: Some(role), ..NodeDetail::default() })
                .into(),
            reachable: Some(3),
            voters: 3,
            needed: 2,
            ..StatusDetail::default()
        };
        let [is_returning, is_given_back, is_standby_stale, is_new_copy] = [false; 4];
        Self {
            lines,
            settings,
            detail,
            mark: None,
            is_returning,
            is_given_back,
            is_standby_stale,
            is_new_copy,
            consents: true,
        }
    }

    fn detached(lines: &'static str) -> Self {
        let mut world = Self::new(lines);
        world.detach().unwrap();
        world
    }

    fn detach(&mut self) -> Result<String, Failure> {
        self.run(Detach::begin(&self.settings, "a", true), None).unwrap()
    }

    fn undo(&mut self) -> Result<String, Failure> {
        self.run(Detach::undo(&self.settings, "a", &[]), None).unwrap()
    }

    fn drain_author(&self) -> Option<&str> {
        Some(&self.detail.restrictions.drain_of("b")?.by)
    }

    fn is_recorded(&self) -> bool {
        self.detail.restrictions.maintenance().is_some()
    }

    fn is_detached(&self) -> bool {
        self.mark.is_some() && self.is_recorded() && self.is_given_back && self.detail.runs_on.is_none()
    }

    fn is_run_by_hastmon(&self) -> bool {
        self.mark.is_none() && !self.is_recorded() && !self.is_given_back && self.detail.runs_on.is_some()
    }

    fn restrict(&mut self, scope: Scope, is_lifted: bool, by: &str, maintenance: Option<Maintenance>) {
        let value = self.detail.restrictions.next(&scope, is_lifted, by, "a", 0);
        self.detail.restrictions.insert(scope, Restriction { maintenance, ..value });
    }

    fn operate(&mut self, by: &str, operation: &Operation) {
        match operation {
            Operation::CheckDetach => {}
            Operation::Restrict(scope) => self.restrict(scope.clone(), false, by, None),
            Operation::Lift(scope) => self.restrict(scope.clone(), true, by, None),
            Operation::BeginMaintenance(task) => {
                assert!(self.mark.is_some(), "the stop has reached the parts: {self:?}");
                self.restrict(Scope::Everywhere, false, by, Some(*task));
                (self.detail.runs_on, self.is_standby_stale) = (None, self.lines == REDIS);
            }
            Operation::EndMaintenance if self.is_recorded() => {
                self.restrict(Scope::Everywhere, true, by, None);
                self.is_new_copy = self.lines == REDIS;
            }
            Operation::EndMaintenance => {}
            _ => panic!("{operation:?}"),
        }
    }

    /// The daemons' own steps. Each takes one look, so that the command sees the states between them.
    fn look(&mut self) -> StatusDetail {
        if self.detail.runs_on.is_some() {
            self.is_standby_stale = false;
        } else if !self.is_recorded() && !self.is_new_copy && (self.mark.is_none() || self.is_returning) {
            self.detail.runs_on = Some("a".into());
        }
        if self.lines != REDIS {
            return self.detail.clone();
        }
        let own = if self.detail.runs_on.is_some() { CopyState::Writable } else { CopyState::Standby };
        let other = if self.is_standby_stale { CopyState::Standby } else { CopyState::Streaming };
        let copies = [("a", own, !self.is_new_copy), ("b", other, true)].map(|(node, state, is_in_sync)| CopyDetail {
            node: node.into(),
            state: Some(state),
            is_in_sync,
            ..CopyDetail::default()
        });
        let replication = Some(ReplicationDetail { copies: copies.into(), ..ReplicationDetail::default() });
        StatusDetail { replication, ..self.detail.clone() }
    }

    fn await_primary(&mut self, mut wait: PrimaryWait) -> Result<Answer, Failure> {
        for _ in 0..10 {
            let detail = self.look();
            if wait.wants_force(&detail) {
                self.is_new_copy = false;
                wait.on_forced();
            }
            if wait.verdict(&detail) == Verdict::Passed {
                return Ok(Answer::Done);
            }
        }
        Err(Failure::Refused("it has no primary yet".into()))
    }

    fn perform(&mut self, ask: &Ask) -> Result<Answer, Failure> {
        match ask {
            Ask::Look => return Ok(Answer::Status(self.look().into())),
            Ask::ListPrograms => return Ok(Answer::Programs([self.settings.exec.to_string()].into())),
            Ask::Confirm(_) => return Ok(Answer::Consent(self.consents)),
            Ask::ReadMark => return Ok(Answer::Mark(self.mark.clone())),
            Ask::AwaitPrimary(wait) => return self.await_primary(*wait),
            Ask::Operate(operation) => self.operate("root", operation),
            Ask::OperateAs(by, operation) => self.operate(by, operation),
            Ask::Force => panic!("no takeover was ordered"),
            Ask::SetMark(drained) => self.mark = Some(drained.clone()),
            Ask::BeginReturn => self.is_returning = true,
            Ask::ClearMark => (self.mark, self.is_returning) = (None, false),
            Ask::RunTask(command) => {
                assert_eq!(self.lines, POSTGRESQL);
                match command {
                    TaskCommand::Begin => self.operate("root", &Operation::BeginMaintenance(Maintenance::Detach)),
                    TaskCommand::Continue => assert!(self.is_recorded()),
                    TaskCommand::Undo(_) => self.operate("root", &Operation::EndMaintenance),
                }
            }
            Ask::GiveBackParts => self.is_given_back = true,
            Ask::AdoptParts => self.is_given_back = false,
        }
        Ok(Answer::Done)
    }

    /// No second instance and no old data: b must be drained while a needs no lease, or has the only current copy.
    fn assert_safe(&self) {
        let needs_drain = self.mark.is_some() || self.is_given_back || self.is_standby_stale;
        assert!(!needs_drain || self.drain_author().is_some(), "{self:?}");
        assert!(!self.is_given_back || self.is_recorded(), "{self:?}");
    }

    /// Runs a command, with a fault at the request of that number. Returns `None` if it has ended before the fault.
    fn run(&mut self, mut command: Detach, fault: Option<(usize, Fault)>) -> Option<Result<String, Failure>> {
        let (mut replies, mut shown) = (Vec::new(), String::new());
        for number in 0..100 {
            let ask = match command.step(Instant::default(), replies, &mut shown) {
                Next::Round(_, mut asks) => asks.remove(0),
                Next::End(_) if fault.is_some_and(|(at, _)| at >= number) => return None,
                Next::End(result) => return Some(result.map(|()| shown)),
            };
            let reply = match fault {
                Some((at, Fault::Command)) if at == number => return Some(Err(Failure::Lost("killed".into()))),
                Some((at, Fault::Request)) if at == number => Err(Failure::Unsent("unsent".into())),
                Some((at, Fault::Reply)) if at == number => self.perform(&ask).and(Err(Failure::Lost("lost".into()))),
                _ => self.perform(&ask),
            };
            self.assert_safe();
            replies = Vec::from([reply]);
        }
        panic!("the command does not end: {self:?}");
    }

    /// The world and the error after this fault at each request of the command.
    fn after_each_step(&self, command: &Detach, fault: Fault) -> Vec<(Self, String)> {
        let mut all = Vec::new();
        loop {
            let mut world = self.clone();
            match world.run(command.clone(), Some((all.len(), fault))) {
                Some(result) => all.push((world, result.unwrap_err().to_string())),
                None => break,
            }
        }
        assert!(all.len() >= 9, "{all:?}");
        all
    }
}

#[test]
fn detach_and_undo_restore_the_drains_from_before() {
    for lines in PROGRAMS {
        for was_drained in [false, true] {
            let mut world = World::new(lines);
            world.restrict(Scope::Node("b".into()), !was_drained, "root", None);
            assert!(world.detach().unwrap().starts_with("r runs on a without hastmon."));
            assert!(world.is_detached() && world.detail.restrictions.drain_of("w").is_none(), "{world:?}");
            assert_eq!(world.undo().unwrap(), "hastmon runs r again.\n");
            assert!(world.is_run_by_hastmon(), "{world:?}");
            assert_eq!(world.drain_author(), was_drained.then_some(UNDO_AUTHOR));
            assert_eq!(world.undo().unwrap(), "r is not detached.\n");
        }
    }
}

#[test]
fn detach_can_be_finished_or_undone_after_every_step() {
    for lines in PROGRAMS {
        for fault in FAULTS {
            let start = World::new(lines);
            for (world, error) in start.after_each_step(&Detach::begin(&start.settings, "a", true), fault) {
                if fault != Fault::Command {
                    // A command that survives leaves everything as it was, or says that it has not.
                    let is_unchanged = world.is_run_by_hastmon() && world.drain_author().is_none();
                    assert_eq!(error.contains("partly detached"), !is_unchanged, "{error}: {world:?}");
                }
                let mut finished = world.clone();
                finished.detach().unwrap();
                assert!(finished.is_detached(), "{finished:?}");

                let mut undone = world.clone();
                undone.undo().unwrap();
                assert!(undone.is_run_by_hastmon(), "{undone:?}");
                // Only the mark says which drains the undo may lift.
                let expected = if world.mark.is_some() { None } else { world.drain_author().and(Some(UNDO_AUTHOR)) };
                assert_eq!(undone.drain_author(), expected, "{world:?}");
            }
        }
    }
}

#[test]
fn undo_can_be_repeated_after_every_step() {
    for lines in PROGRAMS {
        for fault in FAULTS {
            let start = World::detached(lines);
            for (mut world, _) in start.after_each_step(&Detach::undo(&start.settings, "a", &[]), fault) {
                let (had_mark, was_recorded) = (world.mark.is_some(), world.is_recorded());
                let has_drain = world.drain_author().is_some();
                if world.is_standby_stale && world.detail.runs_on.is_none() && world.is_new_copy {
                    assert!(guards_data(&world.clone().look(), "b"), "{world:?}");
                }
                let result = world.undo();
                world.look();
                if had_mark {
                    assert_eq!(result.unwrap(), "hastmon runs r again.\n");
                    assert!(world.is_run_by_hastmon() && world.drain_author().is_none(), "{world:?}");
                } else if was_recorded || world.is_new_copy {
                    // Without the mark, this host might have been reinstalled, so only an operator may force its Redis.
                    assert!(result.unwrap_err().to_string().contains("to keep this data: hastmonctl takeover r"));
                    assert!(world.is_new_copy && world.drain_author().is_some(), "{world:?}");
                } else if has_drain {
                    assert_eq!(result.unwrap(), format!("hastmon runs r again.\n{STILL_DRAINED}"));
                    assert!(world.is_run_by_hastmon() && !guards_data(&world.look(), "b"), "{world:?}");
                } else {
                    assert_eq!(result.unwrap(), "r is not detached.\n");
                    assert!(world.is_run_by_hastmon(), "{world:?}");
                }
            }
        }
    }
}

#[test]
fn refused_or_declined_detach_changes_nothing() {
    let elsewhere = StatusDetail { runs_on: Some("b".into()), ..World::new(UNIT).detail };
    let refusal = Failure::Refused("r runs on b: run the command there. Nothing was changed.".into());
    for (mut world, expected) in [
        (World { consents: false, ..World::new(UNIT) }, Ok(String::new())),
        (World { detail: elsewhere, ..World::new(UNIT) }, Err(refusal)),
    ] {
        assert_eq!(world.detach(), expected);
        assert!(world.mark.is_none() && world.detail.restrictions.is_empty(), "{world:?}");
    }
}
