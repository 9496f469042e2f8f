//! Fuzzes a whole daemon with real workers, among peers that send arbitrary messages.

use super::called::Called;
use super::*;

struct Daemons {
    daemon: Daemon,
    now: Instant,
    last_conn: u64,
    last_seq: u64,
    /// Open inbound connections of protocol 1.
    open: BTreeSet<ConnId>,
    /// The connections that use bundles.
    shared: BTreeSet<ConnId>,
    called: Called,
    /// Pending `status` runs, each with its exit code in the healthy case.
    checks: Vec<(u64, i32)>,
    guardians: Guardians,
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
    let mut input = Input::new(data);
    let (daemon, actions) = Daemon::new(START, configs()[0].clone(), PeerProtocol::Lease, number(&mut input));
    let mut world = Daemons {
        daemon,
        now: START,
        last_conn: 0,
        last_seq: 0,
        open: BTreeSet::new(),
        shared: BTreeSet::new(),
        called: Called::default(),
        checks: Vec::new(),
        guardians: Guardians::default(),
        records: Vec::new(),
        written: false,
        is_found: false,
        highest: 0,
        is_loading: false,
        exited: false,
    };
    world.carry_out(actions);
    for _ in 0..MAX_STEPS {
        if input.is_empty() || world.exited {
            break;
        }
        world.step(&mut input);
    }
    world.leave();
}

impl Daemons {
    fn step(&mut self, input: &mut Input<'_>) {
        match input.byte() % 16 {
            0 | 1 => {
                self.now = self.now + Duration::from_millis(input.one_of(&STEPS_MS).unwrap_or_default());
                self.tell(DaemonInput::Timer);
            }
            2 => {
                // The largest instant means never.
                let due = self.daemon.next_deadline().filter(|due| due.as_nanos() < u64::MAX);
                self.now = due.unwrap_or(self.now).max(self.now);
                self.tell(DaemonInput::Timer);
            }
            3 | 4 => self.hello(input),
            5..=7 => self.say(input),
            8 if input.byte() % 16 == 1 => self.go_well(input.below(8)),
            8 => self.called.answer(input).into_iter().for_each(|answer| self.tell(answer)),
            9 => {
                let all: Vec<ConnId> = self.open.iter().copied().collect();
                if let Some(conn) = input.one_of(&all) {
                    self.open.remove(&conn);
                    self.tell(DaemonInput::Gone { conn, why: None });
                }
            }
            10 | 11 => self.write(input),
            12 | 13 => self.hear_worker(input),
            14 => self.operate(input),
            _ if self.is_loading => {
                self.is_loading = false;
                let config = configs()[input.below(configs().len())].clone();
                self.tell(DaemonInput::Reload(Box::new(config)));
            }
            _ => self.tell(DaemonInput::Hangup),
        }
    }

    fn conn(&mut self) -> ConnId {
        self.last_conn += 1;
        ConnId(self.last_conn)
    }

    /// Runs without faults for `seconds`. Random input alone would never reach a lease or the steady path.
    fn go_well(&mut self, seconds: usize) {
        let end = self.now + Duration::from_secs(seconds as u64);
        for _ in 0..MAX_FREE_STEPS {
            self.write(&mut Input::new(&[1]));
            self.end_checks(None, Duration::ZERO);
            let heard = self.guardians.hear_any(self.now).or_else(|| self.called.answer(&mut Input::new(&[])));
            if heard.is_none() && self.records.is_empty() {
                let Some(due) = self.daemon.next_deadline().filter(|due| *due <= end) else { return };
                self.now = due;
            }
            self.tell(heard.unwrap_or(DaemonInput::Timer));
        }
    }

    fn end_checks(&mut self, code: Option<i32>, took: Duration) {
        for (id, usual) in std::mem::take(&mut self.checks) {
            let exit = Exit::Code(code.unwrap_or(usual));
            self.tell(DaemonInput::Checked(vec![Checked { id, exit, took, output: Vec::new() }]));
        }
    }

