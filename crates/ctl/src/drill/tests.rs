use std::collections::VecDeque;

use super::*;

/// A fake cluster of three nodes, seen from a. `switch` returns the scripted replies first and then succeeds.
struct FakeCluster {
    on: &'static str,
    scripted: VecDeque<SwitchoverReply>,
    requested: Vec<Option<String>>,
    interrupt_after: usize,
    in_reach: u32,
    reported: Vec<Direction>,
    /// The resource returns to a by itself before the next query.
    returns_by_itself: bool,
    state: State,
    paused: Option<String>,
    /// The resource does not stay up on b.
    crashes_on_b: bool,
    fails_clients_on: Option<&'static str>,
    /// For how many pauses b is not ready after each switchover.
    catches_up_in: u32,
    /// For how many more pauses b is not ready.
    behind: u32,
}

fn fake() -> FakeCluster {
    FakeCluster {
        on: "a",
        scripted: VecDeque::new(),
        requested: Vec::new(),
        interrupt_after: usize::MAX,
        in_reach: 3,
        reported: Vec::new(),
        returns_by_itself: false,
        state: State::Stopped,
        paused: None,
        crashes_on_b: false,
        fails_clients_on: None,
        catches_up_in: 0,
        behind: 0,
    }
}

fn steps() -> Vec<(String, Duration)> {
    ["stopped", "given back", "held", "runs"].map(|step| (step.to_string(), Duration::from_millis(100))).into()
}

fn refused(why: &str) -> SwitchoverReply {
    SwitchoverReply::refused(why.to_string())
}

fn failed(why: &str) -> SwitchoverReply {
    SwitchoverReply { outcome: Err(why.to_string()), steps: steps() }
}

impl DrillCluster for FakeCluster {
    fn test_routes(&mut self, _: &mut RouteTests, _: &str, _: &str) {}

    fn search_files(&mut self) {}

    fn verdict(&mut self) -> Result<(), String> {
        if self.fails_clients_on == Some(self.on) { Err("clients fail".into()) } else { Ok(()) }
    }

    fn observe(&mut self) -> Result<DrillView, String> {
        if self.returns_by_itself && self.on != "a" {
            self.on = "a";
        }
        let is_here = self.on == "a";
        Ok(DrillView {
            node: "a".to_string(),
            role: if is_here { Role::Primary } else { Role::Secondary },
            state: Some(if is_here { State::Run } else { self.state }),
            runs_on: Some(self.on.to_string()),
            starts_on: (self.crashes_on_b && !is_here).then(|| self.on.to_string()),
            in_reach: self.in_reach,
            needed: 2,
            voters: 3,
            heartbeat: Duration::from_secs(1),
            paused: self.paused.clone(),
            unready: Vec::from_iter((self.behind > 0).then(|| ("b".to_string(), "b is not ready".to_string()))),
            replicates: true,
        })
    }

    fn switch(&mut self, to: Option<&str>) -> Result<SwitchoverReply, String> {
        self.requested.push(to.map(ToString::to_string));
        if let Some(reply) = self.scripted.pop_front() {
            return Ok(reply);
        }
        self.behind = self.catches_up_in;
        self.on = if self.on == "a" { "b" } else { "a" };
        Ok(SwitchoverReply { outcome: Ok(()), steps: steps() })
    }

    fn pause(&mut self) -> Duration {
        self.behind = self.behind.saturating_sub(1);
        Duration::from_secs(1)
    }

    fn is_interrupted(&self) -> bool {
        self.reported.len() >= self.interrupt_after
    }

    fn report_leg(&mut self, leg: &Leg) {
        self.reported.push(leg.direction);
    }
}

fn run(fake: &mut FakeCluster, rounds: u32, to: Option<&str>) -> DrillReport {
    let to = to.map(ToString::to_string);
    let resource = "web".to_string();
    let report = DrillReport { resource, rounds, to, ..DrillReport::default() };
    let before = fake.observe().unwrap();
    DrillRun { cluster: fake, report }.run_all(&before)
}

