//! Tests of the hook queue on a virtual clock.

use alloc::collections::BTreeSet;

use super::*;
use crate::testing::{ms, resource, s};
use proptest::prelude::*;

/// Timeouts: 60 s for `start`, 10 s for `stop`, 5 s for `status` and 20 s for the other hooks.
const SETTINGS: &str = "start_timeout 60 stop_timeout 10 status_timeout 5 hook_timeout 20";

struct QueueHarness {
    queue: HookQueue,
    now: Instant,
    out: Vec<HookAction>,
}

impl QueueHarness {
    fn new() -> Self {
        Self::with(SETTINGS)
    }

    fn with(settings: &str) -> Self {
        let queue = HookQueue::new(HookTimeouts::of(&resource(settings)));
        Self { queue, now: Instant::from_nanos(1_000), out: Vec::new() }
    }

    fn push(&mut self, hook: Hook) {
        self.queue.push(self.now, hook, "a test", &mut self.out);
    }

    fn urgent_stop(&mut self) {
        self.queue.push_urgent_stop(self.now, Hook::Stop, "a test", &mut self.out);
    }

    fn exit(&mut self, id: u64, exit: Exit) {
        self.queue.on_exit(self.now, id, exit, &mut self.out);
    }

    fn wait(&mut self, span: Duration) {
        let until = self.now + span;
        while let Some(deadline) = self.queue.next_deadline().filter(|deadline| *deadline <= until) {
            self.now = deadline;
            self.queue.on_timer(self.now, &mut self.out);
        }
        self.now = until;
    }

    fn take(&mut self) -> Vec<HookAction> {
        core::mem::take(&mut self.out)
    }

    /// The hooks that were started, with their ids.
    fn runs(&mut self) -> Vec<(u64, Hook)> {
        let run = |action| match action {
            HookAction::Run(call) => Some((call.id, call.hook)),
            _ => None,
        };
        self.take().into_iter().filter_map(run).collect()
    }

    fn outcomes(&mut self) -> Vec<(Hook, HookOutcome)> {
        let outcome = |action| match action {
            HookAction::Finished(finished) => Some((finished.hook, finished.outcome)),
            _ => None,
        };
        self.take().into_iter().filter_map(outcome).collect()
    }

    /// Lets a hook hang in the kernel until the queue abandons it, and returns its id.
    fn hang_until_abandoned(&mut self, hook: Hook) -> u64 {
        self.push(hook);
        let id = self.runs()[0].0;
        self.wait(s(90));
        let results = self.take();
        assert!(
            results
                .iter()
                .any(|action| matches!(action, HookAction::Finished(f) if f.outcome == HookOutcome::Unkillable))
        );
        id
    }
}

const ROLE: Hook = Hook::Role { old: Role::Init, new: Role::Primary };

#[test]
fn script_arguments_are_the_event_the_resource_and_both_roles() {
    assert_eq!(Hook::Start.arguments("web"), ["start", "web"]);
    assert_eq!(ROLE.arguments("web"), ["role", "web", "init", "primary"]);
}

#[test]
fn hooks_run_one_at_a_time_and_in_order() {
    let mut harness = QueueHarness::new();
    for hook in [ROLE, Hook::Status, Hook::Connect, Hook::Start] {
        harness.push(hook);
    }
    for (id, hook) in [(1, ROLE), (2, Hook::Status), (3, Hook::Connect), (4, Hook::Start)] {
        assert_eq!(harness.runs(), [(id, hook)]);
        assert!(harness.queue.has(hook) && !harness.queue.is_idle());
        harness.exit(id, Exit::Code(0));
    }
    assert_eq!(harness.outcomes(), [(Hook::Start, HookOutcome::Ended(Exit::Code(0)))]);
    assert!(harness.queue.is_idle());
    assert_eq!(harness.queue.next_deadline(), None);
}

#[test]
fn stop_jumps_the_queue_and_replaces_queued_start_and_status() {
    let mut harness = QueueHarness::new();
    for hook in [ROLE, Hook::Connect, Hook::Status, Hook::Start, Hook::Stop] {
        harness.push(hook);
    }
    assert_eq!(harness.runs(), [(1, ROLE)]);
    harness.exit(1, Exit::Code(0));
    assert_eq!(harness.runs(), [(5, Hook::Stop)]);
    harness.exit(5, Exit::Code(0));
    assert_eq!(harness.runs(), [(2, Hook::Connect)]);
    harness.exit(2, Exit::Code(0));
    assert_eq!(harness.runs(), []);
    assert!(harness.queue.is_idle());
}

