//! Runs the command and the guards against a model of a database on a and b with the witness w, and interrupts each of
//! them at every step. A step is one request, or one write or reload in a daemon.

use hastmon_core::condition::{Condition, fault};
use hastmon_core::preview::Preview;
use hastmon_core::replication::{Check, CopyState, FailedCheck};

use super::*;
use crate::rollout::guard::{Act, Guard, Record};
use crate::verdict::CHECK_TIME;

const NODES: [&str; 3] = ["a", "b", "w"];
const TICK: Duration = Duration::from_secs(1);
const SYNC_TIME: Duration = Duration::from_secs(2);
const SHORT: Duration = Duration::from_secs(1);
const LONG: Duration = Duration::from_secs(40);

/// The effect of the new configuration.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum Change {
    #[default]
    Works,
    BreaksReplica,
    BreaksPrimary,
    CutsWitness,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    Command,
    Reply,
    Daemon(usize, Duration),
    Link(usize),
    /// The command and the daemon beside it.
    Host,
}

#[derive(Default)]
struct Node {
    guard: Guard,
    stored: Record,
    has_files: bool,
    has_new: bool,
    dead_until: Option<Instant>,
    cut_until: Instant,
    syncs_at: Instant,
}

#[derive(Default)]
struct World {
    now: Instant,
    nodes: [Node; 3],
    change: Change,
    origin: usize,
    primary: usize,
    faults: Vec<(usize, Fault)>,
    steps: usize,
    is_command_dead: bool,
    switchovers: usize,
    /// A server was restarted while the other did not have the data.
    has_risked_data: bool,
    /// A healthy primary was restarted while the standby was out of reach.
    has_ended_last_copy: bool,
    outage: Duration,
    shown: String,
}

fn index(node: &str) -> usize {
    NODES.iter().position(|name| *name == node).unwrap()
}

impl World {
    fn has(&self, at: usize, change: Change) -> bool {
        self.nodes[at].has_new && self.change == change
    }

    fn is_synced(&self, at: usize) -> bool {
        self.now >= self.nodes[at].syncs_at && !self.has(at, Change::BreaksReplica)
    }

    fn runs(&self) -> bool {
        self.is_synced(self.primary) && !self.has(self.primary, Change::BreaksPrimary)
    }

    fn reaches(&self, from: usize, to: usize) -> bool {
        let is_linked =
            |at: usize| self.now >= self.nodes[at].cut_until && !(at == 2 && self.has(2, Change::CutsWitness));
        self.nodes[to].dead_until.is_none() && (from == to || (is_linked(from) && is_linked(to)))
    }

    fn standing(&self, at: usize) -> Standing {
        let (is_primary, standby, node) = (at == self.primary, 1 - self.primary, &self.nodes[at]);
        let failure = (is_primary && self.has(at, Change::BreaksPrimary)).then(|| String::from("start failed"));
        let condition = Condition {
            is_primary,
            runs: is_primary && self.runs(),
            may_run: at < 2,
            misses_copy: (0..2).any(|other| !self.reaches(at, other)),
            faults: failure
                .iter()
                .map(|text| fault::Fault::new(fault::FaultKind::Hook, "start".into(), text))
                .collect(),
            failure,
            copy: (at < 2).then(|| (CopyState::Standby, NODES[at].into())),
            in_sync: self.is_synced(standby).then(|| NODES[standby].into()).into_iter().collect(),
            ..Condition::default()
        };
        let standing = node.guard.standing([("db".into(), condition)].into());
        let unreached = (0..3).filter(|to| !self.reaches(at, *to)).map(|to| NODES[to].into()).collect();
        Standing { unreached, ..standing }
    }

    /// Counts a step of the daemon `at`, and injects its fault. Returns `None` if that daemon is dead.
    fn step(&mut self, at: usize) -> Option<&mut Node> {
        self.steps += 1;
        match self.faults.iter().find(|(step, _)| *step == self.steps).map(|(_, fault)| *fault) {
            Some(Fault::Command) => self.is_command_dead = true,
            Some(Fault::Daemon(at, time)) => self.nodes[at].dead_until = Some(self.now + time),
            Some(Fault::Link(at)) => self.nodes[at].cut_until = self.now + LONG,
            Some(Fault::Host) => {
                (self.is_command_dead, self.nodes[self.origin].dead_until) = (true, Some(self.now + LONG))
            }
            Some(Fault::Reply) | None => {}
        }
        Some(&mut self.nodes[at]).filter(|node| node.dead_until.is_none())
    }