    fn hello(&mut self, input: &mut Input<'_>) {
        let conn = self.conn();
        let mut message = hello(input).encode();
        let peer = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 2 + input.byte() % 4)), 40_000);
        let caller = Caller::Network { peer, local: SocketAddr::from(([192, 0, 2, 1], 8458)) };
        if input.byte().is_multiple_of(4) {
            self.shared.insert(conn);
            message = bundle::with_first_session(message, 0);
        }
        self.open.insert(conn);
        self.tell(DaemonInput::Hello { conn, caller, message });
    }

    fn say(&mut self, input: &mut Input<'_>) {
        let all: Vec<ConnId> = self.open.iter().copied().collect();
        let Some(conn) = input.one_of(&all) else { return };
        let message = if self.shared.contains(&conn) { self.bundle(input) } else { self.said(input) };
        self.tell(DaemonInput::Said(conn, message));
    }

    fn bundle(&mut self, input: &mut Input<'_>) -> List {
        let mut bundle =
            Bundle { round: number(input), again: (0..).take(input.below(4)).collect(), ..Bundle::default() };
        for _ in 0..input.below(4) {
            let item = match input.byte() % 16 {
                0..=10 => Item::Say(self.said(input).encode()),
                11..=13 => Item::Open(hello(input).encode().encode()),
                14 => Item::Close,
                _ => return input.peer_list(),
            };
            bundle.items.push(((input.byte() % 3).into(), item));
        }
        bundle.encode()
    }

    fn said(&mut self, input: &mut Input<'_>) -> List {
        self.last_seq += 1;
        let said = match input.byte() % 9 {
            0..=3 => {
                let ask = input.flag().then(|| ask(input, String::new()));
                Said::Beat {
                    seq: self.last_seq,
                    state: state(input),
                    voters: voters(input).digest(),
                    ask,
                    shared: None,
                    pause: None,
                    votes_kept: 0,
                }
            }
            4 => Said::Complaint { released: input.flag() },
            5 => Said::Release(release(input, String::new())),
            6 if input.flag() => Said::GivenBack { node: node(input), epoch: number(input) },
            6 => Said::Fenced { node: node(input), epoch: number(input) },
            7 if input.flag() => Said::Outranks,
            7 => Said::Fetch,
            _ => return input.peer_list(),
        };
        said.encode()
    }

    fn write(&mut self, input: &mut Input<'_>) {
        if !std::mem::replace(&mut self.is_found, true) {
            let found = if input.flag() { Ok(None) } else { Err(NotFound::Damaged("it is damaged".to_string())) };
            return self.tell(DaemonInput::RecordFound { resource: RESOURCE.to_string(), found });
        }
        if !self.records.is_empty() {
            let id = self.records.remove(0);
            let result = if input.byte().is_multiple_of(4) { Err("disk full".to_string()) } else { Ok(()) };
            self.written = result.is_ok();
            self.tell(DaemonInput::Recorded { resource: RESOURCE.to_string(), id, result });
        }
    }

    fn hear_worker(&mut self, input: &mut Input<'_>) {
        let Some(id) = input.one_of(&self.guardians.ids()) else { return };
        let code = (input.byte() % 3).into();
        match input.byte() % 8 {
            0..=4 => self.guardians.hear(self.now, id, Some(code)).into_iter().for_each(|heard| self.tell(heard)),
            5 => self.end_checks(Some(code), span(input)),
            6 => {
                let (resource, exit) = (RESOURCE.to_string(), Exit::Code(code));
                self.tell(DaemonInput::FenceExited { resource, node: node(input), exit, output: Vec::new() });
            }
            _ => {
                self.guardians.remove(id);
                self.tell(DaemonInput::WorkerExited(id, WorkerExit::Signal(9)));
            }
        }
    }

    fn operate(&mut self, input: &mut Input<'_>) {
        let conn = self.conn();
        let resources = vec![RESOURCE.to_string()];
        let request = match input.byte() % 4 {
            0 | 1 => Request::SetRole { role: role(input), resources, force: input.flag() },
            2 => Request::Switchover { resource: RESOURCE.to_string(), to: input.flag().then(|| node(input)) },
            _ => Request::Status { resources },
        };
        let message = request.encode(Via::ControlSocket);
        let caller = Caller::ControlSocket(None);
        self.tell(DaemonInput::Message { conn, caller, message, unix_now_s: 1_700_000_000, random: [7; 16] });
    }

    fn tell(&mut self, input: DaemonInput) {
        if !self.exited {
            let actions = self.daemon.handle(self.now, input);
            self.carry_out(actions);
        }
    }

    fn carry_out(&mut self, actions: Vec<Action>) {
        assert!(actions.len() <= MAX_ACTIONS, "{} actions", actions.len());
        let mut doubted = Vec::new();
        for action in actions {
            self.guardians.carry_out(self.now, &action);
            self.called.carry_out(&action);
            match action {
                Action::Tell { conn, message } => self.told(conn, &message),
                Action::Close(conn) | Action::Reply { conn, keep: false, .. } => _ = self.open.remove(&conn),
                Action::HearOut(id) => doubted.push(id),
                Action::Record { id, .. } => self.records.push(id),
                Action::Check(id, probe) => self.checks.push((id, (probe.role != Role::Primary).into())),
                Action::LoadConfig => self.is_loading = true,
                Action::Event(_, event) => assert!(!event.to_string().is_empty()),
                Action::Exit => self.exited = true,
                Action::Original(..) | Action::Serve { .. } => panic!("{action:?} with the lease"),
                _ => {}
            }
        }
        doubted.into_iter().for_each(|id| self.tell(DaemonInput::HeardOut(id)));
        let deadline = self.daemon.next_deadline();
        assert!(deadline.is_none_or(|deadline| deadline > self.now), "{deadline:?}");
    }

    fn told(&mut self, conn: ConnId, message: &List) {
        assert!(self.open.contains(&conn), "{conn:?} is not connected");
        if !self.shared.contains(&conn) {
            return self.answered(message);
        }
        for (_, item) in Bundle::decode(message).expect("what we say can be read").items {
            let Item::Say(said) = item else { continue };
            let said = List::decode(&said).expect("a list");
            if Welcome::decode(&said).is_err() {
                self.answered(&said);
            }
        }
    }

    fn answered(&mut self, message: &List) {
        let heard = Heard::decode(message).expect("what we say can be read");
        assert!(heard.epoch >= self.highest, "epoch {} after {}", heard.epoch, self.highest);
        self.highest = heard.epoch;
        let is_vote = heard.verdict.is_some_and(|verdict| verdict.refused.is_none());
        assert!(!is_vote || self.written, "a vote without a record");
    }

    fn leave(&mut self) {
        self.tell(DaemonInput::Stop);
        for _ in 0..MAX_LAST_STEPS {
            if self.exited {
                return;
            }
            if let Some(heard) = self.guardians.hear_any(self.now) {
                self.tell(heard);
            } else {
                self.now = self.daemon.next_deadline().expect("something to wait for").max(self.now);
                self.tell(DaemonInput::Timer);
            }
        }
        panic!("it does not end: {:?}", self.daemon);
    }
}

fn hello(input: &mut Input<'_>) -> Hello {
    Hello {
        protocols: if input.byte().is_multiple_of(8) { (input.byte(), input.byte()) } else { (1, 1) },
        version: "1".to_string(),
        node: node(input),
        resource: if input.byte().is_multiple_of(8) { input.text() } else { RESOURCE.to_string() },
        role: role(input),
        priority: input.int32(),
        voters: voters(input),
        asks_holder: input.flag(),
        life: None,
    }
}
