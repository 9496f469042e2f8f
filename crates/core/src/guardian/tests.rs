//! Tests of the worker, with the test acting as its daemon: how it executes requests, and how it follows its orphan
//! policy.

use alloc::vec;

use super::*;
use crate::hooks::Call;
use crate::lease::Budget;
use crate::testing::{START, ms, resource, s};

struct Bench {
    guardian: Box<Guardian>,
    now: Instant,
    prolonged: Option<Instant>,
    log: Vec<Action>,
}

fn permit(span: Duration) -> Permit {
    Permit { epoch: Some(4), until: START + span, budget: Budget { span: s(1), kills: false } }
}

/// The orphan policy of a primary that holds the lease and runs the resource.
fn waits() -> Will {
    Will { state: State::Run, waits: Some(Heritage::default()), stops: true, ..Will::default() }
}

fn charge(permit: Option<Permit>, will: Will) -> Charge {
    Charge {
        node: "a".into(),
        resource: Box::new(Resource { lease: s(3), ..resource("") }),
        role: Role::Primary,
        in_haste: true,
        only_stops: false,
        is_again: false,
        is_urgent: true,
        first: Brief { number: 1, permit, will: Some(Box::new(will)), commands: Vec::new() },
    }
}

fn run(hook: Hook) -> Command {
    Command::Run(hook, "the test says so".into())
}

impl Bench {
    fn of(charge: Charge) -> Self {
        let (guardian, log) = Guardian::new(START, charge, None, false);
        Self { guardian, now: START, prolonged: None, log }
    }

    /// A worker whose permit lasts 3 s.
    fn new(will: Will) -> Self {
        Self::of(charge(Some(permit(s(3))), will))
    }

    fn alone(mut self) -> Self {
        self.log.clear();
        self.give(Input::DaemonGone);
        self
    }

    fn give(&mut self, input: Input) {
        assert!(!self.has_exited());
        self.log.extend(self.guardian.handle(self.now, self.prolonged, input));
    }

    fn brief(&mut self, span: Duration, commands: Vec<Command>) {
        self.give(Input::Brief(Brief { number: 2, permit: Some(permit(span)), will: None, commands }));
    }

    fn wait(&mut self, span: Duration) {
        let end = self.now + span;
        let next = |guardian: &Guardian| guardian.next_deadline().into_iter().chain(guardian.permit_ends()).min();
        while let Some(due) = next(&self.guardian).filter(|due| *due <= end && !self.has_exited()) {
            assert!(due > self.now, "it would spin");
            self.now = due;
            self.give(Input::Timer);
        }
        self.now = end;
    }

    fn calls(&self) -> impl DoubleEndedIterator<Item = &Call> {
        self.log.iter().filter_map(|action| if let Action::RunHook(call) = action { Some(call) } else { None })
    }

    fn hooks(&self) -> Vec<Hook> {
        self.calls().map(|call| call.hook).collect()
    }

    fn ends(&mut self, hook: Hook, code: i32) {
        let call = self.calls().next_back().unwrap();
        assert_eq!(call.hook, hook);
        self.give(Input::HookExited { id: call.id, exit: Exit::Code(code), output: Vec::new() });
    }

    fn stops_after(&mut self, span: Duration) {
        self.wait(span - ms(1));
        assert_eq!(self.hooks(), []);
        self.wait(ms(1));
        assert_eq!(self.hooks(), [Hook::Stop]);
    }

    fn account(&self) -> Option<&Account> {
        self.log.iter().rev().find_map(|action| if let Action::Tell(account) = action { Some(account) } else { None })
    }

    fn has_told(&self, event: Event) -> bool {
        self.log.contains(&Action::Event(event))
    }

    fn has_exited(&self) -> bool {
        self.log.contains(&Action::Exit)
    }
}

