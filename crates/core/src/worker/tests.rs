//! Tests of the worker, with the test acting as its daemon: how it executes requests, and how it follows its orphan
//! policy.

use alloc::vec;

use super::*;
use crate::hooks::HookRun;
use crate::lease::StopBudget;
use crate::testing::{START, ms, resource, s};

struct WorkerHarness {
    worker: Box<Worker>,
    now: Instant,
    extended_until: Option<Instant>,
    log: Vec<Action>,
}

fn permit(span: Duration) -> Permit {
    Permit { epoch: Some(4), until: START + span, budget: StopBudget { span: s(1), uses_kill: false } }
}

/// The orphan policy of a primary that holds the lease and runs the resource.
fn waiting_policy() -> OrphanPolicy {
    OrphanPolicy {
        state: State::Run,
        await_daemon: Some(LeaseSnapshot::default()),
        should_stop: true,
        ..OrphanPolicy::default()
    }
}

fn worker_setup(permit: Option<Permit>, policy: OrphanPolicy) -> WorkerSetup {
    WorkerSetup {
        node: "a".into(),
        resource: Box::new(Resource { lease: s(3), ..resource("") }),
        role: Role::Primary,
        uses_lease: true,
        is_stop_only: false,
        is_stop_retry: false,
        is_urgent: true,
        first_request: WorkerRequest { number: 1, permit, policy: Some(Box::new(policy)), commands: Vec::new() },
    }
}

fn run(hook: Hook) -> WorkerCommand {
    WorkerCommand::Run(hook, "the test says so".into())
}

impl WorkerHarness {
    fn of(setup: WorkerSetup) -> Self {
        let (worker, log) = Worker::new(START, setup, None, false);
        Self { worker, now: START, extended_until: None, log }
    }

    /// A worker whose permit lasts 3 s.
    fn new(policy: OrphanPolicy) -> Self {
        Self::of(worker_setup(Some(permit(s(3))), policy))
    }

    fn without_daemon(mut self) -> Self {
        self.log.clear();
        self.input(Input::DaemonGone);
        self
    }

    fn input(&mut self, input: Input) {
        assert!(!self.has_exited());
        self.log.extend(self.worker.handle(self.now, self.extended_until, input));
    }

    fn request(&mut self, span: Duration, commands: Vec<WorkerCommand>) {
        self.input(Input::Request(WorkerRequest { number: 2, permit: Some(permit(span)), policy: None, commands }));
    }

    fn wait(&mut self, span: Duration) {
        let end = self.now + span;
        let next = |worker: &Worker| worker.next_deadline().into_iter().chain(worker.permit_expiry()).min();
        while let Some(due) = next(&self.worker).filter(|due| *due <= end && !self.has_exited()) {
            assert!(due > self.now, "it would spin");
            self.now = due;
            self.input(Input::Timer);
        }
        self.now = end;
    }

    fn hook_runs(&self) -> impl DoubleEndedIterator<Item = &HookRun> {
        self.log.iter().filter_map(|action| if let Action::RunHook(call) = action { Some(call) } else { None })
    }

    fn hooks(&self) -> Vec<Hook> {
        self.hook_runs().map(|call| call.hook).collect()
    }

    fn finish_hook(&mut self, hook: Hook, code: i32) {
        let call = self.hook_runs().next_back().unwrap();
        assert_eq!(call.hook, hook);
        self.input(Input::HookExited { id: call.id, exit: Exit::Code(code), output: Vec::new() });
    }

    fn stops_after(&mut self, span: Duration) {
        self.wait(span - ms(1));
        assert_eq!(self.hooks(), []);
        self.wait(ms(1));
        assert_eq!(self.hooks(), [Hook::Stop]);
    }

    fn last_report(&self) -> Option<&WorkerReport> {
        self.log.iter().rev().find_map(|action| if let Action::Report(report) = action { Some(report) } else { None })
    }

    fn has_logged(&self, event: Event) -> bool {
        self.log.contains(&Action::Event(event))
    }

    fn has_exited(&self) -> bool {
        self.log.contains(&Action::Exit)
    }
}