    fn store(&mut self, at: usize) -> Option<()> {
        let node = self.step(at)?;
        node.stored = node.guard.record().clone();
        node.guard.on_stored(&node.stored);
        Some(())
    }

    fn load(&mut self, at: usize, is_new: bool) {
        if at < 2 && self.nodes[at].has_new != is_new {
            self.has_ended_last_copy |= at == self.primary && self.runs() && !self.reaches(at, 1 - at);
            self.has_risked_data |= !self.is_synced(1 - at);
            self.nodes[at].syncs_at = self.now + SYNC_TIME;
        }
        self.nodes[at].has_new = is_new;
        self.nodes[at].guard.on_reloaded(!is_new, is_new);
    }

    fn switch_over(&mut self, to: &str) {
        assert!(self.is_synced(index(to)));
        (self.primary, self.switchovers) = (index(to), self.switchovers + 1);
    }

    fn order(&mut self, from: usize, to: usize, order: &Order) -> Option<Standing> {
        self.reaches(from, to).then(|| self.nodes[to].guard.on_order(self.now, NODES[from], order))?;
        Some(self.standing(to))
    }

    fn answer(&mut self, at: usize, ask: Ask) -> Option<Answer> {
        self.step(at)?;
        let is_replied = !self.faults.contains(&(self.steps, Fault::Reply));
        let mut answer = (self.reaches(self.origin, at) && !self.is_command_dead).then_some(Answer::Done)?;
        match ask {
            Ask::Order(order) => answer = Answer::Standing(self.order(self.origin, at, &order)?.into()),
            Ask::Begin(terms) => {
                self.nodes[at].guard.begin(self.now, *terms, true).ok()?;
                self.store(at)?;
                answer = Answer::Begun(self.nodes[at].stored.terms.clone().into());
            }
            Ask::Step(Step::Install) => {
                self.nodes[at].guard.install().ok()?;
                self.store(at)?;
                self.step(at)?.has_files = true;
            }
            Ask::Step(Step::Write) => self.nodes[at].has_files = true,
            Ask::Reload => self.load(at, self.nodes[at].has_files),
            Ask::Switchover(_, to) => self.switch_over(&to),
            other => panic!("{other:?}"),
        }
        is_replied.then_some(answer)
    }

    fn run_daemon(&mut self, at: usize) -> Option<()> {
        let (now, node) = (self.now, &mut self.nodes[at]);
        if node.dead_until.take_if(|until| now >= *until).is_some() {
            node.guard = Guard::recover(now, NODES[at], node.stored.clone());
            let is_new =
                if node.guard.record().phase == Phase::Undoing { node.stored.uses_new } else { node.has_files };
            self.load(at, is_new);
        }
        let order = self.reaches(at, at).then(|| self.nodes[at].guard.poll(now))?;
        if !self.nodes[at].guard.is_stored() {
            self.store(at)?;
        }
        let order = order?;
        let all = (0..3).filter_map(|to| Some((NODES[to].into(), self.order(at, to, &order)?))).collect();
        match self.nodes[at].guard.step(now, NODES[at], &all)? {
            Act::Restore => self.store(at)?,
            Act::Switchover(.., to) => return self.step(at).is_some().then(|| self.switch_over(&to)),
            other => panic!("{other:?}"),
        }
        self.step(at)?.has_files = false;
        self.step(at)?;
        self.load(at, false);
        self.nodes[at].guard.on_restored();
        Some(())
    }

