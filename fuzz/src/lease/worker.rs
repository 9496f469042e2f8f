//! Fuzzes a role machine with its worker in lease mode, with arbitrary input from peers and from the daemon.

use super::super::orders::Order;
use super::*;

struct Nodes {
    worker: Box<Worker>,
    role: Role,
    now: Instant,
    hooks: BTreeSet<u64>,
    killed: BTreeSet<u64>,
    connecting: BTreeSet<SessionId>,
    up: BTreeMap<SessionId, u64>,
    last_link: u64,
    round: u64,
    farewell: Option<Farewell>,
}

/// Runs the target on the bytes after the lease marker.
pub(crate) fn worker(data: &[u8]) {
    let mut input = Input::new(data);
    let role = role(&mut input);
    let resource = configs()[0].resources[0].clone();
    let how = input.byte();
    let is_primary = role == Role::Primary;
    let lease = LeasePart {
        // Only a primary inherits a lease from a previous role machine.
        grant: (is_primary && how & 1 == 1).then(|| grant(&mut input)),
        force: how & 2 == 2,
        keep_until: (is_primary && how & 4 == 4).then(|| START + span(&mut input)),
        promised: None,
        seed: number(&mut input),
        pause: Pause::default(),
        must_stop: false,
        has_held: how & 16 == 16,
        voters_before: None,
        unasked: (how & 8 == 8).then(|| hastmon_core::lease::Unasked::Off("b".to_string())),
        counts: hastmon_core::lease::counts::Counts::default(),
        highest: 0,
    };
    let assignment = Assignment {
        node: "a".to_string(),
        resource: resource.into(),
        role,
        changed_from: None,
        replaces: None,
        lease: Some(lease),
        in_haste: true,
        is_again: false,
        is_one_of_many: true,
        adopted: None,
    };
    let (worker, actions) = Worker::new(START, assignment);
    let mut world = Nodes {
        worker,
        role,
        now: START,
        hooks: BTreeSet::new(),
        killed: BTreeSet::new(),
        connecting: BTreeSet::new(),
        up: BTreeMap::new(),
        last_link: 0,
        round: 0,
        farewell: None,
    };
    world.carry_out(actions);
    for _ in 0..MAX_STEPS {
        if input.is_empty() {
            break;
        }
        world.step(&mut input);
    }
    world.leave();
}

impl Nodes {
    fn step(&mut self, input: &mut Input<'_>) {
        match input.byte() % 16 {
            0 | 1 => {
                self.now = self.now + Duration::from_millis(input.one_of(&STEPS_MS).unwrap_or_default());
                self.tell(WorkerInput::Timer);
            }
            2 | 3 => self.pass_time(),
            4 | 5 => {
                let all: Vec<u64> = self.hooks.iter().copied().collect();
                let id = input.one_of(&all).unwrap_or(0);
                let exit = Exit::Code((input.byte() % 3).into());
                self.end_hook(id, exit);
            }
            6..=10 => self.hear(input),
            11 | 12 => {
                let verdict = verdict(input, self.round);
                self.tell(WorkerInput::Order(Order::Verdict(verdict)));
            }
            13 => {
                let order = match input.byte() % 12 {
                    0 | 1 => Order::Stand { highest: number(input), released: input.flag(), given_back: None },
                    2 => Order::ServedBy(input.flag().then(|| node(input))),
                    3 => Order::PrimaryRuns,
                    4 => Order::Complain { released: input.flag() },
                    5 => Order::HandOver(input.flag().then(|| node(input))),
                    6 => Order::Force,
                    7 if input.flag() => Order::StandDown,
                    7 => Order::Polled,
                    8 if input.flag() => Order::Fenced { node: node(input), epoch: number(input) },
                    8 => Order::Complaint,
                    9 => Order::Bridge,
                    _ => Order::OneOfMany(input.flag()),
                };
                self.tell(WorkerInput::Order(order));
            }
            14 => {
                let config = &configs()[input.below(configs().len())];
                self.tell(WorkerInput::Order(Order::Reconfigure(Box::new(config.resources[0].clone()))));
            }
            _ => match input.byte() {
                0x55 => self.end(input.flag()),
                0x56 => self.tell(WorkerInput::DaemonGone),
                0x58 => self.tell(WorkerInput::Dismissed),
                0x59 => self.tell(WorkerInput::Noticed),
                0x5a => self.tell(WorkerInput::Watched(span(input))),
                0x57 => self.tell(WorkerInput::Order(Order::Leave { reason: "told to leave".into(), goes_on: false })),
                _ => {
                    let exit = Exit::Code((input.byte() % 2).into());
                    self.tell(WorkerInput::FenceExited(exit, Vec::new()));
                }
            },
        }
    }

    fn pass_time(&mut self) {
        self.now = self.worker.next_deadline().unwrap_or(self.now).max(self.now);
        self.tell(WorkerInput::Timer);
    }

