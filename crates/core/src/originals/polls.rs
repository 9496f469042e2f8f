//! The polls of a watchdog: it asks every remote for role and state at each heartbeat. Decides when a round is over, and complains when no primary runs
//! the resource by what was answered.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use crate::config::{Address, Resource};
use crate::event::Event;
use crate::hooks::Hook;
use crate::originals::action::OriginalAction;
use crate::tenure::action::Action;
use crate::tenure::base::Base;
use crate::tenure::session::RemoteReport;
use crate::tenure::session::SessionId;
use crate::tenure::unreached::Unreached;
use crate::time::{Instant, next_beat};
use crate::types::{Role, State};

#[derive(Debug)]
pub(crate) struct Polls {
    next_heartbeat: Instant,
    list: Vec<Polled>,
    /// A round is under way that no judgement has ended yet.
    round_open: bool,
}

#[derive(Debug)]
struct Polled {
    address: Address,
    poll: Option<SessionId>,
    /// That poll was sent in an earlier round.
    overdue: bool,
    /// What it answered last; `None` when it did not.
    known: Option<(Role, State)>,
    /// It has answered since the last judgement.
    fresh: bool,
    unreached: Unreached,
}

impl Polled {
    fn new(address: Address) -> Self {
        Self { address, poll: None, overdue: false, known: None, fresh: false, unreached: Unreached::default() }
    }

    fn ask(&mut self, base: &mut Base) {
        let poll = base.new_link();
        (self.poll, self.overdue) = (Some(poll), false);
        base.act(Action::Original(OriginalAction::Poll(poll, self.address.clone())));
    }

    fn runs(&self) -> bool {
        self.fresh && self.known == Some((Role::Primary, State::Run))
    }
}

impl Polls {
    pub(crate) fn new(now: Instant, resource: &Resource) -> Self {
        let list = resource.remotes.iter().cloned().map(Polled::new).collect();
        Self { next_heartbeat: now, list, round_open: false }
    }

    pub(crate) const fn next_heartbeat(&self) -> Instant {
        self.next_heartbeat
    }

    /// At a heartbeat, who has not answered by now counts as silent: the settings promise a takeover in heartbeats, not in time-outs.
    pub(crate) fn on_timer(&mut self, now: Instant, base: &mut Base) {
        if now < self.next_heartbeat {
            return;
        }
        let late = now.since(self.next_heartbeat);
        if late > base.heartbeat() / 2 {
            // The silence may be mine: begin anew instead of complaining.
            base.event(Event::WokeLate { by: late });
        } else if self.round_open {
            self.judge(now, base);
        }
        self.next_heartbeat = next_beat(self.next_heartbeat, now, base.heartbeat());
        self.round_open = true;
        for remote in &mut self.list {
            remote.fresh = false;
            remote.overdue = remote.poll.is_some();
            if !remote.overdue {
                remote.ask(base);
            }
        }
    }

    /// One has answered, or why not. The round is over when all have.
    pub(crate) fn on_answer(
        &mut self,
        now: Instant,
        base: &mut Base,
        link: SessionId,
        answer: Result<(Role, State), String>,
    ) {
        let Some(remote) = self.list.iter_mut().find(|remote| remote.poll == Some(link)) else { return };
        remote.poll = None;
        match answer {
            Ok(known) => {
                remote.known = Some(known);
                remote.fresh = true;
                remote.unreached = Unreached::default();
            }
            Err(why) => {
                remote.known = None;
                remote.unreached.tell(base, remote.address.to_string(), why.into());
                // This silence has been counted in the round in which it was asked.
                if remote.overdue {
                    remote.ask(base);
                }
            }
        }
        if self.round_open && self.list.iter().all(|remote| remote.poll.is_none()) {
            self.judge(now, base);
        }
    }

    /// The end of a round: the secondaries are told when no primary runs the resource.
    fn judge(&mut self, now: Instant, base: &mut Base) {
        self.round_open = false;
        if self.list.iter().any(Polled::runs) {
            return base.set_state(State::Run);
        }
        base.set_state(State::Unknown);
        let complains = base.count_complaint(now);
        base.event(complains);
        base.call(Hook::Complain, "no primary runs the resource");
        for remote in self.list.iter().filter(|remote| matches!(remote.known, Some((Role::Secondary, _)))) {
            base.act(Action::Original(OriginalAction::Complain(remote.address.clone())));
        }
    }

    /// New settings: what is known of remotes that stay is kept.
    pub(crate) fn reconfigure(&mut self, now: Instant, base: &mut Base, before: &Resource) {
        self.next_heartbeat = self.next_heartbeat.min(now + base.heartbeat());
        let mut old = core::mem::take(&mut self.list);
        for address in base.resource.remotes.clone() {
            let kept = old.iter().position(|remote| remote.address == address).map(|at| old.swap_remove(at));
            self.list.push(kept.unwrap_or_else(|| Polled::new(address)));
        }
        // A poll under way would go by the old limit. The silence is ours then, and the round begins anew.
        if base.resource.timeout != before.timeout {
            self.round_open = false;
            let polls = self.list.iter_mut().filter_map(|remote| remote.poll.take());
            polls.for_each(|poll| base.act(Action::Original(OriginalAction::Disconnect(poll))));
        }
    }

    pub(crate) fn reports(&self) -> Vec<RemoteReport> {
        let report = |remote: &Polled| match remote.known {
            Some((role, state)) => RemoteReport::Polled(Some(role), state),
            None => RemoteReport::Polled(None, State::Unknown),
        };
        self.list.iter().map(report).collect()
    }
}

#[cfg(test)]
mod tests;
