//! Drives the [`Tenure`]: passes inputs to it at once, then routes the resulting actions to the worker, the peer links
//! and the local voter.

use alloc::boxed::Box;
use alloc::string::ToString as _;

use super::calm::RESTART_GRACE;
use super::peers::silence_limit;
use super::{Context, Supervisor};
use crate::config::Address;
use crate::daemon::action::{Action, LinkCall};
use crate::daemon::ids::WorkerId;
use crate::daemon::links::Times;
use crate::guardian::Charge;
use crate::guardian::words::Account;
use crate::lease::{FOR_EVER, Voters};
use crate::tenure::{self, Assignment, OriginalAction, SessionEvent, SessionId, Tenure};
use crate::time::Instant;
use crate::types::{Role, State};
use crate::wire::peer::{Hello, PROTOCOLS};
use crate::wire::{VERSION, tag};

impl Supervisor {
    /// Starts a role machine, with a new worker or with a waiting worker that it adopts.
    pub(super) fn begin_tenure(&mut self, cx: &mut Context<'_>, id: WorkerId, assignment: Assignment) {
        let charge = assignment.adopted.is_none().then(|| assignment.charge());
        let tenure = self.latest.tenure.insert(Tenure::new(cx.now, assignment));
        tenure.base.has_passed_test = core::mem::take(&mut self.next.has_passed_test) && self.role == Role::Primary;
        cx.out.push(match charge {
            Some(charge) => {
                Action::StartWorker { id, charge: Box::new(Charge { first: tenure.first_brief(), ..charge }) }
            }
            None => Action::AdoptWorker(id, self.settings.name.clone()),
        });
    }

    /// Applies `change` to the role machine. This ends steady mode.
    pub(crate) fn attend(&mut self, cx: &mut Context<'_>, change: impl FnOnce(&mut Tenure)) {
        self.wake(cx, None);
        if let Some(tenure) = self.latest.tenure.as_mut().and_then(|tenure| tenure.attend(cx.now)) {
            change(tenure);
        }
    }

    /// Like `attend`, but does nothing if the worker was asked to exit.
    pub(super) fn in_role(&mut self, cx: &mut Context<'_>, change: impl FnOnce(&mut Tenure)) {
        if self.running().is_some() {
            self.attend(cx, change);
        }
    }

    /// Passes changed settings to the role machine. The script must be unchanged.
    pub(super) fn update_tenure(&mut self, cx: &mut Context<'_>) {
        let settings = self.settings_for_worker();
        self.in_role(cx, |tenure| tenure.reconfigure(settings));
    }

    /// Sends the current configuration to an adopted worker. A worker whose resource was removed from the configuration
    /// keeps its settings.
    pub(crate) fn update_adopted(&mut self) {
        self.latest
            .tenure
            .iter_mut()
            .filter(|tenure| tenure.base.ward.has_begun())
            .for_each(|tenure| tenure.tell_settings());
    }

    /// Handles a report from the worker.
    pub(crate) fn on_account(&mut self, cx: &mut Context<'_>, account: Account) {
        self.on_word(cx);
        if self.latest.tenure.as_mut().is_some_and(|tenure| !tenure.takes_receipt(cx.now, &account)) {
            self.attend(cx, |tenure| tenure.on_account(account));
        }
    }

    /// Handles an event of a session that this node opened.
    pub(crate) fn on_session(&mut self, cx: &mut Context<'_>, session: SessionId, event: SessionEvent) {
        if let (Some(calm), Some(tenure)) = (&mut self.latest.calm, &mut self.latest.tenure) {
            if tenure.shrugs_off(session, &event) {
                return;
            }
            if matches!(event, SessionEvent::Failed(_) | SessionEvent::NotListening(_) | SessionEvent::Dead) {
                calm.lost += 1;
                self.put_off(cx, RESTART_GRACE);
                // A link that works again is used at once.
                if event != SessionEvent::Dead {
                    return self.in_turn(cx, |tenure| tenure.on_session(session, event));
                }
            }
        }
        let pause = if let SessionEvent::Heard(heard) = &event { heard.pause.clone() } else { None };
        self.attend(cx, |tenure| tenure.on_session(session, event));
        pause.into_iter().for_each(|pause| self.on_pause_heard(cx, pause));
    }

    pub(super) fn tenure_deadline(&self) -> Option<Instant> {
        let tenure = self.latest.tenure.as_ref()?;
        let due = if self.latest.calm.is_some() { self.calm_ends() } else { tenure.next_deadline() };
        due.into_iter().chain(self.next.network.deadline()).min()
    }

