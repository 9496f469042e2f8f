//! Fuzzes a whole daemon with real workers, among peers that send arbitrary messages.

use hastmon_core::lease::FOREVER;
use hastmon_core::restriction::Scope;
use hastmon_core::wire::operation::Operation;

use super::called::OutboundPeers;
use super::*;

struct LeaseDaemonHarness {
    daemon: Daemon,
    now: Instant,
    last_conn: u64,
    last_seq: u64,
    /// Open inbound connections of protocol 1.
    open: BTreeSet<ConnId>,
    /// The connections that use bundles.
    bundled: BTreeSet<ConnId>,
    outbound: OutboundPeers,
    /// Pending `status` runs, each with its exit code in the healthy case.
    checks: Vec<(u64, i32)>,
    workers: Workers,
    records: Vec<u64>,
    /// The last vote record was written. A vote sent without a record would be lost in a crash.
    written: bool,
    is_found: bool,
    highest: u64,
    is_loading: bool,
    exited: bool,
}

/// Runs the target on the bytes after the lease marker.
pub(crate) fn daemon(data: &[u8]) {
    let mut input = FuzzInput::new(data);
    let (daemon, actions) = Daemon::new(START, configs()[0].clone(), PeerProtocol::Lease, number(&mut input));
    let mut harness = LeaseDaemonHarness {
        daemon,
        now: START,
        last_conn: 0,
        last_seq: 0,
        open: BTreeSet::new(),
        bundled: BTreeSet::new(),
        outbound: OutboundPeers::default(),
        checks: Vec::new(),
        workers: Workers::default(),
        records: Vec::new(),
        written: false,
        is_found: false,
        highest: 0,
        is_loading: false,
        exited: false,
    };
    harness.execute(actions);
    for _ in 0..MAX_STEPS {
        if input.is_empty() || harness.exited {
            break;
        }
        harness.step(&mut input);
    }
    harness.shut_down();
}

impl LeaseDaemonHarness {
    fn step(&mut self, input: &mut FuzzInput<'_>) {
        match input.byte() % 16 {
            0 | 1 => {
                self.now = self.now + Duration::from_millis(input.one_of(&STEPS_MS).unwrap_or_default());
                self.handle(DaemonInput::Timer);
            }
            2 => {
                // The largest instant means never.
                let due = self.daemon.next_deadline().filter(|due| *due < FOREVER);
                self.now = due.unwrap_or(self.now).max(self.now);
                self.handle(DaemonInput::Timer);
            }
            3 | 4 => self.hello(input),
            5..=7 => self.send_peer_message(input),
            8 if input.byte() % 16 == 1 => self.run_healthy(input.below(8)),
            8 => self.outbound.answer(input).into_iter().for_each(|answer| self.handle(answer)),
            9 => {
                let all: Vec<ConnId> = self.open.iter().copied().collect();
                if let Some(conn) = input.one_of(&all) {
                    self.open.remove(&conn);
                    self.handle(DaemonInput::PeerClosed { conn, why: None });
                }
            }
            10 | 11 => self.write(input),
            12 | 13 => self.receive_from_worker(input),
            14 => self.operate(input),
            _ if self.is_loading => {
                self.is_loading = false;
                let config = configs()[input.below(configs().len())].clone();
                self.handle(DaemonInput::Reload(Box::new(config)));
            }
            _ => self.handle(DaemonInput::Hangup),
        }
    }

    fn conn(&mut self) -> ConnId {
        self.last_conn += 1;
        ConnId(self.last_conn)
    }

    /// Runs without faults for `seconds`. Random input alone would never reach a lease or the steady path.
    fn run_healthy(&mut self, seconds: usize) {
        let end = self.now + Duration::from_secs(seconds as u64);
        for _ in 0..MAX_HEALTHY_STEPS {
            self.write(&mut FuzzInput::new(&[1]));
            self.finish_checks(None, Duration::ZERO);
            let next = self.workers.receive_any(self.now).or_else(|| self.outbound.answer(&mut FuzzInput::new(&[])));
            if next.is_none() && self.records.is_empty() {
                let Some(due) = self.daemon.next_deadline().filter(|due| *due <= end) else { return };
                self.now = due;
            }
            self.handle(next.unwrap_or(DaemonInput::Timer));
        }
    }

