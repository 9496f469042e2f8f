//! Tests of the daemon's decisions on reload and shutdown, for cases that are too slow or too timing-dependent with
//! real processes.

#![cfg(test)]

use std::time::Duration;

use hastmon_core::config::{self, Config, NodeName};
use hastmon_core::event::Event;
use hastmon_core::node::{Action, Client, ConnId, Daemon, Input, PeerProtocol, WorkerId};
use hastmon_core::resource::{MAX_CLEANUP_WORKERS, WorkerExit};
use hastmon_core::role::ExitReason;
use hastmon_core::time::Instant;
use hastmon_core::types::Role;
use hastmon_core::wire::reply::ReloadReply;
use hastmon_core::wire::request::{Request, Via};
use hastmon_core::worker::{WorkerCommand, WorkerSetup};

fn config(lines: &str) -> Box<Config> {
    let text = format!("resource res {{ exec /x on a {{ remote none\n{lines} }} }}");
    let outcome = config::load(&text, &NodeName::new("a").unwrap());
    Box::new(outcome.config.unwrap_or_else(|| panic!("{:?}", outcome.diagnostics)))
}

/// A daemon with its clock.
struct DaemonHarness {
    now: Instant,
    daemon: Daemon,
}

impl DaemonHarness {
    /// A daemon with one resource in `role`, and its initial actions.
    fn new(role: &str) -> (Self, Vec<Action>) {
        let now = Instant::from_nanos(1_000_000_000);
        let (daemon, actions) = Daemon::new(now, *config(&format!("role_on_start {role}")), PeerProtocol::Legacy, 1);
        (Self { now, daemon }, actions)
    }

    fn handle(&mut self, input: Input) -> Vec<Action> {
        self.daemon.handle(self.now, input)
    }

    /// Advances the clock to the daemon's next deadline and returns the resulting actions.
    fn wait(&mut self) -> Vec<Action> {
        self.now = self.daemon.next_deadline().expect("it waits for something");
        self.handle(Input::Timer)
    }

    fn request_reload(&mut self, number: u64) -> Vec<Action> {
        let message = Request::Reload.encode(Via::ControlSocket);
        let input = Input::Message {
            conn: ConnId(number),
            client: Client::ControlSocket(None),
            message,
            unix_now_s: 0,
            random: [0; 16],
        };
        self.handle(input)
    }
}

fn started(actions: &[Action]) -> Option<(WorkerId, &WorkerSetup)> {
    actions.iter().find_map(|action| match action {
        Action::StartWorker { id, setup } => Some((*id, &**setup)),
        _ => None,
    })
}

fn loads(actions: &[Action]) -> usize {
    actions.iter().filter(|action| matches!(action, Action::LoadConfig)).count()
}

/// The reload replies among `actions`, with their connection ids.
fn reload_replies(actions: &[Action]) -> Vec<(u64, ReloadReply)> {
    let reply = |action: &Action| match action {
        Action::Reply { conn, message, .. } => Some((conn.0, ReloadReply::decode(message).unwrap())),
        _ => None,
    };
    actions.iter().filter_map(reply).collect()
}

#[test]
fn reload_requested_during_a_reload_reads_the_file_again() {
    let (mut harness, _) = DaemonHarness::new("init");
    assert_eq!(loads(&harness.request_reload(1)), 1);
    for number in 2..5 {
        assert_eq!(loads(&harness.request_reload(number)), 0, "one at a time");
    }
    assert_eq!(loads(&harness.handle(Input::Hangup)), 0);
    let first = harness.handle(Input::Reload(config("attempts 7")));
    assert_eq!(
        reload_replies(&first).iter().map(|(conn, _)| *conn).collect::<Vec<_>>(),
        [1],
        "the others have not been served"
    );
    assert_eq!(loads(&first), 1);
    let why = "no such file".to_owned();
    let second = harness.handle(Input::ReloadFailed { why: why.clone(), report: why.clone(), is_faulty: false });
    assert_eq!(reload_replies(&second), [2, 3, 4].map(|conn| (conn, ReloadReply::Refused(why.clone()))));
    assert_eq!(loads(&second), 0);
    assert_eq!(loads(&harness.handle(Input::Hangup)), 1, "a later signal starts another reload");
}

#[test]
fn hanging_reload_does_not_exhaust_the_control_socket() {
    let (mut harness, _) = DaemonHarness::new("init");
    let answered: Vec<u64> =
        (1..100).filter(|number| !reload_replies(&harness.request_reload(*number)).is_empty()).collect();
    assert_eq!(answered, (17..100).collect::<Vec<u64>>());
}