#[test]
fn each_brief_is_answered_before_anything_is_done() {
    let mut bench = Bench::new(waits());
    assert_eq!(core::mem::take(&mut bench.log), [Action::Tell(Account { number: 1, ..Account::default() })]);
    bench.brief(s(3), vec![run(Hook::Connect), run(Hook::Status)]);
    assert!(matches!(bench.log[..], [Action::Tell(Account { number: 2, .. }), Action::RunHook(_)]));
    assert_eq!(bench.account().unwrap().is.calls, [Hook::Connect, Hook::Status]);
}

#[test]
fn the_resource_ends_with_the_permit_while_the_daemon_is_silent() {
    let mut bench = Bench::new(waits());
    bench.stops_after(s(3));
    bench.ends(Hook::Stop, 0);
    assert_eq!(bench.account().unwrap().deeds.last(), Some(&Deed::Closed));
    assert!(bench.guardian.has_stopped() && !bench.has_exited());
}

#[test]
fn a_deadline_prolongs_the_permit_without_a_word() {
    let mut bench = Bench::new(waits());
    bench.log.clear();
    bench.prolonged = Some(START + s(5));
    bench.wait(s(4));
    assert_eq!(bench.log, []);
    assert_eq!(bench.guardian.guarded().unwrap().until, START + s(6));
    bench.stops_after(s(1));
}

#[test]
fn a_brief_shortens_the_permit() {
    let mut bench = Bench::new(waits());
    bench.prolonged = Some(START + s(60));
    bench.wait(s(4));
    bench.prolonged = Some(START + s(6));
    bench.brief(s(6), Vec::new());
    bench.stops_after(s(2));
}

#[test]
fn one_that_was_frozen_past_its_permit_stops_unless_that_was_renewed_meanwhile() {
    for (renewed, hooks) in [(s(8), [Hook::Stop].as_slice()), (s(12), &[])] {
        let [mut briefed, mut prolonged] = [(); 2].map(|()| Bench { now: START + s(10), ..Bench::new(waits()) });
        briefed.brief(renewed, Vec::new());
        prolonged.prolonged = Some(START + renewed);
        prolonged.give(Input::Timer);
        assert_eq!([briefed.hooks(), prolonged.hooks()], [hooks, hooks]);
    }
}

#[test]
fn a_daemon_that_has_not_heard_of_the_end_yet_neither_starts_nor_stops_again() {
    let mut bench = Bench::new(waits());
    bench.stops_after(s(3));
    bench.ends(Hook::Stop, 0);
    let commands = vec![run(Hook::Start), Command::Close("late".into())];
    bench.give(Input::Brief(Brief { commands, ..charge(Some(permit(s(9))), waits()).first }));
    assert_eq!(bench.account().unwrap().deeds, [Deed::Closed]);
    bench.give(Input::DaemonGone);
    assert_eq!((bench.hooks(), bench.has_exited()), (vec![Hook::Stop], true));
}

#[test]
fn told_to_leave_it_cuts_a_notice_short_but_not_the_end_of_the_resource() {
    let mut bench = Bench::new(waits());
    bench.brief(s(3), vec![run(Hook::Connect), Command::Leave]);
    assert!(matches!(bench.log[..], [.., Action::KillHook(_), Action::Exit]));
    let mut bench = Bench::new(waits());
    bench.brief(s(3), vec![Command::Close("enough".into()), Command::Leave]);
    bench.ends(Hook::Stop, 0);
    assert!(bench.has_exited());
}

#[test]
fn a_will_that_waits_lets_the_resource_run_until_the_permit_ends() {
    assert_eq!(Bench::new(waits()).guardian.waiting(), None, "it has a daemon");
    let mut bench = Bench { prolonged: Some(START + s(5)), ..Bench::new(waits()) }.alone();
    assert!(bench.has_told(Event::AwaitsDaemon { span: s(5), fenced_in: None }));
    assert_eq!(bench.guardian.waiting().unwrap().permit, permit(s(5)));
    bench.stops_after(s(5));
    assert_eq!(bench.guardian.waiting(), None, "it is ending");
    bench.ends(Hook::Stop, 0);
    assert!(bench.has_exited() && bench.account().is_none());
    assert!(bench.has_told(Event::StateChanged { old: State::Stopping, new: State::Stopped }));
}

