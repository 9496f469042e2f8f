//! A main daemon whose callers and workers say anything.

use super::*;

struct Daemons {
    daemon: Daemon,
    now: Instant,
    last_conn: u64,
    last_seq: u64,
    /// Who is connected by protocol 1.
    open: BTreeSet<ConnId>,
    /// Those of them that speak for workers that rest.
    greeted: BTreeSet<ConnId>,
    /// What the daemon has opened, and wants to know.
    trunks: Vec<TrunkId>,
    checks: Vec<u64>,
    workers: BTreeSet<WorkerId>,
    records: Vec<u64>,
    /// Answers that no record stands behind would be a vote that a crash forgets.
    written: bool,
    is_found: bool,
    highest: u64,
    is_loading: bool,
    exited: bool,
}

/// The bytes after the mark.
pub(crate) fn daemon(data: &[u8]) {
    let mut input = Input::new(data);
    let (daemon, actions) = Daemon::new(START, configs()[0].clone(), PeerProtocol::Lease, number(&mut input));
    let mut world = Daemons {
        daemon,
        now: START,
        last_conn: 0,
        last_seq: 0,
        open: BTreeSet::new(),
        greeted: BTreeSet::new(),
        trunks: Vec::new(),
        checks: Vec::new(),
        workers: BTreeSet::new(),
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
                self.now = self.daemon.next_deadline().unwrap_or(self.now).max(self.now);
                self.tell(DaemonInput::Timer);
            }
            3 | 4 => self.hello(input),
            5..=7 => self.say(input),
            8 => self.mind_resting(input),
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

    /// What becomes of trunks, and of the calls for workers that rest.
    fn mind_resting(&mut self, input: &mut Input<'_>) {
        let trunk = input.one_of(&self.trunks).unwrap_or(TrunkId(0));
        match input.byte() % 6 {
            0 => self.tell(DaemonInput::TrunkUp(trunk)),
            1 => self.tell(DaemonInput::TrunkLost(trunk)),
            2 | 3 => {
                let numbers = if input.flag() { Vec::new() } else { vec![input.byte().into()] };
                let changed = Sessions { round: input.byte().into(), numbers };
                self.tell(DaemonInput::TrunkSaid(trunk, changed.encode()));
            }
            4 => {
                let list = input.peer_list();
                self.tell(DaemonInput::TrunkSaid(trunk, list));
            }
            _ => {
                let (exit, took) = (Exit::Code((input.byte() % 3).into()), span(input));
                let all = std::mem::take(&mut self.checks).into_iter();
                let checked = all.map(|id| Checked { id, exit: exit.clone(), took, output: Vec::new() }).collect();
                self.tell(DaemonInput::Checked(checked));
            }
        }
    }

    fn greet(&mut self, input: &mut Input<'_>, caller: Caller) {
        let conn = self.conn();
        let (version, resource) = ("1".to_string(), RESOURCE.to_string());
        self.open.insert(conn);
        self.greeted.insert(conn);
        let message = Greeting { version, node: node(input), resource }.encode();
        self.tell(DaemonInput::Hello { conn, caller, message });
    }

    fn hello(&mut self, input: &mut Input<'_>) {
        let conn = self.conn();
        let hello = Hello {
            protocols: if input.byte().is_multiple_of(8) { (input.byte(), input.byte()) } else { (1, 1) },
            version: "1".to_string(),
            node: node(input),
            resource: if input.byte().is_multiple_of(8) { input.text() } else { RESOURCE.to_string() },
            role: role(input),
            priority: input.int32(),
            voters: voters(input),
            asks_holder: input.flag(),
            life: None,
        };
        let peer = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 2 + input.byte() % 4)), 40_000);
        let caller = Caller::Network { peer, local: SocketAddr::from(([192, 0, 2, 1], 8458)) };
        if input.byte().is_multiple_of(4) {
            return self.greet(input, caller);
        }
        self.open.insert(conn);
        self.tell(DaemonInput::Hello { conn, caller, message: hello.encode() });
    }

    fn say(&mut self, input: &mut Input<'_>) {
        let all: Vec<ConnId> = self.open.iter().copied().collect();
        let Some(conn) = input.one_of(&all) else { return };
        if self.greeted.contains(&conn) {
            let numbers = all.iter().map(|conn| conn.0).take(input.byte().into()).collect();
            return self.tell(DaemonInput::Said(conn, Sessions { round: 1, numbers }.encode()));
        }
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
            _ => {
                let list = input.peer_list();
                return self.tell(DaemonInput::Said(conn, list));
            }
        };
        self.tell(DaemonInput::Said(conn, said.encode()));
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
        let all: Vec<WorkerId> = self.workers.iter().copied().collect();
        let Some(id) = input.one_of(&all) else { return };
        let said = match input.byte() % 14 {
            0..=2 => {
                let (theirs, mut counts) = (voters(input).digest(), hastmon_core::lease::counts::Counts::default());
                counts.note("b", Some(theirs));
                let lease = LeaseReport {
                    epoch: input.flag().then(|| number(input)),
                    until: input.flag().then(|| self.now + span(input)),
                    is_forced: input.flag(),
                    in_reach: input.byte().into(),
                    votes: u32::MAX,
                    voters: input.byte().into(),
                    turn_awaited: input.flag(),
                    waits: input.flag().then(|| input.text()),
                    in_force: vec![("b".to_string(), theirs)],
                    counts,
                    ..LeaseReport::default()
                };
                let lateness = input.flag().then(|| span(input));
                let remotes = Vec::new();
                let report = Report {
                    state: state(input),
                    attempts: 1,
                    remotes,
                    ended: 0,
                    lease: Some(lease),
                    lateness,
                    statuses: Vec::new(),
                    failures: Vec::new(),
                };
                DaemonInput::Worker(id, ToDaemon::Report(Box::new(report)))
            }
            3 => DaemonInput::Worker(id, ToDaemon::Ask(ask(input, "a".to_string()))),
            4 => DaemonInput::Worker(id, ToDaemon::Release(release(input, "a".to_string()))),
            5 => DaemonInput::Worker(id, ToDaemon::Won(grant(input))),
            6 => {
                let (resource, exit) = (RESOURCE.to_string(), Exit::Code((input.byte() % 2).into()));
                DaemonInput::FenceExited { resource, node: node(input), exit, output: Vec::new() }
            }
            7 => DaemonInput::Worker(id, ToDaemon::HandOverRefused(input.text())),
            10 | 11 => DaemonInput::Worker(id, ToDaemon::MayRest(duties(input))),
            12 => DaemonInput::Worker(id, ToDaemon::Alive),
            13 => DaemonInput::Worker(id, ToDaemon::Woke),
            how => {
                self.workers.remove(&id);
                let exit = match how {
                    8 => WorkerExit::Farewell(Farewell::HandedOver(node(input))),
                    _ => WorkerExit::Signal(9),
                };
                DaemonInput::WorkerExited(id, exit)
            }
        };
        self.tell(said);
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
        for action in actions {
            match action {
                Action::Tell { conn, message } => {
                    assert!(self.open.contains(&conn), "{conn:?} is not connected");
                    if self.greeted.contains(&conn) {
                        Sessions::decode(&message).expect("what we say can be read");
                        continue;
                    }
                    let heard = Heard::decode(&message).expect("what we say can be read");
                    assert!(heard.epoch >= self.highest, "epoch {} after {}", heard.epoch, self.highest);
                    self.highest = heard.epoch;
                    let is_vote = heard.verdict.is_some_and(|verdict| verdict.refused.is_none());
                    assert!(!is_vote || self.written, "a vote without a record");
                }
                Action::Close(conn) => _ = self.open.remove(&conn),
                Action::Reply { conn, keep, .. } => {
                    if !keep {
                        self.open.remove(&conn);
                    }
                }
                Action::StartWorker { id, .. } => assert!(self.workers.insert(id)),
                Action::KillWorker(id) | Action::Carry { id, .. } => assert!(self.workers.contains(&id)),
                Action::HearOut(id) => self.tell(DaemonInput::HeardOut(id)),
                Action::Order { id, order } => {
                    // A verdict may come when the one that asked has ended; its number is nobody else's.
                    let lives = self.workers.contains(&id);
                    assert!(lives || matches!(order, Order::Verdict(_)), "{order:?} to a worker that has ended");
                }
                Action::Record { id, .. } => self.records.push(id),
                Action::RecordPause { .. } => {}
                Action::OpenTrunk(id, _) => self.trunks.push(id),
                Action::SayOnTrunk { id, message } => {
                    assert!(self.trunks.contains(&id));
                    Sessions::decode(&message).expect("what we say can be read");
                }
                Action::CloseTrunk(id) => self.trunks.retain(|open| *open != id),
                Action::Check(id, _) => self.checks.push(id),
                Action::EndCheck(_) | Action::Fence { .. } | Action::EndFence { .. } => {}
                Action::LoadConfig => self.is_loading = true,
                Action::Event(_, event) => assert!(!event.to_string().is_empty()),
                Action::Exit => self.exited = true,
                // It is not told more in fact.
                Action::Leave => {}
                Action::Welcome { .. }
                | Action::Serve { .. }
                | Action::FindRecord(_)
                | Action::RecordNames(_)
                | Action::Adopt => {}
            }
        }
        let deadline = self.daemon.next_deadline();
        assert!(deadline.is_none_or(|deadline| deadline > self.now), "{deadline:?}");
    }

    fn leave(&mut self) {
        self.tell(DaemonInput::Stop);
        for _ in 0..MAX_LAST_STEPS {
            if self.exited {
                return;
            }
            if let Some(id) = self.workers.pop_first() {
                self.tell(DaemonInput::WorkerExited(id, WorkerExit::Farewell(Farewell::AsOrdered)));
            } else {
                self.now = self.daemon.next_deadline().expect("something to wait for").max(self.now);
                self.tell(DaemonInput::Timer);
            }
        }
        panic!("it does not end: {:?}", self.daemon);
    }
}
