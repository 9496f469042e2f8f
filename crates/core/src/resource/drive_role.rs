//! Drives the [`RoleMachine`]: passes inputs to it at once, then routes the resulting actions to the worker, the peer
//! links and the local voter.

use alloc::boxed::Box;
use alloc::string::ToString as _;

use super::alerts::node_missing::missing_nodes;
use super::inbound::silence_limit;
use super::steady::RESTART_GRACE;
use super::{Context, Supervisor};
use crate::config::Address;
use crate::io::action::{Action, LinkParams};
use crate::io::ids::WorkerId;
use crate::lease::Voters;
use crate::role::{self, LegacyAction, RoleMachine, RoleSetup, SessionEvent, SessionId};
use crate::time::Instant;
use crate::transport::outbound::LinkTiming;
use crate::types::{Role, State};
use crate::wire::peer::{Hello, PROTOCOLS, PeerMessage};
use crate::wire::{VERSION, tag};
use crate::worker::WorkerSetup;
use crate::worker::protocol::WorkerReport;

impl Supervisor {
    /// Starts a role machine, with a new worker or with a waiting worker that it adopts.
    pub(super) fn start_role_machine(&mut self, cx: &mut Context<'_>, id: WorkerId, setup: RoleSetup) {
        let worker_setup = setup.adopted.is_none().then(|| setup.worker_setup());
        let machine = self.current.machine.insert(RoleMachine::new(cx.now, setup));
        // The other roles begin only after the stop, and would never confirm one.
        machine.base.is_unstopped |=
            self.exits.is_unstopped && matches!(machine.role(), Role::Primary | Role::Secondary);
        machine.base.lacks_pin_record = !self.pause_state.has_pin_record;
        machine.base.has_passed_test =
            core::mem::take(&mut self.carryover.has_passed_test) && self.role == Role::Primary;
        if !self.carryover.has_had_worker {
            machine.await_first_contact();
        }
        cx.out.push(match worker_setup {
            Some(worker_setup) => Action::StartWorker {
                id,
                setup: Box::new(WorkerSetup { first_request: machine.first_request(), ..worker_setup }),
            },
            None => Action::AdoptWorker(id, self.settings.name.clone()),
        });
    }

    /// Applies `change` to the role machine. This ends steady mode.
    pub(crate) fn update_role(&mut self, cx: &mut Context<'_>, change: impl FnOnce(&mut RoleMachine)) {
        self.leave_steady(cx, None);
        if let Some(machine) = self.current.machine.as_mut().and_then(|machine| machine.begin_step(cx.now)) {
            change(machine);
        }
    }

    /// Like `update_role`, but does nothing if the worker was asked to exit.
    pub(super) fn update_active_role(&mut self, cx: &mut Context<'_>, change: impl FnOnce(&mut RoleMachine)) {
        if self.active_worker().is_some() {
            self.update_role(cx, change);
        }
    }

    /// Passes changed settings to the role machine. The script must be unchanged.
    pub(super) fn reconfigure_role(&mut self, cx: &mut Context<'_>) {
        let settings = self.settings_for_worker();
        self.update_active_role(cx, |machine| machine.reconfigure(settings));
    }

    /// Sends the current configuration to an adopted worker. A worker whose resource was removed from the configuration
    /// keeps its settings.
    pub(crate) fn update_adopted(&mut self) {
        self.current
            .machine
            .iter_mut()
            .filter(|machine| machine.base.worker.has_begun())
            .for_each(|machine| machine.send_config());
    }

    /// Handles a report from the worker.
    pub(crate) fn on_worker_report(&mut self, cx: &mut Context<'_>, report: WorkerReport) {
        self.current.on_alive(cx, &self.settings);
        self.carryover.has_had_worker = true;
        if self.current.machine.as_mut().is_some_and(|machine| !machine.try_handle_ack(cx.now, &report)) {
            self.update_role(cx, |machine| machine.on_report(report));
        }
    }

    /// Handles an event of a session that this node opened.
    pub(crate) fn on_session(&mut self, cx: &mut Context<'_>, session: SessionId, mut event: SessionEvent) {
        if let SessionEvent::Reply(reply) = &mut event {
            self.screen_reply(cx.now, session, reply);
        }
        if let (Some(steady), Some(machine)) = (&mut self.current.steady, &mut self.current.machine) {
            if machine.absorb_failed_connect(session, &event) {
                return;
            }
            if event.is_loss() || event == SessionEvent::LinkReplaced {
                steady.lost += 1;
                self.defer(cx, RESTART_GRACE);
                // A link that works again is used at once.
                if event != SessionEvent::LinkReplaced {
                    return self.update_throttled(cx, |machine| machine.on_session(session, event));
                }
            }
        }
        let pause = if let SessionEvent::Reply(reply) = &event { reply.pause.clone() } else { None };
        self.update_role(cx, |machine| machine.on_session(session, event));
        pause.into_iter().for_each(|pause| self.on_pause_heard(cx, pause));
    }

    pub(super) fn role_deadline(&self) -> Option<Instant> {
        let machine = self.current.machine.as_ref()?;
        let due = if self.current.steady.is_some() { self.steady_deadline() } else { machine.next_deadline() };
        due.into_iter().chain(self.carryover.network.deadline()).min()
    }