#[test]
fn each_request_is_answered_before_any_other_action() {
    let mut harness = WorkerHarness::new(waiting_policy());
    assert_eq!(
        core::mem::take(&mut harness.log),
        [Action::Report(WorkerReport { number: 1, ..WorkerReport::default() })]
    );
    harness.request(s(3), vec![run(Hook::Connect), run(Hook::Status)]);
    assert!(matches!(harness.log[..], [Action::Report(WorkerReport { number: 2, .. }), Action::RunHook(_)]));
    assert_eq!(harness.last_report().unwrap().status.hooks, [Hook::Connect, Hook::Status]);
}

#[test]
fn resource_stops_at_permit_expiry_while_the_daemon_is_silent() {
    let mut harness = WorkerHarness::new(waiting_policy());
    harness.stops_after(s(3));
    harness.finish_hook(Hook::Stop, 0);
    assert_eq!(harness.last_report().unwrap().events.last(), Some(&WorkerEvent::Closed));
    assert!(harness.worker.has_stopped() && !harness.has_exited());
}

#[test]
fn deadline_extends_the_permit_without_a_message() {
    let mut harness = WorkerHarness::new(waiting_policy());
    harness.log.clear();
    harness.extended_until = Some(START + s(5));
    harness.wait(s(4));
    assert_eq!(harness.log, []);
    assert_eq!(harness.worker.stop_deadline().unwrap().until, START + s(6));
    harness.stops_after(s(1));
}

#[test]
fn request_can_shorten_the_permit() {
    let mut harness = WorkerHarness::new(waiting_policy());
    harness.extended_until = Some(START + s(60));
    harness.wait(s(4));
    harness.extended_until = Some(START + s(6));
    harness.request(s(6), Vec::new());
    harness.stops_after(s(2));
}

#[test]
fn worker_frozen_past_its_permit_stops_unless_it_was_renewed_meanwhile() {
    for (renewed, hooks) in [(s(8), [Hook::Stop].as_slice()), (s(12), &[])] {
        let [mut by_request, mut by_deadline] =
            [(); 2].map(|()| WorkerHarness { now: START + s(10), ..WorkerHarness::new(waiting_policy()) });
        by_request.request(renewed, Vec::new());
        by_deadline.extended_until = Some(START + renewed);
        by_deadline.input(Input::Timer);
        assert_eq!([by_request.hooks(), by_deadline.hooks()], [hooks, hooks]);
    }
}

#[test]
fn late_start_and_close_after_expiry_run_no_hooks() {
    let mut harness = WorkerHarness::new(waiting_policy());
    harness.stops_after(s(3));
    harness.finish_hook(Hook::Stop, 0);
    let commands = vec![run(Hook::Start), WorkerCommand::Close("late".into())];
    harness.input(Input::Request(WorkerRequest {
        commands,
        ..worker_setup(Some(permit(s(9))), waiting_policy()).first_request
    }));
    assert_eq!(harness.last_report().unwrap().events, [WorkerEvent::Closed]);
    harness.input(Input::DaemonGone);
    assert_eq!((harness.hooks(), harness.has_exited()), (vec![Hook::Stop], true));
}

#[test]
fn exit_command_interrupts_a_notification_but_not_the_final_stop() {
    let mut harness = WorkerHarness::new(waiting_policy());
    harness.request(s(3), vec![run(Hook::Connect), WorkerCommand::Exit]);
    assert!(matches!(harness.log[..], [.., Action::KillHook(_), Action::Exit]));
    let mut harness = WorkerHarness::new(waiting_policy());
    harness.request(s(3), vec![WorkerCommand::Close("enough".into()), WorkerCommand::Exit]);
    harness.finish_hook(Hook::Stop, 0);
    assert!(harness.has_exited());
}

#[test]
fn waiting_policy_keeps_the_resource_running_until_the_permit_expires() {
    assert_eq!(WorkerHarness::new(waiting_policy()).worker.adoption_info(), None, "it has a daemon");
    let mut harness =
        WorkerHarness { extended_until: Some(START + s(5)), ..WorkerHarness::new(waiting_policy()) }.without_daemon();
    assert!(harness.has_logged(Event::AwaitsDaemon { span: s(5), fenced_in: None }));
    assert_eq!(harness.worker.adoption_info().unwrap().permit, permit(s(5)));
    harness.stops_after(s(5));
    assert_eq!(harness.worker.adoption_info(), None, "it is ending");
    harness.finish_hook(Hook::Stop, 0);
    assert!(harness.has_exited() && harness.last_report().is_none());
    assert!(harness.has_logged(Event::StateChanged { old: State::Stopping, new: State::Stopped }));
}

