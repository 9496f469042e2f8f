//! The [`Tenure`] of the present role: what it is told, and where what it wants goes: to the guardian, to the links, or to the rest of this machine. All
//! of that happens within one turn of the daemon.

use alloc::boxed::Box;
use alloc::string::ToString as _;
use alloc::vec::Vec;

use super::peers::silence_limit;
use super::{Context, Supervisor};
use crate::config::Address;
use crate::daemon::action::{Action, LinkCall};
use crate::daemon::ids::WorkerId;
use crate::daemon::links::Times;
use crate::guardian::words::Account;
use crate::lease::Voters;
use crate::tenure::{self, Assignment, Input, Order, SessionId, Tenure};
use crate::time::Instant;
use crate::wire::peer::{Hello, PROTOCOLS};
use crate::wire::{VERSION, tag};

impl Supervisor {
    /// Takes up a role, with a new guardian or with the one that waits.
    pub(super) fn begin_tenure(&mut self, cx: &mut Context<'_>, id: WorkerId, assignment: Assignment) {
        #[cfg(test)]
        if !cx.common.is_whole {
            return cx.out.push(Action::Assigned { id, assignment: Box::new(assignment) });
        }
        let (mut charge, is_adopted) = (Box::new(assignment.charge()), assignment.adopted.is_some());
        let (tenure, mut actions) = Tenure::new(cx.now, assignment);
        self.latest.tenure = Some(tenure);
        if is_adopted {
            cx.out.push(Action::AdoptWorker(id, self.settings.name.clone()));
        } else {
            actions.retain(|action| {
                let tenure::Action::Brief(first) = action else { return true };
                charge.first.clone_from(first);
                false
            });
            cx.out.push(Action::StartWorker { id, charge });
        }
        // Whoever has begun it is not done yet.
        (self.latest.undone, self.latest.told_at) = (actions, Some(cx.now));
    }

    /// Tells the tenure something, unless it is being ended.
    pub(super) fn order(&mut self, cx: &mut Context<'_>, order: Order) {
        if self.running().is_some() {
            self.order_anyway(cx, order);
        }
    }

    pub(super) fn order_anyway(&mut self, cx: &mut Context<'_>, order: Order) {
        #[cfg(test)]
        if !cx.common.is_whole {
            return cx.out.extend(self.worker().map(|id| Action::Order { id, order }));
        }
        // A complaint comes again at the next heartbeat. A script for each of a thousand resources would leave no time for the takeovers.
        let is_complaint = matches!(order, Order::Complaint | Order::Complain { released: false });
        if !is_complaint || !cx.common.has_many() || cx.common.pace.may_tell(cx.now) {
            self.tell(cx.now, Input::Order(order));
        }
    }

    /// The tenure hears it in this turn, when nothing else is being decided.
    pub(crate) fn tell(&mut self, now: Instant, input: Input) {
        if self.latest.tenure.as_mut().is_some_and(|tenure| self.latest.calm.is_none() || !tenure.shrugs_off(&input)) {
            if !self.puts_off(&input) {
                self.latest.told_at = Some(now);
            }
            self.latest.inbox.push(input);
        }
    }

    /// A guardian that was adopted goes by the file of today. One whose resource has left the file keeps what it has.
    pub(crate) fn update_adopted(&mut self) {
        self.latest
            .tenure
            .iter_mut()
            .filter(|tenure| tenure.ward().has_begun())
            .for_each(|tenure| tenure.tell_settings());
    }

    /// The guardian has spoken.
    pub(crate) fn on_account(&mut self, cx: &mut Context<'_>, account: Account) {
        self.on_word(cx);
        if self.latest.tenure.as_mut().is_some_and(|tenure| !tenure.takes_receipt(cx.now, &account)) {
            self.tell(cx.now, Input::Account(account));
        }
    }

    pub(super) fn tenure_deadline(&self) -> Option<Instant> {
        let tenure = self.latest.tenure.as_ref()?;
        self.latest
            .told_at
            .or_else(|| if self.latest.calm.is_some() { self.calm_ends() } else { tenure.next_deadline() })
    }

    /// Lets the tenure act on what it was told, or on the time.
    pub(super) fn mind_tenure(&mut self, cx: &mut Context<'_>) {
        let Some(id) = self.worker().filter(|_| self.tenure_deadline().is_some_and(|at| cx.now >= at)) else { return };
        self.wake(cx, None);
        let (inbox, undone) = (core::mem::take(&mut self.latest.inbox), core::mem::take(&mut self.latest.undone));
        self.latest.told_at = None;
        self.carry_out(cx, id, undone);
        for input in inbox.is_empty().then_some(Input::Timer).into_iter().chain(inbox) {
            let actions = self.latest.tenure.as_mut().map(|tenure| tenure.handle(cx.now, input));
            self.carry_out(cx, id, actions.unwrap_or_default());
        }
    }

    fn carry_out(&mut self, cx: &mut Context<'_>, id: WorkerId, actions: Vec<tenure::Action>) {
        for action in actions {
            match action {
                tenure::Action::Brief(brief) => cx.out.push(Action::Brief(id, brief)),
                tenure::Action::Deadline(until) => cx.out.push(Action::Deadline(id, until)),
                tenure::Action::Connect(session, address) => self.call(cx, id, session, address),
                tenure::Action::Say(session, said) => cx.common.links.say((id, session), &said),
                tenure::Action::Disconnect(session) => cx.common.links.close((id, session)),
                tenure::Action::Original(action) => cx.out.push(Action::Original(id, action)),
                tenure::Action::Tell(finding) => self.on_finding(cx, id, finding),
                tenure::Action::Event(event) => self.event(cx, event),
            }
        }
    }

    /// Opens a session with another node.
    fn call(&self, cx: &mut Context<'_>, id: WorkerId, session: SessionId, address: Address) {
        let Some(tenure) = &self.latest.tenure else { return };
        let settings = tenure.resource();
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
        cx.common.links.open((id, session), call, self.link_times());
    }

    pub(crate) fn link_times(&self) -> Times {
        let (settings, heartbeat) = (&self.settings, self.settings.heartbeat_interval);
        // A node with many resources may be slow, and to call it lost would make it slower.
        let patience =
            if self.latest.is_one_of_many { silence_limit(settings) } else { settings.timeout.max(heartbeat * 2) };
        Times { heartbeat, patience }
    }
}
