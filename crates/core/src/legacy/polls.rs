//! The polling of a legacy witness. At each heartbeat it asks every remote node for its role and state. This module
//! decides when a round is over, and complains if the replies show no primary running the resource.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use crate::config::{Address, Resource};
use crate::event::Event;
use crate::hooks::Hook;
use crate::io::session::RemoteReport;
use crate::io::session::SessionId;
use crate::legacy::action::LegacyAction;
use crate::role::action::Action;
use crate::role::quorum::unreachable::Unreachable;
use crate::role::shared::RoleShared;
use crate::time::{Instant, next_beat};
use crate::types::{Role, State};

#[derive(Debug)]
pub(crate) struct WitnessPolls {
    next_heartbeat: Instant,
    list: Vec<PolledRemote>,
    /// Whether a round is in progress and has not been evaluated yet.
    round_open: bool,
}

#[derive(Debug)]
struct PolledRemote {
    address: Address,
    poll: Option<SessionId>,
    /// Whether the pending poll was sent in an earlier round.
    overdue: bool,
    /// The result of the last poll; `None` if it failed.
    last_reply: Option<(Role, State)>,
    /// Whether the node has replied in the current round.
    fresh: bool,
    unreached: Unreachable,
}

impl PolledRemote {
    fn new(address: Address) -> Self {
        Self { address, poll: None, overdue: false, last_reply: None, fresh: false, unreached: Unreachable::default() }
    }

    fn send_poll(&mut self, base: &mut RoleShared) {
        let poll = base.new_session();
        (self.poll, self.overdue) = (Some(poll), false);
        base.act(Action::Legacy(LegacyAction::Poll(poll, self.address.clone())));
    }

    fn is_running_primary(&self) -> bool {
        self.fresh && self.last_reply == Some((Role::Primary, State::Run))
    }
}

impl WitnessPolls {
    pub(crate) fn new(now: Instant, resource: &Resource) -> Self {
        let list = resource.remotes.iter().cloned().map(PolledRemote::new).collect();
        Self { next_heartbeat: now, list, round_open: false }
    }

    pub(crate) const fn next_heartbeat(&self) -> Instant {
        self.next_heartbeat
    }

    /// Ends the current round and starts the next. A node that has not replied by the heartbeat counts as silent,
    /// because the settings promise a takeover in heartbeats, not in timeouts.
    pub(crate) fn on_timer(&mut self, now: Instant, base: &mut RoleShared) {
        if now < self.next_heartbeat {
            return;
        }
        let late = now.since(self.next_heartbeat);
        if late > base.heartbeat() / 2 {
            // This node's own delay may have caused the silence, so start a new round instead of complaining.
            base.event(Event::WokeLate { by: late });
        } else if self.round_open {
            self.evaluate_round(now, base);
        }
        self.next_heartbeat = next_beat(self.next_heartbeat, now, base.heartbeat());
        self.round_open = true;
        for remote in &mut self.list {
            remote.fresh = false;
            remote.overdue = remote.poll.is_some();
            if !remote.overdue {
                remote.send_poll(base);
            }
        }
    }

    /// Handles the result of a poll. The round ends when no poll is pending.
    pub(crate) fn on_answer(
        &mut self,
        now: Instant,
        base: &mut RoleShared,
        link: SessionId,
        answer: Result<(Role, State), String>,
    ) {
        let Some(remote) = self.list.iter_mut().find(|remote| remote.poll == Some(link)) else { return };
        remote.poll = None;
        match answer {
            Ok(known) => {
                remote.last_reply = Some(known);
                remote.fresh = true;
                remote.unreached = Unreachable::default();
            }
            Err(why) => {
                remote.last_reply = None;
                remote.unreached.record_and_log(base, remote.address.to_string(), why.into());
                // This failure was already counted in the round in which the poll was sent, so poll again for this
                // round.
                if remote.overdue {
                    remote.send_poll(base);
                }
            }
        }
        if self.round_open && self.list.iter().all(|remote| remote.poll.is_none()) {
            self.evaluate_round(now, base);
        }
    }

    /// Evaluates a round, and complains to the secondaries if no primary runs the resource.
    fn evaluate_round(&mut self, now: Instant, base: &mut RoleShared) {
        self.round_open = false;
        if self.list.iter().any(PolledRemote::is_running_primary) {
            return base.set_state(State::Run);
        }
        base.set_state(State::Unknown);
        let event = base.count_complaint(now, false);
        base.event(event);
        base.run_hook(Hook::Complain, "no primary runs the resource");
        for remote in self.list.iter().filter(|remote| matches!(remote.last_reply, Some((Role::Secondary, _)))) {
            base.act(Action::Legacy(LegacyAction::Complain(remote.address.clone())));
        }
    }

    /// Applies new settings. The state of remote nodes that remain is kept.
    pub(crate) fn reconfigure(&mut self, now: Instant, base: &mut RoleShared, before: &Resource) {
        self.next_heartbeat = self.next_heartbeat.min(now + base.heartbeat());
        let mut old = core::mem::take(&mut self.list);
        for address in base.resource.remotes.clone() {
            let kept = old.iter().position(|remote| remote.address == address).map(|at| old.swap_remove(at));
            self.list.push(kept.unwrap_or_else(|| PolledRemote::new(address)));
        }
        // Pending polls would still use the old timeout, so cancel them. The round is discarded, because this node
        // caused the missing replies.
        if base.resource.timeout != before.timeout {
            self.round_open = false;
            let polls = self.list.iter_mut().filter_map(|remote| remote.poll.take());
            polls.for_each(|poll| base.act(Action::Legacy(LegacyAction::Disconnect(poll))));
        }
    }

    pub(crate) fn reports(&self) -> Vec<RemoteReport> {
        let report = |remote: &PolledRemote| match remote.last_reply {
            Some((role, state)) => RemoteReport::Polled(Some(role), state),
            None => RemoteReport::Polled(None, State::Unknown),
        };
        self.list.iter().map(report).collect()
    }
}

#[cfg(test)]
mod tests;