#[test]
fn the_next_daemon_finds_the_hook_that_runs_and_hears_of_its_end() {
    let mut bench = Bench::new(waits());
    bench.brief(s(3), vec![run(Hook::Start)]);
    bench.give(Input::DaemonGone);
    assert_eq!(bench.guardian.waiting().unwrap().is.calls, [Hook::Start]);
    bench.brief(s(9), Vec::new());
    bench.wait(s(5));
    bench.ends(Hook::Start, 0);
    assert!(matches!(bench.account().unwrap().deeds[..], [Deed::Finished(Finished { hook: Hook::Start, .. }, _)]));
    assert_eq!(bench.guardian.waiting(), None);
}

#[test]
fn one_that_is_dismissed_stops_at_once() {
    let mut bench = Bench::new(waits()).alone();
    bench.give(Input::Dismissed);
    bench.ends(Hook::Stop, 0);
    assert!(bench.has_exited());
}

#[test]
fn one_that_is_ending_waits_for_nobody() {
    let mut bench = Bench::new(waits());
    bench.brief(s(3), vec![Command::Close("enough".into())]);
    bench.give(Input::DaemonGone);
    assert_eq!(bench.guardian.waiting(), None);
    bench.ends(Hook::Stop, 0);
    assert_eq!((bench.hooks(), bench.has_exited()), (vec![Hook::Stop], true));
}

#[test]
fn what_is_forced_waits_for_the_length_of_a_lease_and_leaves_a_daemon_its_time_to_start() {
    for (lease, patience) in [(s(3), s(3)), (ms(300), s(2))] {
        let will = Will { waits: Some(Heritage { is_forced: true, ..Heritage::default() }), ..waits() };
        let mut charge = charge(Some(Permit { until: FOR_EVER, ..permit(s(0)) }), will);
        charge.resource.lease = lease;
        Bench::of(charge).alone().stops_after(patience);
    }
}

#[test]
fn what_has_its_votes_kept_waits_without_end_and_is_left_running_when_dismissed() {
    let will = Will { stops: false, kept: Some((2, 3)), ..waits() };
    let mut bench = Bench::of(charge(Some(Permit { until: FOR_EVER, ..permit(s(0)) }), will)).alone();
    bench.wait(s(86_400));
    assert!(bench.has_told(Event::LeftRunning { kept: 2, of: 3 }) && bench.guardian.waiting().is_some());
    bench.give(Input::Dismissed);
    assert_eq!((bench.hooks(), bench.has_exited()), (vec![], true));
}

#[test]
fn a_will_that_does_not_wait_is_carried_out_at_once() {
    let mut bench = Bench::new(Will { waits: None, ..waits() }).alone();
    bench.ends(Hook::Stop, 0);
    assert!(bench.has_exited());
    let bench = Bench::of(charge(None, Will::default())).alone();
    assert_eq!(bench.log, [Action::Event(Event::DaemonGone), Action::Exit]);
}

#[test]
fn on_stop_failure_needs_no_daemon() {
    for (then, action) in [(StopFailure::Reboot, Action::Reboot), (StopFailure::Fence, Action::FenceMyself)] {
        let mut charge = charge(Some(permit(s(3))), waits());
        charge.resource.on_stop_failure = then;
        let mut bench = Bench::of(charge).alone();
        bench.wait(s(4) - ms(1));
        assert!(!bench.log.contains(&action));
        bench.wait(ms(1));
        assert!(bench.has_told(Event::MayStillRun));
        bench.wait(s(120));
        assert_eq!(bench.log.iter().filter(|done| **done == action).count(), 1);
    }
}