#[test]
fn stop_kills_a_running_status_and_its_exit_is_ignored() {
    let mut harness = QueueHarness::new();
    harness.push(Hook::Status);
    harness.take();
    harness.push(Hook::Stop);
    assert_eq!(harness.take()[0], HookAction::Kill(1));
    assert!(harness.queue.has(Hook::Stop) && !harness.queue.has(Hook::Status));
    harness.exit(1, Exit::Signal(9));
    assert_eq!(harness.take(), []);
    harness.exit(2, Exit::Code(0));
    assert_eq!(harness.outcomes(), [(Hook::Stop, HookOutcome::Ended(Exit::Code(0)))]);
}

#[test]
fn urgent_stop_terminates_a_running_start_and_waits_for_its_exit() {
    let mut harness = QueueHarness::new();
    harness.push(Hook::Start);
    harness.take();
    harness.urgent_stop();
    assert_eq!(harness.take(), [HookAction::Terminate(1)]);
    harness.urgent_stop();
    assert_eq!(harness.take(), [], "it does not ask twice");
    harness.wait(TERM_GRACE);
    assert_eq!(harness.take(), [HookAction::Kill(1)]);
    harness.exit(1, Exit::Signal(9));
    let results = harness.take();
    assert!(
        matches!(&results[0], HookAction::Finished(f) if f.hook == Hook::Start && f.outcome == HookOutcome::Interrupted)
    );
    assert!(matches!(&results[1], HookAction::Run(call) if call.hook == Hook::Stop));
}

#[test]
fn ordinary_stop_waits_for_a_running_start() {
    let mut harness = QueueHarness::new();
    harness.push(Hook::Start);
    harness.take();
    harness.push(Hook::Stop);
    assert_eq!(harness.take(), []);
    harness.exit(1, Exit::Code(0));
    assert!(harness.runs().contains(&(2, Hook::Stop)));
}

#[test]
fn urgent_stop_does_not_interrupt_a_running_stop() {
    let mut harness = QueueHarness::new();
    harness.push(Hook::Stop);
    harness.take();
    harness.urgent_stop();
    assert_eq!(harness.take(), []);
    harness.exit(1, Exit::Code(0));
    assert_eq!(harness.runs(), []);
}

#[test]
fn timed_out_hook_gets_term_then_kill_and_is_then_abandoned() {
    for (hook, limit) in
        [(Hook::Start, s(60)), (Hook::Stop, s(10)), (Hook::Status, s(5)), (Hook::Complain, s(20)), (ROLE, s(20))]
    {
        let mut harness = QueueHarness::new();
        harness.push(hook);
        harness.take();
        harness.wait(limit - ms(1));
        assert!(!harness.out.contains(&HookAction::Terminate(1)), "{hook}");
        harness.take();
        harness.wait(ms(1));
        assert_eq!(harness.take(), [HookAction::Terminate(1)], "{hook}");
        harness.wait(TERM_GRACE);
        assert_eq!(harness.take(), [HookAction::Kill(1)], "{hook}");
        harness.wait(KILL_GRACE);
        assert_eq!(harness.outcomes(), [(hook, HookOutcome::Unkillable)]);
        assert!(harness.queue.is_idle());
    }
}

#[test]
fn hook_that_exits_after_term_has_timed_out_whatever_its_exit_code() {
    let mut harness = QueueHarness::new();
    harness.push(Hook::Stop);
    harness.wait(s(10));
    harness.exit(1, Exit::Code(0));
    assert_eq!(harness.outcomes(), [(Hook::Stop, HookOutcome::TimedOut(s(10)))]);
}

#[test]
fn hook_gets_its_grace_period_even_after_a_long_freeze() {
    let mut harness = QueueHarness::new();
    harness.push(Hook::Stop);
    harness.take();
    harness.now = harness.now + s(3600);
    harness.queue.on_timer(harness.now, &mut harness.out);
    assert_eq!(harness.take(), [HookAction::Terminate(1)]);
    assert_eq!(harness.queue.next_deadline(), Some(harness.now + TERM_GRACE));
}