#[test]
fn clients_waiting_for_reload_are_refused_on_shutdown() {
    let (mut harness, _) = DaemonHarness::new("secondary");
    harness.request_reload(1);
    harness.request_reload(2);
    let actions = harness.handle(Input::Stop);
    let stopping = ReloadReply::Refused("hastmon is stopping".to_owned());
    assert_eq!(reload_replies(&actions), [(1, stopping.clone()), (2, stopping.clone())]);
    let late = harness.handle(Input::Reload(config("attempts 7")));
    assert!(!late.iter().any(|action| matches!(action, Action::CommitConfig | Action::LoadConfig)), "{late:?}");
    assert_eq!(reload_replies(&harness.request_reload(3)), [(3, stopping)]);
}

/// Whether the worker was asked to stop the resource and exit.
fn is_asked_to_close(actions: &[Action], worker: WorkerId) -> bool {
    let closes = |command: &WorkerCommand| matches!(command, WorkerCommand::Close(_));
    actions
        .iter()
        .any(|action| matches!(action, Action::SendToWorker(id, request) if *id == worker && request.commands.iter().any(closes)))
}

#[test]
fn stuck_worker_is_killed_and_a_new_one_stops_the_resource() {
    let (mut harness, actions) = DaemonHarness::new("primary");
    let (stuck, _) = started(&actions).unwrap();
    let start = harness.now;
    assert!(is_asked_to_close(&harness.handle(Input::Stop), stuck));
    let killed = harness.wait();
    assert!(killed.iter().any(|action| matches!(action, Action::KillWorker(id) if *id == stuck)), "{killed:?}");
    // Three rounds of the longest retry of `stop` and of `status` with a pause, plus two other hooks. Each hook has a grace
    // period.
    assert_eq!(harness.now.since(start), Duration::from_secs(3 * (65 + 10 + 8 + 1) + 2 * (30 + 4)));
    let died = harness.handle(Input::WorkerExited(stuck, WorkerExit::Signal(9)));
    assert!(!died.iter().any(|action| matches!(action, Action::Exit)), "the resource may still run");
    let actions = harness.wait();
    let (last, setup) = started(&actions).unwrap();
    assert_eq!(
        (setup.role, setup.first_request.commands.len()),
        (Role::Secondary, 0),
        "nothing is started, and the script is not notified"
    );
    assert!(is_asked_to_close(&actions, last));
    let ended = harness.handle(Input::WorkerExited(last, WorkerExit::Orderly(ExitReason::Requested)));
    assert!(matches!(ended.last(), Some(Action::Exit)), "{ended:?}");
}

#[test]
fn repeatedly_dying_workers_do_not_block_shutdown() {
    let (mut harness, actions) = DaemonHarness::new("primary");
    let (mut worker, _) = started(&actions).unwrap();
    harness.handle(Input::Stop);
    for _ in 0..MAX_CLEANUP_WORKERS {
        harness.handle(Input::WorkerExited(worker, WorkerExit::Signal(9)));
        worker = started(&harness.wait()).unwrap().0;
    }
    harness.handle(Input::WorkerExited(worker, WorkerExit::Signal(9)));
    let actions = harness.wait();
    let is_warning = |action: &Action| matches!(action, Action::Event(Some(_), Event::MayStillRun));
    assert!(actions.iter().any(is_warning) && matches!(actions.last(), Some(Action::Exit)), "{actions:?}");
}

#[test]
fn leftover_resource_is_stopped_with_the_old_script() {
    let (mut harness, actions) = DaemonHarness::new("primary");
    let (worker, _) = started(&actions).unwrap();
    harness.handle(Input::WorkerExited(worker, WorkerExit::Signal(9)));
    let mut new = config("role_on_start init");
    new.resources[0].exec = "/new".into();
    harness.handle(Input::Reload(new));
    let actions = harness.wait();
    let (last, setup) = started(&actions).unwrap();
    assert_eq!((setup.role, &setup.resource.exec), (Role::Secondary, &"/x".into()));
    assert!(is_asked_to_close(&actions, last));
    let actions = harness.handle(Input::WorkerExited(last, WorkerExit::Orderly(ExitReason::Requested)));
    let (_, setup) = started(&actions).unwrap();
    assert_eq!((setup.role, &setup.resource.exec), (Role::Primary, &"/new".into()));
}