#[test]
fn next_daemon_sees_the_running_hook_and_receives_its_result() {
    let mut harness = WorkerHarness::new(waiting_policy());
    harness.request(s(3), vec![run(Hook::Start)]);
    harness.input(Input::DaemonGone);
    assert_eq!(harness.worker.adoption_info().unwrap().status.hooks, [Hook::Start]);
    harness.request(s(9), Vec::new());
    harness.wait(s(5));
    harness.finish_hook(Hook::Start, 0);
    assert!(matches!(
        harness.last_report().unwrap().events[..],
        [WorkerEvent::Finished(FinishedHook { hook: Hook::Start, .. }, _)]
    ));
    assert_eq!(harness.worker.adoption_info(), None);
}

#[test]
fn dismissed_worker_stops_the_resource_at_once() {
    let mut harness = WorkerHarness::new(waiting_policy()).without_daemon();
    harness.input(Input::Dismissed);
    harness.finish_hook(Hook::Stop, 0);
    assert!(harness.has_exited());
}

#[test]
fn stopping_worker_does_not_wait_for_a_daemon() {
    let mut harness = WorkerHarness::new(waiting_policy());
    harness.request(s(3), vec![WorkerCommand::Close("enough".into())]);
    harness.input(Input::DaemonGone);
    assert_eq!(harness.worker.adoption_info(), None);
    harness.finish_hook(Hook::Stop, 0);
    assert_eq!((harness.hooks(), harness.has_exited()), (vec![Hook::Stop], true));
}

#[test]
fn forced_primary_waits_one_lease_time_but_at_least_the_restart_time() {
    for (lease, wait) in [(s(3), s(3)), (ms(300), s(2))] {
        let policy = OrphanPolicy {
            await_daemon: Some(LeaseSnapshot { is_forced: true, ..LeaseSnapshot::default() }),
            ..waiting_policy()
        };
        let mut setup = worker_setup(Some(Permit { until: FOREVER, ..permit(s(0)) }), policy);
        setup.resource.lease = lease;
        WorkerHarness::of(setup).without_daemon().stops_after(wait);
    }
}

#[test]
fn pinned_resource_waits_indefinitely_and_keeps_running_when_dismissed() {
    let policy = OrphanPolicy { should_stop: false, pinned: Some((2, 3)), ..waiting_policy() };
    let mut harness =
        WorkerHarness::of(worker_setup(Some(Permit { until: FOREVER, ..permit(s(0)) }), policy)).without_daemon();
    harness.wait(s(86_400));
    assert!(harness.has_logged(Event::LeftRunning { kept: 2, of: 3 }) && harness.worker.adoption_info().is_some());
    harness.input(Input::Dismissed);
    assert_eq!((harness.hooks(), harness.has_exited()), (vec![], true));
}

#[test]
fn policy_without_waiting_is_carried_out_at_once() {
    let mut harness = WorkerHarness::new(OrphanPolicy { await_daemon: None, ..waiting_policy() }).without_daemon();
    harness.finish_hook(Hook::Stop, 0);
    assert!(harness.has_exited());
    let harness = WorkerHarness::of(worker_setup(None, OrphanPolicy::default())).without_daemon();
    assert_eq!(harness.log, [Action::Event(Event::DaemonGone), Action::Exit]);
}

#[test]
fn on_stop_failure_needs_no_daemon() {
    for (then, action) in [(StopFailure::Reboot, Action::Reboot), (StopFailure::Fence, Action::FenceSelf)] {
        let mut setup = worker_setup(Some(permit(s(3))), waiting_policy());
        setup.resource.on_stop_failure = then;
        let mut harness = WorkerHarness::of(setup).without_daemon();
        harness.wait(s(4) - ms(1));
        assert!(!harness.log.contains(&action));
        harness.wait(ms(1));
        assert!(harness.has_logged(Event::MayStillRun));
        harness.wait(s(120));
        assert_eq!(harness.log.iter().filter(|done| **done == action).count(), 1);
    }
}

