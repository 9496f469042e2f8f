//! Fuzzes a role machine with its worker in lease mode, with arbitrary input from peers and from the daemon.

use super::super::role_commands::RoleCall;
use super::*;
use hastmon_core::lease::FOREVER;

struct LeaseWorkerHarness {
    worker: Box<RoleAndWorker>,
    role: Role,
    now: Instant,
    hooks: BTreeSet<u64>,
    killed: BTreeSet<u64>,
    connecting: BTreeSet<SessionId>,
    up: BTreeMap<SessionId, u64>,
    last_link: u64,
    round: u64,
    exit_reason: Option<ExitReason>,
}

/// Runs the target on the bytes after the lease marker.
pub(crate) fn worker(data: &[u8]) {
    let mut input = FuzzInput::new(data);
    let role = role(&mut input);
    let resource = configs()[0].resources[0].clone();
    let how = input.byte();
    let is_primary = role == Role::Primary;
    // Only a primary inherits a lease from a previous role machine.
    let won = (is_primary && how & 1 == 1).then(|| grant(&mut input));
    let earlier = (is_primary && how & 4 == 4).then(|| START + duration(&mut input));
    let lease = LeaseSetup {
        holder: hastmon_core::lease::holder::LeaseHolder::recovered(earlier, None).with_grant(won),
        force: how & 2 == 2,
        seed: number(&mut input),
        pause: Pause::default(),
        must_stop: false,
        has_held: how & 16 == 16,
        previous_voters: None,
        assumed_vote: (how & 8 == 8).then(|| hastmon_core::lease::AssumedVote::Off("b".to_string())),
        peer_voter_sets: hastmon_core::role::peer_voter_sets::PeerVoterSets::default(),
    };
    let setup = RoleSetup {
        node: "a".to_string(),
        resource: resource.into(),
        role,
        changed_from: None,
        replaces: None,
        lease: Some(lease),
        uses_lease: true,
        is_stop_retry: false,
        sheds_load: true,
        adopted: None,
    };
    let (worker, actions) = RoleAndWorker::new(START, setup);
    let mut harness = LeaseWorkerHarness {
        worker,
        role,
        now: START,
        hooks: BTreeSet::new(),
        killed: BTreeSet::new(),
        connecting: BTreeSet::new(),
        up: BTreeMap::new(),
        last_link: 0,
        round: 0,
        exit_reason: None,
    };
    harness.execute(actions);
    for _ in 0..MAX_STEPS {
        if input.is_empty() {
            break;
        }
        harness.step(&mut input);
    }
    harness.shut_down();
}

impl LeaseWorkerHarness {
    fn step(&mut self, input: &mut FuzzInput<'_>) {
        match input.byte() % 16 {
            0 | 1 => {
                self.now = self.now + Duration::from_millis(input.one_of(&STEPS_MS).unwrap_or_default());
                self.handle(WorkerInput::Timer);
            }
            2 | 3 => self.pass_time(),
            4 | 5 => {
                let all: Vec<u64> = self.hooks.iter().copied().collect();
                let id = input.one_of(&all).unwrap_or(0);
                let exit = Exit::Code((input.byte() % 3).into());
                self.finish_hook(id, exit);
            }
            6..=10 => self.receive(input),
            11 | 12 => {
                let verdict = vote_reply(input, self.round);
                self.handle(WorkerInput::Call(RoleCall::VoteReply(verdict)));
            }
            13 => {
                let order = match input.byte() % 12 {
                    0 | 1 => RoleCall::Campaign { highest: number(input), released: input.flag(), given_back: None },
                    2 => RoleCall::ServedBy(input.flag().then(|| node(input))),
                    3 => RoleCall::PrimaryRuns,
                    4 => RoleCall::Complain { released: input.flag() },
                    5 => RoleCall::HandOver(input.flag().then(|| node(input))),
                    6 => RoleCall::Force,
                    7 if input.flag() => RoleCall::StopCampaign,
                    7 => RoleCall::Polled,
                    8 if input.flag() => RoleCall::Fenced { node: node(input), epoch: number(input) },
                    8 => RoleCall::Complaint,
                    9 => RoleCall::ExtendForRestart,
                    _ => RoleCall::ShedsLoad(input.flag()),
                };
                self.handle(WorkerInput::Call(order));
            }
            14 => {
                let config = &configs()[input.below(configs().len())];
                self.handle(WorkerInput::Call(RoleCall::Reconfigure(Box::new(config.resources[0].clone()))));
            }
            _ => match input.byte() {
                0x55 => self.request_exit(input.flag()),
                0x56 => self.handle(WorkerInput::DaemonGone),
                0x58 => self.handle(WorkerInput::Dismissed),
                0x59 => self.handle(WorkerInput::ChangeDetected),
                0x5a => self.handle(WorkerInput::Monitoring(duration(input))),
                0x57 => {
                    self.handle(WorkerInput::Call(RoleCall::Leave { reason: "told to leave".into(), goes_on: false }))
                }
                _ => {
                    let exit = Exit::Code((input.byte() % 2).into());
                    self.handle(WorkerInput::FenceExited(exit, Vec::new()));
                }
            },
        }
    }

