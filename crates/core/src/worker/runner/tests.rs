//! Tests of the runner alone, with arbitrary commands and a script that behaves arbitrarily.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::hooks::HookRun;
use crate::lease::StopBudget;

const BUDGET: Duration = Duration::from_secs(2);

#[derive(Clone, Debug)]
enum TestStep {
    Run(Hook),
    Stop,
    Close,
    Renew,
    Exit(i32),
    WaitMs(u64),
}

fn step() -> impl Strategy<Value = TestStep> {
    prop_oneof![
        8 => prop::sample::select(&[Hook::Start, Hook::Status, Hook::Connect, Hook::Stop][..]).prop_map(TestStep::Run),
        1 => Just(TestStep::Stop),
        1 => Just(TestStep::Close),
        3 => Just(TestStep::Renew),
        8 => (0..3).prop_map(TestStep::Exit),
        4 => (1..2500_u64).prop_map(TestStep::WaitMs),
    ]
}

struct RunnerHarness {
    runner: Runner,
    now: Instant,
    until: Instant,
    running: Option<HookRun>,
    /// When the runner first reported that the resource has stopped, or could not be stopped.
    reported_at: Option<Instant>,
    /// The cut-offs so far, with their delay after the end of the permit.
    cut_offs: Vec<(Duration, CutOff)>,
}

impl RunnerHarness {
    fn new(supports_kill: bool) -> Self {
        let mut resource = crate::testing::resource("");
        (resource.stop_timeout, resource.kill_timeout) = (BUDGET * 30, supports_kill.then_some(BUDGET));
        let now = Instant::default();
        let runner = Runner::new(&resource);
        let mut harness = Self { runner, now, until: now, running: None, reported_at: None, cut_offs: Vec::new() };
        harness.renew();
        harness
    }

    fn renew(&mut self) {
        self.until = self.now + Duration::from_secs(3);
        self.runner.set_permit(Some(Permit {
            epoch: Some(1),
            until: self.until,
            budget: StopBudget { span: BUDGET, uses_kill: self.runner.timeouts.supports_kill() },
        }));
    }

    fn apply(&mut self, step: TestStep) {
        match step {
            TestStep::Run(hook) => self.runner.run(self.now, hook, "".into()),
            TestStep::Stop => self.runner.stop(self.now, "".into()),
            TestStep::Close => self.runner.close(self.now, "".into()),
            TestStep::Renew => self.renew(),
            TestStep::Exit(code) => {
                let call = self.running.take();
                call.into_iter().for_each(|call| self.runner.on_exit(self.now, call.id, Exit::Code(code)));
            }
            TestStep::WaitMs(ms) => self.wait_until(self.now + Duration::from_millis(ms)),
        }
        self.act();
    }

    fn next_deadline(&self) -> Option<Instant> {
        self.runner.next_deadline().into_iter().chain(self.runner.permit_expiry()).min()
    }

    fn wait_until(&mut self, end: Instant) {
        while let Some(due) = self.next_deadline().filter(|due| *due <= end) {
            self.now = due.max(self.now);
            self.runner.on_timer(self.now);
            self.act();
            assert!(self.next_deadline().is_none_or(|next| next > self.now), "it would spin");
            if self.now == self.until && self.reported_at.is_none() {
                let hook = if self.runner.timeouts.supports_kill() { Hook::Kill } else { Hook::Stop };
                assert_eq!(self.running.as_ref().map(|call| call.hook), Some(hook), "at the end of the permit");
            }
        }
        self.now = end;
    }

    /// Carries out the runner's steps. The simulated processes ignore TERM and exit on KILL.
    fn act(&mut self) {
        let mut killed = Vec::new();
        for output in self.runner.take_steps() {
            match output {
                RunnerStep::Hook(HookAction::Run(call)) => {
                    assert!(call.hook != Hook::Start || (self.now < self.until && self.reported_at.is_none()));
                    assert_eq!(self.running.replace(call), None, "two calls side by side");
                }
                RunnerStep::Hook(HookAction::Kill(id)) => killed.extend(self.running.take_if(|call| call.id == id)),
                RunnerStep::Closed | RunnerStep::Failed { .. } => _ = self.reported_at.get_or_insert(self.now),
                RunnerStep::CutOff(how) => self.cut_offs.push((self.now.since(self.until), how)),
                RunnerStep::Hook(_) | RunnerStep::Stopping => {}
            }
        }
        for call in killed {
            self.runner.on_exit(self.now, call.id, Exit::Signal(9));
            self.act();
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1000, rng_seed: RngSeed::Fixed(24), ..ProptestConfig::default() })]

    #[test]
    fn resource_stops_when_the_permit_expires_whatever_the_commands(
        supports_kill: bool,
        steps in prop::collection::vec(step(), 0..40),
    ) {
        let mut harness = RunnerHarness::new(supports_kill);
        steps.into_iter().for_each(|step| harness.apply(step));
        let end = harness.until + BUDGET;
        harness.wait_until(end.max(harness.now));
        prop_assert!(harness.reported_at.is_some_and(|at| at <= end));
    }
}

#[test]
fn start_queued_while_the_process_was_frozen_is_not_run() {
    let mut harness = RunnerHarness::new(true);
    harness.apply(TestStep::Run(Hook::Connect));
    harness.apply(TestStep::Run(Hook::Start));
    harness.now = harness.until + BUDGET * 10;
    harness.apply(TestStep::Exit(0));
    assert_eq!(harness.running.map(|call| call.hook), Some(Hook::Kill));
}