#[test]
fn drill_ends_only_when_a_failover_would_work_again() {
    let mut slow = FakeCluster { catches_up_in: 30, ..fake() };
    assert_eq!((run(&mut slow, 1, None).end, slow.behind), (DrillOutcome::Done, 0));
    let mut stuck = FakeCluster { catches_up_in: u32::MAX, ..fake() };
    assert_eq!(run(&mut stuck, 1, None).end, DrillOutcome::NoFailover("b is not ready".to_string()));
    let mut never_ready = FakeCluster { catches_up_in: u32::MAX, behind: u32::MAX, ..fake() };
    assert_eq!(run(&mut never_ready, 1, None).end, DrillOutcome::Done);
}

#[test]
fn each_round_goes_there_and_back_to_the_same_target() {
    let mut fake = fake();
    let report = run(&mut fake, 3, None);
    assert_eq!((report.end.clone(), report.completed(), report.legs.len()), (DrillOutcome::Done, 3, 6));
    assert_eq!((report.runs_on.as_deref(), report.to.as_deref()), (Some("a"), Some("b")));
    let requested: Vec<Option<&str>> = fake.requested.iter().map(Option::as_deref).collect();
    assert_eq!(requested, [None, Some("a"), Some("b"), Some("a"), Some("b"), Some("a")]);
    assert!(report.legs.iter().all(|leg| leg.node.is_some()));
}

#[test]
fn refusal_aborts_the_first_leg_but_not_later_ones() {
    let mut at_first = fake();
    at_first.scripted = [refused("b is not connected")].into();
    let report = run(&mut at_first, 2, Some("b"));
    assert_eq!((report.end, report.legs.len()), (DrillOutcome::Refused("b is not connected".to_string()), 0));
    let mut later = fake();
    let gone = SwitchoverReply { outcome: Ok(()), steps: steps() };
    later.scripted = [gone, refused("not yet"), refused("not yet")].into();
    later.on = "a";
    // The scripted success does not move the resource, so it appears to have returned by itself.
    let report = run(&mut later, 1, Some("b"));
    assert_eq!(report.end, DrillOutcome::Done);
}

#[test]
fn wait_for_the_return_leg_times_out() {
    let mut fake = fake();
    fake.state = State::Unknown;
    let report = run(&mut fake, 1, Some("b"));
    assert_eq!(report.end, DrillOutcome::Failed("a is secondary, its state is unknown".to_string()));
    assert_eq!((report.runs_on.as_deref(), fake.requested.len()), (Some("b"), 1));
}

#[test]
fn first_failed_leg_ends_the_drill() {
    let mut fake = fake();
    fake.scripted = [failed("b could not start it")].into();
    let report = run(&mut fake, 5, Some("b"));
    assert_eq!((report.end.clone(), report.legs.len()), (DrillOutcome::Failed("b could not start it".to_string()), 1));
    assert_eq!((report.completed(), report.runs_on.as_deref()), (0, Some("a")));
}

#[test]
fn interrupted_drill_moves_the_resource_back_first() {
    for (after, legs) in [(1, 2), (2, 2), (3, 4)] {
        let mut fake = fake();
        fake.interrupt_after = after;
        let report = run(&mut fake, 5, Some("b"));
        assert_eq!((report.end, report.legs.len(), fake.on), (DrillOutcome::Interrupted, legs, "a"), "after {after}");
    }
    let mut fake = fake();
    fake.interrupt_after = 3;
    assert_eq!(run(&mut fake, 2, Some("b")).end, DrillOutcome::Done, "the last way back was under way");
    let mut at_once = super::tests::fake();
    at_once.interrupt_after = 0;
    let report = run(&mut at_once, 2, Some("b"));
    assert_eq!((report.end, report.legs.len(), report.runs_on.as_deref()), (DrillOutcome::Interrupted, 0, Some("a")));
}

#[test]
fn no_switchover_is_requested_after_an_automatic_return() {
    let mut fake = fake();
    fake.returns_by_itself = true;
    let report = run(&mut fake, 2, Some("b"));
    assert_eq!((report.end.clone(), report.completed(), fake.requested.len()), (DrillOutcome::Done, 2, 2));
}

