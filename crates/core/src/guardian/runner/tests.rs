//! Tests of the runner alone, with arbitrary commands and a script that behaves arbitrarily.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::hooks::Call;
use crate::lease::Budget;

const BUDGET: Duration = Duration::from_secs(2);

#[derive(Clone, Debug)]
enum Move {
    Run(Hook),
    Stop,
    Close,
    Renew,
    Exit(i32),
    WaitMs(u64),
}

fn step() -> impl Strategy<Value = Move> {
    prop_oneof![
        8 => prop::sample::select(&[Hook::Start, Hook::Status, Hook::Connect, Hook::Stop][..]).prop_map(Move::Run),
        1 => Just(Move::Stop),
        1 => Just(Move::Close),
        3 => Just(Move::Renew),
        8 => (0..3).prop_map(Move::Exit),
        4 => (1..2500_u64).prop_map(Move::WaitMs),
    ]
}

struct Bench {
    runner: Runner,
    now: Instant,
    until: Instant,
    running: Option<Call>,
    /// When the runner first reported that the resource has stopped, or could not be stopped.
    told: Option<Instant>,
}

impl Bench {
    fn new(knows_kill: bool) -> Self {
        let mut resource = crate::testing::resource("");
        (resource.stop_timeout, resource.kill_timeout) = (BUDGET * 30, knows_kill.then_some(BUDGET));
        let now = Instant::default();
        let mut bench = Self { runner: Runner::new(&resource), now, until: now, running: None, told: None };
        bench.renew();
        bench
    }

    fn renew(&mut self) {
        self.until = self.now + Duration::from_secs(3);
        self.runner.set_permit(Some(Permit {
            epoch: Some(1),
            until: self.until,
            budget: Budget { span: BUDGET, kills: self.runner.limits.knows_kill() },
        }));
    }

    fn take(&mut self, step: Move) {
        match step {
            Move::Run(hook) => self.runner.run(self.now, hook, "".into()),
            Move::Stop => self.runner.stop(self.now, "".into()),
            Move::Close => self.runner.close(self.now, "".into()),
            Move::Renew => self.renew(),
            Move::Exit(code) => {
                let call = self.running.take();
                call.into_iter().for_each(|call| self.runner.on_exit(self.now, call.id, Exit::Code(code)));
            }
            Move::WaitMs(ms) => self.wait_until(self.now + Duration::from_millis(ms)),
        }
        self.act();
    }

    fn next_deadline(&self) -> Option<Instant> {
        self.runner.next_deadline().into_iter().chain(self.runner.permit_ends()).min()
    }

    fn wait_until(&mut self, end: Instant) {
        while let Some(due) = self.next_deadline().filter(|due| *due <= end) {
            self.now = due.max(self.now);
            self.runner.on_timer(self.now);
            self.act();
            assert!(self.next_deadline().is_none_or(|next| next > self.now), "it would spin");
            if self.now == self.until && self.told.is_none() {
                let hook = if self.runner.limits.knows_kill() { Hook::Kill } else { Hook::Stop };
                assert_eq!(self.running.as_ref().map(|call| call.hook), Some(hook), "at the end of the permit");
            }
        }
        self.now = end;
    }

    /// Carries out the runner's steps. The simulated processes ignore TERM and exit on KILL.
    fn act(&mut self) {
        let mut killed = Vec::new();
        for deed in self.runner.take_steps() {
            match deed {
                Step::Hook(HookAction::Run(call)) => {
                    assert!(call.hook != Hook::Start || (self.now < self.until && self.told.is_none()));
                    assert_eq!(self.running.replace(call), None, "two calls side by side");
                }
                Step::Hook(HookAction::Kill(id)) => killed.extend(self.running.take_if(|call| call.id == id)),
                Step::Closed | Step::Failed { .. } => _ = self.told.get_or_insert(self.now),
                Step::Hook(_) | Step::Stopping => {}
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
    fn whatever_it_is_told_the_resource_ends_with_its_permit(
        knows_kill: bool,
        steps in prop::collection::vec(step(), 0..40),
    ) {
        let mut bench = Bench::new(knows_kill);
        steps.into_iter().for_each(|step| bench.take(step));
        let end = bench.until + BUDGET;
        bench.wait_until(end.max(bench.now));
        prop_assert!(bench.told.is_some_and(|at| at <= end));
    }
}

#[test]
fn a_start_that_has_waited_while_the_process_was_frozen_is_not_run() {
    let mut bench = Bench::new(true);
    bench.take(Move::Run(Hook::Connect));
    bench.take(Move::Run(Hook::Start));
    bench.now = bench.until + BUDGET * 10;
    bench.take(Move::Exit(0));
    assert_eq!(bench.running.map(|call| call.hook), Some(Hook::Kill));
}

#[test]
fn a_stop_that_has_worked_while_the_process_was_frozen_is_no_failure() {
    let mut bench = Bench::new(true);
    bench.take(Move::Close);
    bench.now = bench.until + BUDGET * 10;
    bench.take(Move::Exit(0));
    bench.take(Move::WaitMs(10));
    bench.take(Move::Exit(0));
    assert!(bench.told.is_some() && !bench.runner.has_failed);
}

/// A runner for parts that have neither `stop_timeout` nor `kill_timeout`, with a script and an agent among them.
fn with_default_limits() -> Bench {
    let mut bench = Bench::new(false);
    let stop_defaults = crate::config::StopDefaults { kill: Some(BUDGET), least_for_agent: Some(BUDGET) };
    bench.runner.reconfigure(&Resource { stop_timeout: BUDGET * 30, stop_defaults, ..crate::testing::resource("") });
    bench
}

#[test]
fn an_agent_may_stop_for_minutes_but_is_killed_when_the_lease_ends() {
    let mut bench = with_default_limits();
    bench.take(Move::Close);
    let first = bench.running.clone();
    for _ in 0..200 {
        bench.take(Move::WaitMs(1000));
        bench.take(Move::Renew);
    }
    assert_eq!((&bench.running, bench.told), (&first, None));
    bench.take(Move::WaitMs(3000));
    assert_eq!(bench.running.map(|call| call.hook), Some(Hook::Kill));
}

#[test]
fn parts_that_outlast_the_default_kill_get_a_full_stop_next() {
    let mut bench = with_default_limits();
    bench.take(Move::WaitMs(3000));
    assert_eq!(bench.running.as_ref().map(|call| call.hook), Some(Hook::Kill));
    [Move::Exit(1), Move::Exit(2), Move::WaitMs(1000)].into_iter().for_each(|step| bench.take(step));
    assert_eq!(bench.running.map(|call| call.hook), Some(Hook::Stop));
}