#[test]
fn requests_before_the_worker_starts_are_merged() {
    let mut setup = worker_setup(None, waiting_policy());
    let request = |number, commands| WorkerRequest { number, permit: Some(permit(s(number))), policy: None, commands };
    assert!(
        setup.merge_request(request(2, vec![run(Hook::Connect)]))
            && setup.merge_request(request(3, vec![run(Hook::Status)]))
    );
    let both = request(3, vec![run(Hook::Connect), run(Hook::Status)]);
    assert_eq!(setup.first_request, WorkerRequest { policy: Some(Box::new(waiting_policy())), ..both });
    let end = WorkerRequest {
        policy: Some(Box::new(OrphanPolicy { is_shutting_down: true, ..waiting_policy() })),
        ..WorkerRequest::default()
    };
    assert!(WorkerSetup { is_stop_only: true, ..setup.clone() }.merge_request(end.clone()), "it is there to end");
    assert!(!setup.merge_request(end));
}

#[test]
fn worker_exits_early_if_nothing_is_left_to_stop_or_another_script_left_it() {
    let setup = worker_setup(None, waiting_policy());
    let (ours, other) = (StartedBy::of(&setup.resource), StartedBy::of(&resource("exec /old")));
    assert_eq!((setup.early_exit(None), setup.early_exit(Some(ours))), (None, None));
    assert_eq!(setup.early_exit(Some(other.clone())), Some(OrderlyExit::FoundLeftover(other)));
    assert_eq!(WorkerSetup { is_stop_only: true, ..setup }.early_exit(None), Some(OrderlyExit::Done));
}

#[test]
fn stop_that_failed_three_times_is_retried_while_the_daemon_hangs() {
    let mut harness = WorkerHarness::new(waiting_policy());
    harness.stops_after(s(3));
    for delay in [s(1), s(1), s(4), s(1), s(1), s(8)] {
        harness.finish_hook(Hook::Stop, 1);
        harness.finish_hook(Hook::Status, 0);
        harness.log.clear();
        harness.stops_after(delay);
    }
    harness.finish_hook(Hook::Stop, 0);
    assert!(harness.worker.has_stopped() && harness.worker.next_deadline().is_none());
}

#[test]
fn orphaned_worker_of_two_nodes_logs_when_the_peer_will_fence() {
    let mut setup = worker_setup(Some(permit(s(63))), waiting_policy());
    let resource = &mut setup.resource;
    (resource.nodes, resource.fence) = (vec!["a".into(), "b".into()], Some("/off".into()));
    resource.fence_timeout = s(61);
    let fenced_in = Some(timing::failover_time(resource) - s(1));
    assert!(WorkerHarness::of(setup).without_daemon().has_logged(Event::AwaitsDaemon { span: s(63), fenced_in }));
}

#[test]
fn orphaned_worker_retries_stop_until_success_a_new_daemon_or_an_hour() {
    let ends: [fn(&mut WorkerHarness); 3] = [
        |harness| {
            harness.stops_after(s(4));
            harness.finish_hook(Hook::Stop, 0);
        },
        |harness| harness.input(Input::Dismissed),
        |harness| harness.wait(ORPHAN_RETRY_TIMEOUT + s(300)),
    ];
    for end in ends {
        let mut harness = WorkerHarness::new(waiting_policy()).without_daemon();
        for delay in [s(3), s(1), s(1)] {
            harness.stops_after(delay);
            harness.finish_hook(Hook::Stop, 1);
            harness.finish_hook(Hook::Status, 0);
            assert!(!harness.has_exited());
            harness.log.clear();
        }
        end(&mut harness);
        assert!(harness.has_exited());
    }
}

#[test]
fn queued_start_keeps_its_epoch_while_the_next_daemon_requests_a_new_one() {
    let mut harness = WorkerHarness::new(waiting_policy());
    harness.request(s(3), vec![run(Hook::Connect), run(Hook::Start)]);
    harness.input(Input::DaemonGone);
    harness.input(Input::Request(WorkerRequest {
        permit: Some(Permit { epoch: None, ..permit(s(3)) }),
        ..WorkerRequest::default()
    }));
    harness.finish_hook(Hook::Connect, 0);
    assert_eq!((harness.hooks().pop(), harness.worker.epoch()), (Some(Hook::Start), Some(4)));
}