#[test]
fn slow_hook_is_reported_once_and_keeps_running() {
    let mut harness = QueueHarness::new();
    harness.push(Hook::Start);
    harness.take();
    harness.wait(SLOW_HOOK_THRESHOLD);
    assert_eq!(harness.take(), [HookAction::Slow(Hook::Start, SLOW_HOOK_THRESHOLD)]);
    harness.wait(s(60) - SLOW_HOOK_THRESHOLD - ms(1));
    assert_eq!(harness.take(), []);
}

#[test]
fn new_timeouts_apply_only_to_hooks_that_start_later() {
    let mut harness = QueueHarness::new();
    harness.push(Hook::Status);
    harness.push(Hook::Connect);
    harness.queue.set_timeouts(HookTimeouts::of(&resource("status_timeout 1 hook_timeout 1")));
    harness.wait(s(5) - ms(1));
    assert!(!harness.take().contains(&HookAction::Terminate(1)));
    harness.exit(1, Exit::Code(0));
    harness.wait(s(1));
    assert!(harness.take().contains(&HookAction::Terminate(2)));
}

#[test]
fn held_notifications_let_other_hooks_pass_and_run_when_released() {
    let mut harness = QueueHarness::new();
    harness.push(Hook::Connect);
    harness.push(Hook::Disconnect);
    harness.queue.hold_notifications();
    harness.urgent_stop();
    harness.take();
    harness.exit(1, Exit::Signal(15));
    assert_eq!(harness.runs(), [(3, Hook::Stop)]);
    harness.exit(3, Exit::Code(1));
    assert_eq!(harness.runs(), []);
    assert!(!harness.queue.is_idle());
    harness.push(Hook::Status);
    assert_eq!(harness.runs(), [(4, Hook::Status)]);
    harness.exit(4, Exit::Code(1));
    harness.queue.release_notifications(harness.now, &mut harness.out);
    assert_eq!(harness.runs(), [(2, Hook::Disconnect)]);
}

#[test]
fn full_queue_drops_notifications_but_never_a_stop() {
    let mut harness = QueueHarness::new();
    harness.push(ROLE);
    for _ in 0..MAX_WAITING {
        harness.push(Hook::Connect);
    }
    harness.take();
    harness.push(Hook::Connect);
    assert_eq!(harness.take(), [HookAction::Dropped(Hook::Connect)]);
    harness.push(Hook::Stop);
    assert!(harness.queue.has(Hook::Stop));
}

#[test]
fn number_of_queued_complaints_is_limited() {
    let mut harness = QueueHarness::new();
    harness.push(ROLE);
    for _ in 0..3 * MAX_WAITING_COMPLAINTS {
        harness.push(Hook::Complain);
    }
    let calls = (1..100).take_while(|id| {
        harness.exit(*id, Exit::Code(0));
        !harness.queue.is_idle()
    });
    assert_eq!(calls.count(), MAX_WAITING_COMPLAINTS);
}

#[test]
fn hooks_fail_at_once_while_too_many_are_unreaped() {
    let mut harness = QueueHarness::new();
    let left: Vec<u64> = (0..MAX_UNREAPED).map(|_| harness.hang_until_abandoned(Hook::Status)).collect();
    harness.push(Hook::Status);
    let outcomes = harness.outcomes();
    assert!(matches!(&outcomes[..], [(Hook::Status, HookOutcome::Ended(Exit::NotStarted(_)))]), "{outcomes:?}");
    assert!(harness.queue.is_idle(), "nothing waits for what may never come");
    harness.exit(left[0], Exit::Signal(9));
    harness.push(Hook::Status);
    assert_eq!(harness.runs().len(), 1);
}

#[test]
fn stop_has_a_higher_but_finite_limit_of_unreaped_hooks() {
    let mut harness = QueueHarness::new();
    for _ in 0..MAX_UNREAPED {
        harness.hang_until_abandoned(Hook::Status);
    }
    for _ in MAX_UNREAPED..MAX_UNREAPED_FOR_STOP {
        harness.hang_until_abandoned(Hook::Stop);
    }
    harness.push(Hook::Stop);
    let outcomes = harness.outcomes();
    assert!(matches!(&outcomes[..], [(Hook::Stop, HookOutcome::Ended(Exit::NotStarted(_)))]), "{outcomes:?}");
}

