//! The guardian alone, under orders that make no sense and with a script that does what it likes.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::hooks::Call;

const BUDGET: Duration = Duration::from_secs(2);

#[derive(Clone, Debug)]
enum Step {
    Run(Hook),
    Stop,
    Close,
    Hold,
    Renew,
    Exit(i32),
    WaitMs(u64),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => prop::sample::select(&[Hook::Start, Hook::Status, Hook::Connect, Hook::Stop][..]).prop_map(Step::Run),
        1 => Just(Step::Stop),
        1 => Just(Step::Close),
        1 => Just(Step::Hold),
        3 => Just(Step::Renew),
        8 => (0..3).prop_map(Step::Exit),
        4 => (1..2500_u64).prop_map(Step::WaitMs),
    ]
}

struct Bench {
    guardian: Guardian,
    now: Instant,
    until: Instant,
    running: Option<Call>,
    /// When it was said first that the resource has ended, or could not be.
    told: Option<Instant>,
}

impl Bench {
    fn new(knows_kill: bool) -> Self {
        let mut resource = crate::testing::resource("");
        (resource.stop_timeout, resource.kill_timeout) = (BUDGET * 30, knows_kill.then_some(BUDGET));
        let now = Instant::default();
        let mut bench = Self { guardian: Guardian::new(&resource), now, until: now, running: None, told: None };
        bench.renew();
        bench
    }

    fn renew(&mut self) {
        self.until = self.now + Duration::from_secs(3);
        self.guardian.set_permit(Some(Permit {
            epoch: Some(1),
            until: self.until,
            budget: Budget { span: BUDGET, kills: self.guardian.limits.knows_kill() },
        }));
    }

    fn take(&mut self, step: Step) {
        match step {
            Step::Run(hook) => self.guardian.run(self.now, hook, "".into()),
            Step::Stop => self.guardian.stop(self.now, "".into()),
            Step::Close => self.guardian.close(self.now, "".into()),
            Step::Hold => self.guardian.hold(self.now + BUDGET * 30),
            Step::Renew => self.renew(),
            Step::Exit(code) => {
                let call = self.running.take();
                call.into_iter().for_each(|call| self.guardian.on_exit(self.now, call.id, Exit::Code(code)));
            }
            Step::WaitMs(ms) => self.wait_until(self.now + Duration::from_millis(ms)),
        }
        self.act();
    }

    fn wait_until(&mut self, end: Instant) {
        while let Some(due) = self.guardian.next_deadline().filter(|due| *due <= end) {
            self.now = due.max(self.now);
            self.guardian.on_timer(self.now);
            self.act();
            assert!(self.guardian.next_deadline().is_none_or(|next| next > self.now), "it would spin");
            if self.now == self.until && self.told.is_none() {
                let hook = if self.guardian.limits.knows_kill() { Hook::Kill } else { Hook::Stop };
                assert_eq!(self.running.as_ref().map(|call| call.hook), Some(hook), "at the end of the permit");
            }
        }
        self.now = end;
    }

    /// Processes ignore TERM, and die of KILL.
    fn act(&mut self) {
        let mut killed = Vec::new();
        for deed in self.guardian.take_deeds() {
            match deed {
                Deed::Hook(HookAction::Run(call)) => {
                    assert!(call.hook != Hook::Start || (self.now < self.until && self.told.is_none()));
                    assert_eq!(self.running.replace(call), None, "two calls side by side");
                }
                Deed::Hook(HookAction::Kill(id)) => killed.extend(self.running.take_if(|call| call.id == id)),
                Deed::Closed | Deed::Failed { .. } => _ = self.told.get_or_insert(self.now),
                Deed::Hook(_) | Deed::Stopping => {}
            }
        }
        for call in killed {
            self.guardian.on_exit(self.now, call.id, Exit::Signal(9));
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
    bench.take(Step::Run(Hook::Connect));
    bench.take(Step::Run(Hook::Start));
    bench.now = bench.until + BUDGET * 10;
    bench.take(Step::Exit(0));
    assert_eq!(bench.running.map(|call| call.hook), Some(Hook::Kill));
}

#[test]
fn the_lease_of_an_earlier_worker_starts_nothing() {
    let Bench { mut guardian, now, until, .. } = Bench::new(true);
    assert!(guardian.may_start(now) && !guardian.may_start(until));
    guardian.set_permit(Some(Permit { epoch: None, until, budget: Budget { span: BUDGET, kills: true } }));
    assert!(!guardian.may_start(now));
}

#[test]
fn a_stop_that_has_worked_while_the_process_was_frozen_is_no_failure() {
    let mut bench = Bench::new(true);
    bench.take(Step::Close);
    bench.now = bench.until + BUDGET * 10;
    bench.take(Step::Exit(0));
    bench.take(Step::WaitMs(10));
    bench.take(Step::Exit(0));
    assert!(bench.told.is_some() && !bench.guardian.has_failed);
}