    /// Runs a step of the role machine if it has pending input or a deadline has passed.
    pub(super) fn mind_tenure(&mut self, cx: &mut Context<'_>) -> Option<()> {
        let id = self.worker().filter(|_| self.tenure_deadline().is_some_and(|at| cx.now >= at))?;
        self.wake(cx, None);
        self.check_network(cx);
        let host = self.host_facts(cx.now);
        let tenure = self.latest.tenure.as_mut()?.attend(cx.now)?;
        tenure.base.host = host;
        let actions = tenure.finish_turn();
        self.note_lease(cx);
        actions.into_iter().for_each(|action| self.carry_out(cx, id, action));
        let state = self.latest.state()?;
        let holds = self.role == Role::Primary && self.held_until().is_some_and(|until| cx.now < until);
        self.ends.must_stop = state == State::Failed || (self.ends.must_stop && state != State::Stopped && !holds);
        self.ends.not_started = None;
        self.mind_victory(cx);
        self.note_missed(cx.now);
        self.record_pause(cx);
        self.give_back_kept(cx);
        self.finish_exchange(cx);
        Some(())
    }

    /// Copies the state of the lease and of the peers that must outlive the role machine.
    fn note_lease(&mut self, cx: &mut Context<'_>) {
        // A role machine that is shutting down renews the lease until the resource has stopped.
        if let Some(members) =
            self.latest.members().filter(|_| self.role == Role::Primary || self.latest.acts_as_primary)
        {
            // A forced primary has no lease end at which its worker would have to report.
            let before = self.lease_until.filter(|until| *until != FOR_EVER);
            self.lease_until = members.lease_ends().or(before).filter(|_| !members.is_forced());
        }
        if self.latest.state() == Some(State::Stopped) && !self.latest.acts_as_primary {
            // A worker that dies releases nothing. The next primary here would take that lease for its own, and give up
            // because it has expired.
            self.lease_until = None;
        }
        let Some(members) = self.latest.members() else { return };
        self.next.note(&self.settings, members, self.running().is_some());
        self.peers.mind_voters(cx, &self.settings, members);
        self.peers.fence.note_answers(cx.now, &self.settings, members.witnesses());
        let (answered, is_awaited) = (members.primary_answered().map(|(at, _)| at), members.turn_awaited());
        self.notice.on_answer(answered);
        self.watch_answers(cx.now, answered, is_awaited);
    }

    fn carry_out(&mut self, cx: &mut Context<'_>, id: WorkerId, action: tenure::Action) {
        match action {
            tenure::Action::Brief(brief) => cx.out.push(Action::Brief(id, brief)),
            tenure::Action::Deadline(until) => cx.out.push(Action::Deadline(id, until)),
            tenure::Action::Connect(session, address) => self.call(cx, id, session, address),
            tenure::Action::Say(session, said) => cx.common.links.say((id, session), &said),
            tenure::Action::Disconnect(session) => cx.common.links.close((id, session)),
            tenure::Action::Ask(ask) => self.on_asked(cx, id, &ask),
            tenure::Action::Release(release) => self.on_release_here(cx, &release),
            tenure::Action::Original(action) => {
                if let OriginalAction::Disconnect(link) = action {
                    self.on_primary_gone(cx.now, Some(link));
                }
                cx.out.push(Action::Original(id, action));
            }
            tenure::Action::NoHandOver(why) => cx.common.refusals.push((id, why)),
            tenure::Action::Count(took) => cx.out.push(Action::CountStatus(self.settings.name.clone(), took)),
            tenure::Action::Event(event) => self.event(cx, event),
        }
    }

    /// Opens a session with a peer.
    fn call(&self, cx: &mut Context<'_>, id: WorkerId, session: SessionId, address: Address) {
        let Some(tenure) = &self.latest.tenure else { return };
        let settings = &tenure.base.resource;
        let hello = Hello {
            protocols: PROTOCOLS,
            version: VERSION.to_string(),
            node: self.peers.me().to_string(),
            resource: settings.name.clone(),
            role: tenure.role(),
            priority: settings.priority,
            voters: Voters::of(settings),
            asks_holder: true,
            life: Some(cx.common.seed),
        };
        let (key, called) = (settings.key.clone(), settings.called.clone());
        let hello = if key.is_some() { tag::with_called(hello.encode(), &called) } else { hello.encode() };
        let call =
            LinkCall { not_there: settings.not_at(&address), address, key, timeout: settings.timeout, hello, called };
        cx.common.links.open((id, session), call, self.link_times(), self.lease_until.is_some());
    }

    pub(crate) fn link_times(&self) -> Times {
        let (settings, heartbeat) = (&self.settings, self.settings.heartbeat_interval);
        // A node with many resources may be slow, and declaring its link dead would slow it down further.
        let patience =
            if self.latest.is_one_of_many() { silence_limit(settings) } else { settings.timeout.max(heartbeat * 2) };
        Times { heartbeat, patience, timeout: settings.timeout }
    }
}