#[test]
fn exit_with_an_unknown_id_is_ignored() {
    let mut harness = QueueHarness::new();
    harness.push(Hook::Status);
    harness.take();
    harness.exit(99, Exit::Code(0));
    assert_eq!(harness.take(), []);
    assert!(harness.queue.has(Hook::Status));
}

#[test]
fn outcome_text_describes_what_happened() {
    let results = [
        HookOutcome::Ended(Exit::Code(3)),
        HookOutcome::Ended(Exit::Signal(9)),
        HookOutcome::Ended(Exit::NotStarted("no such file".into())),
        HookOutcome::TimedOut(s(10)),
        HookOutcome::Interrupted,
        HookOutcome::Unkillable,
    ];
    assert!(!results.iter().any(HookOutcome::is_success));
    let results: Vec<String> = results.iter().map(ToString::to_string).collect();
    assert_eq!(
        results,
        [
            "exit code 3",
            "ended by signal 9 (KILL)",
            "could not be started: no such file",
            "terminated because it ran longer than its limit of 10s",
            "interrupted to stop the resource",
            "hangs in the kernel: KILL did not end it",
        ]
    );
}

#[derive(Clone, Debug)]
enum QueueStep {
    Push(Hook),
    UrgentStop,
    Exit(usize, i32),
    Wait(u64),
}

fn queue_step() -> impl Strategy<Value = QueueStep> {
    let hooks = [Hook::Start, Hook::Stop, Hook::Status, Hook::Connect, Hook::Disconnect, Hook::Complain, ROLE];
    prop_oneof![
        4 => prop::sample::select(hooks.to_vec()).prop_map(QueueStep::Push),
        1 => Just(QueueStep::UrgentStop),
        4 => (0..6_usize, 0..3).prop_map(|(at, code)| QueueStep::Exit(at, code)),
        3 => prop_oneof![Just(0), 1..5_000_u64, 0..100_000_000_u64].prop_map(QueueStep::Wait),
    ]
}

proptest! {
    #[test]
    fn at_most_one_hook_runs_and_ids_are_unique_for_any_input(
        steps in prop::collection::vec(queue_step(), 0..200),
    ) {
        let mut harness = QueueHarness::new();
        let (mut ids, mut alive, mut running) = (BTreeSet::new(), Vec::new(), None);
        for step in steps {
            match step {
                QueueStep::Push(hook) => harness.push(hook),
                QueueStep::UrgentStop => harness.urgent_stop(),
                QueueStep::Exit(at, code) => {
                    if at < alive.len() {
                        let id = alive.swap_remove(at);
                        harness.exit(id, Exit::Code(code));
                    }
                }
                QueueStep::Wait(ms) => {
                    harness.now = harness.now + Duration::from_millis(ms);
                    harness.queue.on_timer(harness.now, &mut harness.out);
                }
            }
            for action in harness.take() {
                match action {
                    HookAction::Run(call) => {
                        prop_assert!(ids.insert(call.id));
                        prop_assert_eq!(running.replace(call.id), None, "one at a time");
                        alive.push(call.id);
                    }
                    HookAction::Finished(finished) => match finished.outcome {
                        HookOutcome::Ended(Exit::NotStarted(_)) => {}
                        _ => prop_assert!(running.take().is_some()),
                    },
                    // The queue abandons a running `status` when a `stop` must run.
                    HookAction::Kill(id) if running == Some(id) && harness.queue.running() != Some(id) => running = None,
                    HookAction::Kill(id) | HookAction::Terminate(id) => prop_assert!(ids.contains(&id)),
                    HookAction::Slow(..) | HookAction::Dropped(_) => {}
                }
            }
            prop_assert_eq!(harness.queue.running(), running);
            prop_assert!(harness.queue.next_deadline().is_none_or(|deadline| deadline > harness.now));
            prop_assert!(harness.queue.waiting.len() <= 200 && harness.queue.unreaped.len() <= 2 * MAX_UNREAPED_FOR_STOP);
        }
    }
}