    fn end(&mut self, hurry: bool) {
        self.tell(WorkerInput::Order(Order::End {
            reason: "told to".into(),
            successor: Some(if hurry { "a" } else { "b" }.into()),
        }));
    }

    fn end_hook(&mut self, id: u64, exit: Exit) {
        self.hooks.remove(&id);
        self.killed.remove(&id);
        self.tell(WorkerInput::HookExited { id, exit, output: Vec::new() });
    }

    fn hear(&mut self, input: &mut Input<'_>) {
        let all: Vec<SessionId> = self.connecting.iter().chain(self.up.keys()).copied().collect();
        let link = input.one_of(&all).unwrap_or(SessionId(0));
        let event = match input.byte() % 12 {
            0 => SessionEvent::Up,
            1..=3 if self.connecting.contains(&link) => {
                self.connecting.remove(&link);
                self.up.insert(link, 0);
                SessionEvent::Welcome(node(input))
            }
            10 => self.lost(link, SessionEvent::Failed(input.text())),
            11 => self.lost(link, SessionEvent::Refused { message: input.text(), priority: Some(input.int32()) }),
            _ => {
                let asked = self.up.get(&link).copied().unwrap_or_default();
                SessionEvent::Heard(Box::new(heard(input, asked, self.round)))
            }
        };
        self.tell(WorkerInput::Link(link, event));
    }

    fn lost(&mut self, link: SessionId, event: SessionEvent) -> SessionEvent {
        self.connecting.remove(&link);
        self.up.remove(&link);
        event
    }

    fn tell(&mut self, input: WorkerInput) {
        if self.farewell.is_none() {
            let actions = self.worker.handle(self.now, input);
            self.carry_out(actions);
        }
    }

    fn carry_out(&mut self, actions: Vec<WorkerAction>) {
        assert!(actions.len() <= MAX_ACTIONS, "{} actions", actions.len());
        for action in actions {
            assert!(self.farewell.is_none(), "{action:?} after the end");
            match action {
                WorkerAction::RunHook(call) => {
                    if call.hook == Hook::Start {
                        assert!(
                            self.role == Role::Primary
                                && self.worker.guardian.permit().is_some_and(|permit| permit.epoch.is_some()),
                            "start without the lease"
                        );
                    }
                    assert!(self.hooks.insert(call.id));
                }
                WorkerAction::TerminateHook(id) => assert!(self.hooks.contains(&id)),
                WorkerAction::KillHook(id) => _ = self.killed.insert(id),
                WorkerAction::Connect(link, _) => {
                    assert!(link.0 > self.last_link, "a number is used twice");
                    self.last_link = link.0;
                    self.connecting.insert(link);
                }
                WorkerAction::Disconnect(link) => {
                    assert!(
                        self.connecting.remove(&link) | self.up.remove(&link).is_some(),
                        "{link:?} is closed already"
                    );
                }
                WorkerAction::Say(link, said) => {
                    let last = self.up.get_mut(&link).expect("a connection that is up");
                    if let Said::Beat { seq, .. } = &said {
                        assert_eq!(*seq, *last + 1);
                        *last = *seq;
                    }
                    assert_eq!(
                        Said::decode(&said.encode(), "a").as_ref().map(std::mem::discriminant),
                        Ok(std::mem::discriminant(&said))
                    );
                }
                WorkerAction::Ask(ask) => {
                    self.round = ask.round;
                    let members = self.worker.tenure.as_ref().and_then(|tenure| tenure.members());
                    assert!(members.is_none_or(|members| members.votes() <= members.voters()));
                }
                WorkerAction::Release(_) | WorkerAction::NoHandOver(_) => {}
                WorkerAction::Event(event) => assert!(!event.to_string().is_empty()),
                WorkerAction::Exit(farewell) => self.farewell = Some(farewell),
                WorkerAction::FenceMyself | WorkerAction::Watch { .. } | WorkerAction::Reboot => {}
                other => panic!("{other:?} with the lease"),
            }
        }
        let deadline = self.worker.next_deadline();
        assert!(self.farewell.is_some() || deadline.is_none_or(|deadline| deadline > self.now), "{deadline:?}");
    }

    fn leave(&mut self) {
        self.end(true);
        self.tell(WorkerInput::Dismissed);
        for _ in 0..MAX_LAST_STEPS {
            for id in std::mem::take(&mut self.killed) {
                self.end_hook(id, Exit::Signal(9));
            }
            // End the hooks now: waiting for their timeouts would take one step per heartbeat.
            for id in self.hooks.clone() {
                self.end_hook(id, Exit::Code(1));
            }
            // The surrounding process enforces the fence script's timeout, so report its exit here.
            self.tell(WorkerInput::FenceExited(Exit::Code(1), Vec::new()));
            if self.farewell.is_some() {
                return;
            }
            self.pass_time();
        }
        panic!("it does not end: {:?}", self.worker);
    }
}