#[test]
fn drill_is_refused_without_majority_or_local_primary() {
    let mut alone = fake();
    alone.in_reach = 1;
    let why = "1 of 3 nodes are in reach of a, which needs 2".to_string();
    assert_eq!((run(&mut alone, 1, Some("b")).end, alone.requested.len()), (DrillOutcome::Refused(why), 0));
    let mut away = fake();
    away.on = "b";
    let DrillOutcome::Refused(why) = run(&mut away, 1, None).end else { panic!() };
    assert_eq!(why, "a is secondary and not primary: run the drill on b, which runs it");
    let seen =
        DrillView { role: Role::Primary, state: Some(State::Starting), runs_on: None, ..fake().observe().unwrap() };
    assert_eq!(seen.ready_to_leave(), LegReadiness::Not("it does not run on a: its state is starting".to_string()));
    let seen = DrillView { runs_on: Some("c".to_string()), ..away.observe().unwrap() };
    assert_eq!(seen.ready_to_return("b"), LegReadiness::Not("it does not run on b any more, but on c".to_string()));
}

#[test]
fn paused_resource_is_not_moved() {
    let why = "web is paused by root on b since 1970-01-01 00:00:00 UTC; hastmonctl resume web first".to_string();
    let mut paused = fake();
    paused.paused = Some(why.clone());
    assert_eq!((run(&mut paused, 1, Some("b")).end, paused.requested.len()), (DrillOutcome::Refused(why.clone()), 0));
    let seen = DrillView {
        runs_on: Some("b".to_string()),
        role: Role::Secondary,
        state: Some(State::Stopped),
        ..paused.observe().unwrap()
    };
    assert_eq!(seen.ready_to_return("b"), LegReadiness::Not(why));
}

#[test]
fn confirmation_shows_rounds_and_expected_durations() {
    let what = DrillArgs { own_node: None, rounds: 3, yes: false, json: false, resource: "web".to_string(), to: None };
    let ms = Duration::from_millis;
    let known = ScriptTimings { stop: Some(ms(120)), start: Some(ms(1500)), limits: Some((ms(30_000), ms(60_000))) };
    let text = "This moves web to the best other node and back, 3 times: 6 switchovers.\nEach interrupts the service while \
                stop and start run; their last durations here: stop 0.120 s, start 1.500 s (at most 30 s and 60 s).\n";
    assert_eq!(warning(&what, &known), text);
    assert!(warning(&what, &ScriptTimings::default()).ends_with("while stop and start run.\n"));
    let line =
        br#"{"kind":"hook_ended","detail":{"hook":"stop","outcome":{"ended":{"code":0}},"took_ms":12.5,"output":[]}}"#;
    assert_eq!(hook_duration(line), Some(("stop".to_string(), Duration::from_micros(12_500))));
    let failed = br#"{"detail":{"hook":"stop","outcome":{"ended":{"code":1}},"took_ms":12.5}}"#;
    assert_eq!(hook_duration(failed), None);
}

#[test]
fn resource_that_crashes_on_the_target_returns_and_fails_the_drill() {
    let mut fake = FakeCluster { crashes_on_b: true, ..fake() };
    let report = run(&mut fake, 3, None);
    assert!(
        matches!(&report.end, DrillOutcome::DoesNotStay(why) if why.starts_with("the resource exited on b")),
        "{:?}",
        report.end
    );
    assert_eq!((report.completed(), report.legs.len(), report.runs_on.as_deref()), (0, 2, Some("a")));
}

#[test]
fn server_that_fails_its_checks_on_either_node_fails_the_drill_and_the_resource_returns() {
    for node in ["a", "b"] {
        let report = run(&mut FakeCluster { fails_clients_on: Some(node), ..fake() }, 1, None);
        assert_eq!(report.end, DrillOutcome::DoesNotStay("clients fail".into()));
        assert_eq!((report.legs.len(), report.runs_on.as_deref()), (2, Some("a")));
    }
}