    fn tick(&mut self) {
        // Little happens during a long absence, so larger ticks save most of the test's time.
        let is_slow = self.nodes.iter().any(|node| node.dead_until.unwrap_or(node.cut_until) > self.now + GRACE);
        self.now = self.now + if is_slow { TICK * 4 } else { TICK };
        assert!(self.now.since(Instant::default()) < WORK_TIME, "no end: {:?} {:?}", self.change, self.faults);
        self.outage += TICK * u32::from(!self.runs());
        for at in 0..3 {
            if !self.is_command_dead && self.reaches(self.origin, at) {
                self.nodes[at].guard.on_order(self.now, NODES[self.origin], &Order::Renew);
            }
            self.run_daemon(at);
        }
    }

    fn trial(&self, id: u64) -> Trial {
        let report = |node| {
            let effects = (!self.nodes[index(node)].has_new).then(|| ("db".into(), Effect::Restarted));
            let copies = effects.iter().map(|_| ("db".into(), CopyEffect::Emptied)).collect();
            let is_same = effects.is_none();
            let preview = Preview { copies, is_same, effects: effects.into_iter().collect(), ..Preview::default() };
            (node, Report { preview, ..Report::default() })
        };
        let plan = Plan { stops: BTreeMap::new(), order: NODES.into() };
        Trial::new(id, 0, NODES[self.origin], &plan, &NODES.map(report).into(), Duration::ZERO, &[])
    }

    /// Returns `None` if the command is killed.
    fn apply(&mut self, id: u64) -> Option<Result<(), String>> {
        let (mut trial, mut replies) = (self.trial(id), Vec::new());
        self.is_command_dead = false;
        while !self.is_command_dead {
            let (wait, asks) = match trial.step(self.now, replies, &mut self.shown) {
                Next::Round(wait, asks) => (wait, asks),
                Next::End(outcome) => return Some(outcome.map_err(|failure| failure.to_string())),
            };
            if !wait.is_zero() {
                self.tick();
            }
            let answers = asks.into_iter().map(|(node, ask)| self.answer(index(&node), ask));
            replies = answers.map(|answer| answer.ok_or(Failure::Lost("silent".into()))).collect();
        }
        None
    }

    /// Runs the daemons until all are up and have ended their trials.
    fn settle(&mut self) {
        self.is_command_dead = true;
        while self.nodes.iter().any(|node| node.dead_until.is_some() || node.stored.phase.is_open()) {
            self.tick();
        }
    }

    /// Runs the command, and then the daemons until they are done. Checks that they agree with it and with each other.
    fn run(mut self, id: u64) -> Self {
        let outcome = self.apply(id);
        self.settle();
        let (is_kept, case) = (self.nodes[0].has_new, format!("{:?} {:?}: {outcome:?}", self.change, self.faults));
        assert!(self.nodes.iter().all(|node| (node.has_new, node.has_files) == (is_kept, is_kept)), "split: {case}");
        assert!(!is_kept || self.change == Change::Works, "{case}");
        match outcome {
            Some(Ok(())) => assert!(is_kept, "{case}"),
            Some(Err(text)) => assert!(!is_kept || text.contains("has not confirmed"), "{case}"),
            None => {}
        }
        self
    }
}

fn world(change: Change, origin: usize, faults: &[(usize, Fault)]) -> World {
    World { change, origin, faults: faults.into(), ..World::default() }
}

fn faults() -> impl Iterator<Item = Fault> {
    let of_nodes = (0..3).flat_map(|at| [Fault::Daemon(at, SHORT), Fault::Daemon(at, LONG), Fault::Link(at)]);
    of_nodes.chain([Fault::Command, Fault::Reply, Fault::Host])
}

#[test]
fn change_rolls_as_forecast_with_one_switchover() {
    let world = World::default();
    let forecast = world.trial(1).forecast(&NODES.map(|node| (node.into(), world.standing(index(node)))).into());
    let standby = |node| format!("  db: change the standby on {node}, and wait until it is in sync\n");
    let moves = [standby("b"), "  db: switch over from a to b\n".into(), standby("a")].concat();
    assert_eq!(forecast, Ok(format!("One node changes at a time:\n{moves}")));
    let world = world.run(1);
    assert!(world.nodes[0].has_new && !world.has_risked_data);
    assert_eq!((world.switchovers, world.outage), (1, Duration::ZERO));
}