#[test]
fn stop_that_succeeded_while_the_process_was_frozen_is_not_a_failure() {
    let mut harness = RunnerHarness::new(true);
    harness.apply(TestStep::Close);
    harness.now = harness.until + BUDGET * 10;
    harness.apply(TestStep::Exit(0));
    harness.apply(TestStep::WaitMs(10));
    harness.apply(TestStep::Exit(0));
    assert!(harness.reported_at.is_some() && !harness.runner.has_failed);
}

/// A runner for parts that have neither `stop_timeout` nor `kill_timeout`, with a script and an agent among them.
fn with_default_limits() -> RunnerHarness {
    let mut harness = RunnerHarness::new(false);
    let stop_defaults = crate::config::StopDefaults { kill: Some(BUDGET), least_for_agent: Some(BUDGET) };
    harness.runner.reconfigure(&Resource { stop_timeout: BUDGET * 30, stop_defaults, ..crate::testing::resource("") });
    harness
}

#[test]
fn an_agent_may_stop_for_minutes_but_is_killed_when_the_lease_ends() {
    let mut harness = with_default_limits();
    harness.apply(TestStep::Close);
    let first = harness.running.clone();
    for _ in 0..200 {
        harness.apply(TestStep::WaitMs(1000));
        harness.apply(TestStep::Renew);
    }
    assert_eq!((&harness.running, harness.reported_at), (&first, None));
    harness.apply(TestStep::WaitMs(3000));
    assert_eq!(harness.running.map(|call| call.hook), Some(Hook::Kill));
}

#[test]
fn parts_that_outlast_the_default_kill_get_a_full_stop_next() {
    let mut harness = with_default_limits();
    harness.apply(TestStep::WaitMs(3000));
    assert_eq!(harness.running.as_ref().map(|call| call.hook), Some(Hook::Kill));
    [TestStep::Exit(1), TestStep::Exit(2), TestStep::WaitMs(1000)].into_iter().for_each(|step| harness.apply(step));
    assert_eq!(harness.running.map(|call| call.hook), Some(Hook::Stop));
}

#[test]
fn resource_is_cut_off_within_the_budget_whatever_the_hook_does() {
    for (supports_kill, first) in [(true, CutOff::AsKill), (false, CutOff::Addresses)] {
        for exit in [None, Some(0), Some(1)] {
            let mut harness = RunnerHarness::new(supports_kill);
            // A running `start` delays the hook.
            harness.apply(TestStep::Run(Hook::Start));
            harness.apply(TestStep::WaitMs(3000));
            assert_eq!(harness.cut_offs, [(Duration::ZERO, first)]);
            exit.into_iter().for_each(|code| harness.apply(TestStep::Exit(code)));
            harness.wait_until(harness.until + BUDGET);
            let late = (exit != Some(0)).then_some((BUDGET * 7 / 10, CutOff::Everything));
            assert_eq!(harness.cut_offs.get(1).copied(), late, "{supports_kill}, {exit:?}");
        }
    }
}

#[test]
fn planned_stop_cuts_nothing_off() {
    let mut harness = RunnerHarness::new(true);
    [TestStep::Close, TestStep::Exit(1), TestStep::Exit(0)].into_iter().for_each(|step| harness.apply(step));
    harness.apply(TestStep::WaitMs(2900));
    assert_eq!((harness.running.map(|call| call.hook), harness.cut_offs), (Some(Hook::Kill), Vec::new()));
}

#[test]
fn late_hook_at_the_end_of_the_lease_is_reported_and_may_finish() {
    for supports_kill in [true, false] {
        let mut harness = RunnerHarness::new(supports_kill);
        harness.wait_until(harness.until);
        let first = harness.running.clone();
        harness.wait_until(harness.until + BUDGET * 3);
        assert_eq!((&harness.running, harness.reported_at), (&first, Some(harness.until + BUDGET)));
        harness.runner.on_exit(harness.now, first.unwrap().id, Exit::Code(0));
        assert_eq!(harness.runner.take_steps().last(), Some(&RunnerStep::Closed));
    }
}

#[test]
fn hook_that_needs_far_more_than_its_limit_finishes_in_a_later_attempt() {
    const NEEDED: Duration = Duration::from_secs(30);
    for (supports_kill, has_lease) in [(true, true), (false, true), (true, false), (false, false)] {
        let mut harness = RunnerHarness::new(supports_kill);
        let resource = Resource { stop_timeout: BUDGET, ..crate::testing::resource("") };
        harness.runner.reconfigure(&Resource { kill_timeout: supports_kill.then_some(BUDGET), ..resource });
        let (mut current, mut since) = (None, harness.now);
        let has_finished = (0..3000).any(|_| {
            if has_lease {
                harness.renew();
            }
            harness.apply(TestStep::Close);
            // `wait_until` would also check which hook runs at the end of the permit.
            harness.now = harness.now + Duration::from_millis(100);
            harness.runner.on_timer(harness.now);
            harness.act();
            if harness.running.as_ref().is_some_and(|call| call.hook == Hook::Status) {
                harness.apply(TestStep::Exit(0));
            }
            if current != harness.running {
                (current, since) = (harness.running.clone(), harness.now);
            }
            current.is_some() && harness.now.since(since) >= NEEDED
        });
        assert!(has_finished, "{supports_kill}, {has_lease}");
    }
}