    fn pass_time(&mut self) {
        // A saturated deadline is never reached, and no later one could follow it.
        let due = self.worker.next_deadline().filter(|due| *due < FOREVER);
        self.now = due.unwrap_or(self.now).max(self.now);
        self.handle(WorkerInput::Timer);
    }

    fn request_exit(&mut self, urgent: bool) {
        self.handle(WorkerInput::Call(RoleCall::End {
            reason: "told to".into(),
            successor: Some(if urgent { "a" } else { "b" }.into()),
        }));
    }

    fn finish_hook(&mut self, id: u64, exit: Exit) {
        self.hooks.remove(&id);
        self.killed.remove(&id);
        self.handle(WorkerInput::HookExited { id, exit, output: Vec::new() });
    }

    fn receive(&mut self, input: &mut FuzzInput<'_>) {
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
                let last_seq = self.up.get(&link).copied().unwrap_or_default();
                SessionEvent::Reply(Box::new(heartbeat_reply(input, last_seq, self.round)))
            }
        };
        self.handle(WorkerInput::Link(link, event));
    }

    fn lost(&mut self, link: SessionId, event: SessionEvent) -> SessionEvent {
        self.connecting.remove(&link);
        self.up.remove(&link);
        event
    }

    fn handle(&mut self, input: WorkerInput) {
        if self.exit_reason.is_none() {
            let actions = self.worker.handle(self.now, input);
            self.execute(actions);
        }
    }

    fn execute(&mut self, actions: Vec<WorkerAction>) {
        assert!(actions.len() <= MAX_ACTIONS, "{} actions", actions.len());
        for action in actions {
            assert!(self.exit_reason.is_none(), "{action:?} after the end");
            match action {
                WorkerAction::RunHook(run) => {
                    if run.hook == Hook::Start {
                        assert!(
                            self.role == Role::Primary
                                && self.worker.worker.permit().is_some_and(|permit| permit.epoch.is_some()),
                            "start without the lease"
                        );
                    }
                    assert!(self.hooks.insert(run.id));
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
                WorkerAction::Send(link, message) => {
                    let last = self.up.get_mut(&link).expect("a connection that is up");
                    if let PeerMessage::Heartbeat { seq, .. } = &message {
                        assert_eq!(*seq, *last + 1);
                        *last = *seq;
                    }
                    assert_eq!(
                        PeerMessage::decode(&message.encode(), "a").as_ref().map(std::mem::discriminant),
                        Ok(std::mem::discriminant(&message))
                    );
                }
                WorkerAction::RequestVote(request) => {
                    self.round = request.round;
                    let quorum = self.worker.machine.as_ref().and_then(|machine| machine.quorum());
                    assert!(quorum.is_none_or(|quorum| quorum.votes() <= quorum.voters()));
                }
                WorkerAction::Release(_) | WorkerAction::NoHandOver(_) => {}
                WorkerAction::Event(event) => assert!(!event.to_string().is_empty()),
                WorkerAction::Exit(reason) => self.exit_reason = Some(reason),
                WorkerAction::FenceMyself | WorkerAction::Watch { .. } | WorkerAction::Reboot => {}
                other => panic!("{other:?} with the lease"),
            }
        }
        let deadline = self.worker.next_deadline();
        assert!(self.exit_reason.is_some() || deadline.is_none_or(|deadline| deadline > self.now), "{deadline:?}");
    }

    fn shut_down(&mut self) {
        self.request_exit(true);
        self.handle(WorkerInput::Dismissed);
        let lease_end = self.worker.worker.permit().map_or(self.now, |permit| permit.until);
        let mut hooks_succeed = false;
        for step in 0..MAX_SHUTDOWN_STEPS {
            for id in std::mem::take(&mut self.killed) {
                self.finish_hook(id, Exit::Signal(9));
            }
            // End the hooks now: waiting for their timeouts would take one step per heartbeat.
            for id in self.hooks.clone() {
                self.finish_hook(id, Exit::Code((!hooks_succeed).into()));
            }
            // A holder repeats a failed `stop` while its lease lasts (H10). If that outlasts our steps, the next one must succeed.
            let is_too_long = lease_end == FOREVER || (step >= MAX_SHUTDOWN_STEPS / 2 && self.now < lease_end);
            hooks_succeed |= is_too_long && self.worker.machine.as_ref().is_some_and(|machine| machine.keeps_lease());
            // The surrounding process enforces the fence script's timeout, so report its exit here.
            self.handle(WorkerInput::FenceExited(Exit::Code(1), Vec::new()));
            if self.exit_reason.is_some() {
                return;
            }
            self.pass_time();
        }
        panic!("it does not end: {:?}", self.worker);
    }
}