#[test]
fn restart_of_the_last_volatile_copy_is_refused() {
    let mut world = World::default();
    world.nodes[1].dead_until = Some(world.now + LONG);
    let all = ["a", "w"].map(|node| (node.into(), world.standing(index(node)))).into();
    assert!(world.trial(1).forecast(&all).unwrap_err().contains("a has the only reachable copy"));
}

#[test]
fn nodes_agree_after_any_fault_at_any_step() {
    for (change, origin) in [
        (Change::Works, 0),
        (Change::Works, 2),
        (Change::BreaksReplica, 1),
        (Change::BreaksPrimary, 0),
        (Change::CutsWitness, 1),
    ] {
        for step in 0..=world(change, origin, &[]).run(1).steps {
            for fault in faults() {
                let world = world(change, origin, &[(step, fault)]).run(1);
                let case = format!("{change:?}: {fault:?} at {step}");
                assert!(!world.has_ended_last_copy, "{case}");
                // The model has no failover, so a node that is gone for long makes an outage by itself.
                if matches!(fault, Fault::Command | Fault::Reply | Fault::Daemon(_, SHORT)) {
                    assert!(!world.has_risked_data && world.outage < GRACE * 2, "{case}");
                    assert!(change != Change::BreaksReplica || world.outage.is_zero(), "{case}");
                }
            }
        }
    }
}

/// A host that boots before it has stored the trial loads the operator's edit. `cluster` then advises an apply there.
#[test]
fn power_loss_of_the_edited_host_at_any_step_ends_in_agreement_or_names_the_way_out() {
    for change in [Change::Works, Change::BreaksPrimary] {
        let mut splits = 0;
        for step in 1..=world(change, 1, &[]).run(1).steps {
            let mut world = world(change, 1, &[(step, Fault::Host)]);
            world.nodes[1].has_files = true;
            world.apply(1);
            world.settle();
            let new_on = |world: &World| world.nodes.each_ref().map(|node| node.has_new);
            assert!(world.nodes.iter().all(|node| node.has_new == node.has_files), "{step}");
            if world.nodes[1].stored.terms.id == 1 {
                assert_eq!(new_on(&world), [world.nodes[0].has_new; 3], "{change:?} {step}");
                continue;
            }
            splits += 1;
            assert_eq!(new_on(&world), [false, true, false], "{change:?} {step}");
            match world.apply(2).unwrap() {
                Ok(()) => assert_eq!((change, new_on(&world)), (Change::Works, [true; 3])),
                Err(text) => {
                    assert_eq!(change, Change::BreaksPrimary, "{text}");
                    assert!(text.contains("the previous configuration is in effect on a, w."), "{text}");
                    assert!(text.ends_with("run on a: hastmonctl apply --overwrite"), "{text}");
                }
            }
        }
        assert!(splits > 0);
    }
}

#[test]
fn nodes_agree_after_a_second_fault_while_they_finish_without_the_command() {
    for first in 1..=World::default().run(1).steps {
        let killed = (first, Fault::Command);
        for second in first + 1..=world(Change::Works, 0, &[killed]).run(1).steps {
            for fault in (0..3).map(|at| Fault::Daemon(at, GRACE * 2)) {
                world(Change::Works, 0, &[killed, (second, fault)]).run(1);
            }
        }
    }
}

#[test]
fn repeated_command_resumes_without_another_switchover() {
    for step in 1..=World::default().run(1).steps {
        let mut world = world(Change::Works, 0, &[(step, Fault::Command)]);
        world.apply(1);
        world.tick();
        let confirmed = world.nodes.iter().filter(|node| node.stored.phase == Phase::Confirmed).count();
        let is_half_confirmed = confirmed > 0 && world.nodes.iter().any(|node| node.stored.phase == Phase::Trying);
        let world = world.run(2);
        assert!(!world.has_risked_data, "{step}");
        assert!(is_half_confirmed || (world.nodes[0].has_new && world.switchovers == 1), "{step}");
    }
}

#[test]
fn replica_is_not_blamed_for_a_slow_switchover() {
    let standby = Condition { copy: Some((CopyState::Standby, String::new())), ..Condition::default() };
    let view = View([("a".into(), [("db".into(), standby)].into())].into());
    assert_eq!(trouble::replica(&view, "a", "db").unwrap().limit, WORK_TIME);
}