    /// Runs a step of the role machine if it has pending input or a deadline has passed.
    pub(super) fn drive_role(&mut self, cx: &mut Context<'_>) {
        let Some(id) = self.worker() else { return };
        let is_due = self.role_deadline().is_some_and(|at| cx.now >= at);
        if !is_due {
            return;
        }
        self.leave_steady(cx, None);
        self.carryover.network = self.carryover.network.updated(cx, &self.facts());
        let (host, awaits_checks) = (self.host_facts(cx.now), self.health.start_awaits_checks(&self.facts()));
        let is_restarting = self.role == Role::Primary && !self.leaving && !self.is_settled();
        let (check_history, last_holder) = (self.health.history(), self.last_holder(cx.now));
        let Some(machine) = &mut self.current.machine else { return };
        let Some(machine) = machine.begin_step(cx.now) else { return };
        (machine.base.host, machine.base.awaits_checks) = (host, awaits_checks);
        (machine.base.check_history, machine.base.is_restarting) = (check_history, is_restarting);
        machine.base.last_holder = last_holder;
        machine.base.lacks_pin_record = !self.pause_state.has_pin_record;
        let actions = machine.finish_step();
        self.after_role_step(cx);
        self.note_images(cx);
        self.note_starts(cx);
        actions.into_iter().for_each(|action| self.route_action(cx, id, action));
        let Some(state) = self.current.state() else { return };
        let holds = self.role == Role::Primary && self.held_until().is_some_and(|until| cx.now < until);
        self.exits.must_stop = state == State::Failed || (self.exits.must_stop && state != State::Stopped && !holds);
        self.exits.spawn_error = None;
        if self.keeps_lease() {
            self.postpone_exit(cx.now);
            self.on_handover_blocked(cx);
        }
        self.check_election_won(cx);
        let missing = missing_nodes(&self.facts());
        self.missing_alert.update(cx.now, missing);
        self.record_pause(cx);
        self.release_unused_own_vote(cx);
        self.finish_program_change(cx);
    }

    /// Forgets an earlier lease that is no longer needed, and records what the role machine has learned about the peers.
    fn after_role_step(&mut self, cx: &mut Context<'_>) {
        if self.current.quorum().is_some() && (self.role == Role::Primary || self.current.acts_as_primary) {
            self.lease_mut().clear_unused_pin();
        }
        if self.current.state() == Some(State::Stopped) && !self.current.acts_as_primary {
            // A worker that dies releases nothing. The next primary here would take that lease for its own, and give up
            // because it has expired.
            self.lease_mut().clear_earlier();
        }
        let Some(quorum) = self.current.quorum() else { return };
        self.carryover.update(&self.settings, quorum, self.active_worker().is_some());
        self.inbound.pair.set_last_assumed(quorum.assumed_peer());
        self.inbound.check_voters(cx, &self.settings, quorum);
        self.inbound.fence.note_replies(cx.now, &self.settings, quorum.observers());
        let (answered, is_awaited) = (quorum.last_primary_reply().map(|(at, _)| at), quorum.peer_awaits_start_slot());
        self.detector.on_primary_reply(answered);
        self.current.witness.on_replies(cx.now, &self.settings, answered, is_awaited);
    }

    fn route_action(&mut self, cx: &mut Context<'_>, id: WorkerId, action: role::Action) {
        match action {
            role::Action::WorkerRequest(brief) => cx.out.push(Action::SendToWorker(id, brief)),
            role::Action::Deadline(until) => cx.out.push(Action::Deadline(id, until)),
            role::Action::Connect(session, address) => self.open_session(cx, id, session, address),
            role::Action::Send(session, mut message) => {
                if let PeerMessage::Heartbeat { replica, .. } = &mut message {
                    *replica = self.replica_status(cx.now);
                }
                cx.common.links.send((id, session), &message);
            }
            role::Action::Hurry(session) => cx.common.links.hurry((id, session)),
            role::Action::Disconnect(session) => cx.common.links.close((id, session)),
            role::Action::RequestVote(request) => self.on_own_vote_request(cx, id, &request),
            role::Action::Release(release) => self.on_own_release(cx, &release),
            role::Action::Legacy(action) => {
                if let LegacyAction::Disconnect(link) = action {
                    self.on_primary_gone(cx.now, Some(link));
                }
                cx.out.push(Action::Legacy(id, action));
            }
            role::Action::RefuseHandover(why) => cx.common.refusals.push((id, why)),
            role::Action::CountStatus(took) => cx.out.push(Action::CountStatus(self.settings.name.clone(), took)),
            role::Action::Event(event) => self.event(cx, event),
        }
    }

    /// Opens a session with a peer.
    fn open_session(&self, cx: &mut Context<'_>, id: WorkerId, session: SessionId, address: Address) {
        let Some(machine) = &self.current.machine else { return };
        let settings = &machine.base.resource;
        let hello = Hello {
            protocols: PROTOCOLS,
            version: VERSION.to_string(),
            node: self.inbound.me().to_string(),
            resource: settings.name.clone(),
            role: machine.role(),
            priority: settings.priority,
            voters: Voters::of(settings),
            instance_id: Some(cx.common.seed),
        };
        let (key, own_addresses) = (settings.key.clone(), settings.own_addresses.clone());
        let hello = hello.encode();
        let hello = if key.is_some() { tag::with_own_addresses(hello, &own_addresses) } else { hello };
        let params = LinkParams {
            excluded_nodes: settings.nodes_not_at(&address),
            address,
            key,
            timeout: settings.timeout,
            hello,
            own_addresses,
        };
        cx.common.links.open((id, session), params, self.link_timing(), self.lease().end().is_some());
    }

    pub(crate) fn link_timing(&self) -> LinkTiming {
        let (settings, heartbeat) = (&self.settings, self.settings.heartbeat_interval);
        // A node with many resources may be slow, and declaring its link dead would slow it down further.
        let reply_timeout =
            if self.current.sheds_load() { silence_limit(settings) } else { settings.timeout.max(heartbeat * 2) };
        LinkTiming { heartbeat, reply_timeout, timeout: settings.timeout }
    }
}