    fn finish_checks(&mut self, code: Option<i32>, took: Duration) {
        for (id, usual) in std::mem::take(&mut self.checks) {
            let exit = Exit::Code(code.unwrap_or(usual));
            self.handle(DaemonInput::StatusFinished(vec![StatusResult { id, exit, took, output: Vec::new() }]));
        }
    }

    fn hello(&mut self, input: &mut FuzzInput<'_>) {
        let conn = self.conn();
        let mut message = hello(input).encode();
        let peer = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 2 + input.byte() % 4)), 40_000);
        let client = Client::Network { peer, local: SocketAddr::from(([192, 0, 2, 1], 8458)) };
        if input.byte().is_multiple_of(4) {
            self.bundled.insert(conn);
            message = bundle::with_first_session(message, 0);
        }
        self.open.insert(conn);
        self.handle(DaemonInput::Hello { conn, client, message });
    }

    fn send_peer_message(&mut self, input: &mut FuzzInput<'_>) {
        let all: Vec<ConnId> = self.open.iter().copied().collect();
        let Some(conn) = input.one_of(&all) else { return };
        let message = if self.bundled.contains(&conn) { self.bundle(input) } else { self.peer_message(input) };
        self.handle(DaemonInput::PeerMessage(conn, message));
    }

    fn bundle(&mut self, input: &mut FuzzInput<'_>) -> List {
        let mut bundle =
            Bundle { round: number(input), repeated: (0..).take(input.below(4)).collect(), ..Bundle::default() };
        for _ in 0..input.below(4) {
            let item = match input.byte() % 16 {
                0..=10 => BundleItem::Message(self.peer_message(input).encode()),
                11..=13 => BundleItem::Open(hello(input).encode().encode()),
                14 => BundleItem::Close,
                _ => return input.peer_list(),
            };
            bundle.items.push(((input.byte() % 3).into(), item));
        }
        bundle.encode()
    }

    fn peer_message(&mut self, input: &mut FuzzInput<'_>) -> List {
        self.last_seq += 1;
        let message = match input.byte() % 9 {
            0..=3 => {
                let ask = input.flag().then(|| vote_request(input, String::new()));
                PeerMessage::Heartbeat {
                    seq: self.last_seq,
                    state: state(input),
                    voters: voters(input).digest(),
                    vote_request: ask,
                    shared: None,
                    pause: None,
                    pinned_votes: 0,
                    replica: None,
                }
            }
            4 => PeerMessage::Complaint { released: input.flag() },
            5 => PeerMessage::Release(release(input, String::new())),
            6 if input.flag() => PeerMessage::RelayedRelease { node: node(input), epoch: number(input) },
            6 => PeerMessage::Fenced { node: node(input), epoch: number(input) },
            7 if input.flag() => PeerMessage::Outranks,
            7 => PeerMessage::RequestHandover,
            _ => return input.peer_list(),
        };
        message.encode()
    }

    fn write(&mut self, input: &mut FuzzInput<'_>) {
        if !std::mem::replace(&mut self.is_found, true) {
            let found =
                if input.flag() { Ok(None) } else { Err(RecordLoadError::Damaged("it is damaged".to_string())) };
            return self.handle(DaemonInput::VoteRecordLoaded { resource: RESOURCE.to_string(), found });
        }
        if !self.records.is_empty() {
            let id = self.records.remove(0);
            let result = if input.byte().is_multiple_of(4) { Err("disk full".to_string()) } else { Ok(()) };
            self.written = result.is_ok();
            self.handle(DaemonInput::VoteRecorded { resource: RESOURCE.to_string(), id, result });
        }
    }

    fn receive_from_worker(&mut self, input: &mut FuzzInput<'_>) {
        let Some(id) = input.one_of(&self.workers.ids()) else { return };
        let code = (input.byte() % 3).into();
        match input.byte() % 8 {
            0..=4 => self.workers.receive(self.now, id, Some(code)).into_iter().for_each(|next| self.handle(next)),
            5 => self.finish_checks(Some(code), duration(input)),
            6 => {
                let (resource, exit) = (RESOURCE.to_string(), Exit::Code(code));
                self.handle(DaemonInput::FenceExited { resource, node: node(input), exit, output: Vec::new() });
            }
            _ => {
                self.workers.remove(id);
                self.handle(DaemonInput::WorkerExited(id, WorkerExit::Signal(9)));
            }
        }
    }

    fn operate(&mut self, input: &mut FuzzInput<'_>) {
        let conn = self.conn();
        let resources = vec![RESOURCE.to_string()];
        let choice = input.byte();
        let request = match choice % 4 {
            3 if choice >= 128 => {
                let scope = if choice & 4 == 0 { Scope::Everywhere } else { Scope::Node(node(input)) };
                let operation = match choice / 8 % 3 {
                    0 => Operation::Restrict(scope),
                    1 => Operation::Lift(scope),
                    _ => Operation::Restart,
                };
                Request::Operate { resources, operation, by: "root".to_string() }
            }
            0 | 1 => Request::SetRole { role: role(input), resources, force: input.flag() },
            2 => Request::Switchover { resource: RESOURCE.to_string(), to: input.flag().then(|| node(input)) },
            _ => Request::Status { resources },
        };
        let message = request.encode(Via::ControlSocket);
        let client = Client::ControlSocket(None);
        self.handle(DaemonInput::Message { conn, client, message, unix_now_s: 1_700_000_000, random: [7; 16] });
    }

    fn handle(&mut self, input: DaemonInput) {
        if !self.exited {
            let actions = self.daemon.handle(self.now, input);
            self.execute(actions);
        }
    }

    fn execute(&mut self, actions: Vec<Action>) {
        assert!(actions.len() <= MAX_ACTIONS, "{} actions", actions.len());
        let mut to_drain = Vec::new();
        for action in actions {
            self.workers.execute(self.now, &action);
            self.outbound.execute(&action);
            match action {
                Action::Send { conn, message } => self.check_sent(conn, &message),
                Action::Close(conn) | Action::Reply { conn, keep: false, .. } => _ = self.open.remove(&conn),
                Action::DrainWorker(id) => to_drain.push(id),
                Action::RecordVote { id, .. } => self.records.push(id),
                Action::RunStatus(id, probe) => self.checks.push((id, (probe.role != Role::Primary).into())),
                Action::LoadConfig => self.is_loading = true,
                Action::Event(_, event) => assert!(!event.to_string().is_empty()),
                Action::Exit => self.exited = true,
                Action::Legacy(..) | Action::ServeLegacyPrimary { .. } => panic!("{action:?} with the lease"),
                _ => {}
            }
        }
        to_drain.into_iter().for_each(|id| self.handle(DaemonInput::WorkerDrained(id)));
        let deadline = self.daemon.next_deadline();
        assert!(deadline.is_none_or(|deadline| deadline > self.now), "{deadline:?}");
    }

    fn check_sent(&mut self, conn: ConnId, message: &List) {
        assert!(self.open.contains(&conn), "{conn:?} is not connected");
        if !self.bundled.contains(&conn) {
            return self.check_reply(message);
        }
        for (_, item) in Bundle::decode(message).expect("what we say can be read").items {
            let BundleItem::Message(payload) = item else { continue };
            let payload = List::decode(&payload).expect("a list");
            if Welcome::decode(&payload).is_err() {
                self.check_reply(&payload);
            }
        }
    }

    fn check_reply(&mut self, message: &List) {
        let reply = HeartbeatReply::decode(message).expect("what we say can be read");
        assert!(reply.epoch >= self.highest, "epoch {} after {}", reply.epoch, self.highest);
        self.highest = reply.epoch;
        let is_vote = reply.vote_reply.is_some_and(|vote| vote.refused.is_none());
        assert!(!is_vote || self.written, "a vote without a record");
    }

    fn shut_down(&mut self) {
        self.handle(DaemonInput::Stop);
        for _ in 0..MAX_SHUTDOWN_STEPS {
            if self.exited {
                return;
            }
            if let Some(next) = self.workers.receive_any(self.now) {
                self.handle(next);
            } else {
                self.now = self.daemon.next_deadline().expect("something to wait for").max(self.now);
                self.handle(DaemonInput::Timer);
            }
        }
        panic!("it does not end: {:?}", self.daemon);
    }
}

fn hello(input: &mut FuzzInput<'_>) -> Hello {
    Hello {
        protocols: if input.byte().is_multiple_of(8) { (input.byte(), input.byte()) } else { (1, 1) },
        version: "1".to_string(),
        node: node(input),
        resource: if input.byte().is_multiple_of(8) { input.text() } else { RESOURCE.to_string() },
        role: role(input),
        priority: input.int32(),
        voters: voters(input),
        instance_id: None,
    }
}