#[test]
fn only_a_new_fault_counts_and_a_restarted_service_gets_time() {
    let runs = Condition { runs: true, ..Condition::default() };
    let faults = [fault::Fault::new(fault::FaultKind::Probe, "http".into(), &"no")].into();
    let fails = Condition { failed_probe: Some("no".into()), faults, ..runs.clone() };
    let slow = Condition { start_time: Some(LONG), ..fails.clone() };
    let cases = [
        (&runs, &runs, false, None),
        (&fails, &Condition::default(), false, None),
        (&runs, &fails, false, Some(Duration::ZERO)),
        (&runs, &fails, true, Some(GRACE)),
        (&runs, &slow, true, Some(LONG)),
        (&runs, &Condition::default(), true, Some(GRACE)),
        (&runs, &Condition { is_busy: true, ..Condition::default() }, true, Some(WORK_TIME)),
        (&runs, &Condition { is_stopped: true, ..Condition::default() }, false, None),
        (&runs, &Condition { unheard: ["b".into()].into(), ..runs.clone() }, false, Some(GRACE)),
    ];
    for (before, after, is_restarted, limit) in cases {
        let view = |it: &Condition| View([("a".into(), [("web".into(), it.clone())].into())].into());
        let terms = Terms { before: view(before), nodes: NODES.map(String::from).into(), ..Terms::default() };
        let starting = is_restarted.then(|| "web".into()).into_iter().collect();
        let found = trouble::find(&terms, &view(after), &terms.before.healthy().collect(), &starting);
        assert_eq!(found.iter().map(|it| it.limit).min(), limit, "{after:?}");
    }
}

#[test]
fn change_during_a_failover_must_not_make_a_standby_fail_its_checks() {
    let standby = Condition { copy: Some((CopyState::Standby, String::new())), ..Condition::default() };
    let refuses = Condition { findings: [FailedCheck::new(Check::Login, "app", "no")].into(), ..standby.clone() };
    let untested = Condition { is_pending: true, ..standby.clone() };
    let cases = [
        (&standby, &standby, None),
        (&standby, &refuses, Some(GRACE)),
        (&standby, &untested, Some(CHECK_TIME)),
        (&refuses, &refuses, None),
        (&untested, &refuses, None),
        (&standby, &Condition { is_primary: true, runs: true, ..refuses.clone() }, None),
    ];
    for (before, after, limit) in cases {
        let view = |it: &Condition| View([("a".into(), [("db".into(), it.clone())].into())].into());
        let terms = Terms { before: view(before), ..Terms::default() };
        let found = trouble::find(&terms, &view(after), &terms.before.healthy().collect(), &BTreeSet::new());
        assert_eq!(found.iter().map(|it| it.limit).min(), limit, "{before:?} {after:?}");
    }
}

#[test]
fn old_fault_excuses_only_itself_whatever_its_text() {
    use hastmon_core::condition::fault::{Fault, FaultKind};
    let view = |node: &str, it: Condition| View([(node.into(), [("web".into(), it)].into())].into());
    let with = |faults: &[Fault]| Condition { runs: true, faults: faults.into(), ..Condition::default() };
    let troubles = |before: Condition, node, after| -> Vec<String> {
        let terms = Terms { before: view("a", before), ..Terms::default() };
        let found = trouble::find(&terms, &view(node, after), &terms.before.healthy().collect(), &BTreeSet::new());
        found.into_iter().map(|it| it.text).collect()
    };
    for kind in [FaultKind::Hook, FaultKind::Probe, FaultKind::Part] {
        let old = |text: &str| Fault::new(kind, "old".into(), &text);
        let both = with(&[old("after 7 ms"), Fault::new(kind, "new".into(), &"broken")]);
        assert_eq!(troubles(with(&[old("after 5 ms")]), "a", both), ["web: on a: broken"]);
        let moved = troubles(with(&[old("full")]), "b", with(&[old("full")]));
        assert_eq!(moved.is_empty(), kind == FaultKind::Part);
    }
}