#[test]
fn briefs_before_it_begins_count_as_one() {
    let mut charge = charge(None, waits());
    let brief = |number, commands| Brief { number, permit: Some(permit(s(number))), will: None, commands };
    assert!(charge.hear(brief(2, vec![run(Hook::Connect)])) && charge.hear(brief(3, vec![run(Hook::Status)])));
    let both = brief(3, vec![run(Hook::Connect), run(Hook::Status)]);
    assert_eq!(charge.first, Brief { will: Some(Box::new(waits())), ..both });
    let end = Brief { will: Some(Box::new(Will { is_ending: true, ..waits() })), ..Brief::default() };
    assert!(Charge { only_stops: true, ..charge.clone() }.hear(end.clone()), "it is there to end");
    assert!(!charge.hear(end));
}

#[test]
fn it_does_not_begin_where_nothing_is_left_to_stop_or_another_script_has_left_something() {
    let charge = charge(None, waits());
    let (ours, other) = (Started::by(&charge.resource), Started::by(&resource("exec /old")));
    assert_eq!((charge.why_not_begin(None), charge.why_not_begin(Some(ours))), (None, None));
    assert_eq!(charge.why_not_begin(Some(other.clone())), Some(Parting::Found(other)));
    assert_eq!(Charge { only_stops: true, ..charge }.why_not_begin(None), Some(Parting::Done));
}

#[test]
fn a_stop_that_has_failed_three_times_is_tried_on_while_the_daemon_hangs() {
    let mut bench = Bench::new(waits());
    bench.stops_after(s(3));
    for pause in [s(1), s(1), s(4), s(1), s(1), s(8)] {
        bench.ends(Hook::Stop, 1);
        bench.ends(Hook::Status, 0);
        bench.log.clear();
        bench.stops_after(pause);
    }
    bench.ends(Hook::Stop, 0);
    assert!(bench.guardian.has_stopped() && bench.guardian.next_deadline().is_none());
}

#[test]
fn of_two_hosts_one_without_a_daemon_says_when_the_other_one_fences() {
    let mut charge = charge(Some(permit(s(63))), waits());
    let resource = &mut charge.resource;
    (resource.nodes, resource.fence) = (vec!["a".into(), "b".into()], Some("/off".into()));
    resource.fence_timeout = s(61);
    let fenced_in = Some(timing::takeover(resource) - s(1));
    assert!(Bench::of(charge).alone().has_told(Event::AwaitsDaemon { span: s(63), fenced_in }));
}

#[test]
fn without_a_daemon_a_stop_is_tried_on_until_it_works_or_the_next_daemon_comes_or_an_hour_is_over() {
    let ends: [fn(&mut Bench); 3] = [
        |bench| {
            bench.stops_after(s(4));
            bench.ends(Hook::Stop, 0);
        },
        |bench| bench.give(Input::Dismissed),
        |bench| bench.wait(TRIES_ALONE + s(300)),
    ];
    for end in ends {
        let mut bench = Bench::new(waits()).alone();
        for pause in [s(3), s(1), s(1)] {
            bench.stops_after(pause);
            bench.ends(Hook::Stop, 1);
            bench.ends(Hook::Status, 0);
            assert!(!bench.has_exited());
            bench.log.clear();
        }
        end(&mut bench);
        assert!(bench.has_exited());
    }
}

#[test]
fn a_start_that_waits_in_line_keeps_its_epoch_while_the_next_daemon_asks_for_a_new_one() {
    let mut bench = Bench::new(waits());
    bench.brief(s(3), vec![run(Hook::Connect), run(Hook::Start)]);
    bench.give(Input::DaemonGone);
    bench.give(Input::Brief(Brief { permit: Some(Permit { epoch: None, ..permit(s(3)) }), ..Brief::default() }));
    bench.ends(Hook::Connect, 0);
    assert_eq!((bench.hooks().pop(), bench.guardian.epoch()), (Some(Hook::Start), Some(4)));
}
