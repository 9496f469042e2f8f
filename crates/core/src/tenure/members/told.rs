//! Reports on the peers, and on what keeps this node from getting the lease.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::Members;
use super::member::{Link, Member, OTHER_NODES};
use crate::eligibility::is_eligible_peer;
use crate::fitness::{NoTakeover, Unfit};
use crate::lease::Refusal;
use crate::tenure::base::Base;
use crate::tenure::session::RemoteReport;
use crate::time::{Duration, Instant};
use crate::types::{Role, State};
use crate::wire::peer::Heard;

impl Members {
    /// One line for each voter that refuses, with its reason. If `now` is given, the remaining times are included.
    pub(super) fn told_why(&self, now: Option<Instant>) -> Vec<String> {
        let told = |why: &Refusal, heard: Instant| why.after(now.map_or(Duration::MAX, |now| now.since(heard)));
        self.refusals.iter().map(|(node, (why, heard))| format!("{node}: {}", told(why, *heard))).collect()
    }

    /// Explains why this node does not have the lease. If `now` is given, the remaining times are included; omit it for
    /// a message that is logged only once.
    pub(crate) fn why_no_lease(&self, now: Option<Instant>) -> String {
        let (of, needed) = (self.claim.voters().len(), self.claim.voters().majority());
        let in_reach = self.reachable();
        if !self.can_win() {
            return format!("waiting for votes: {in_reach} of {of} nodes in reach, needs {needed}");
        }
        let refusals = self.told_why(now);
        let bound = self.list.iter().find_map(|member| {
            let heard = member.heard.as_ref()?;
            let holder = heard.bound.as_ref().filter(|holder| *holder != self.claim.me())?;
            let (holder, left) = (holder.clone(), now.map_or(Duration::ZERO, |_| heard.bound_for));
            let why = if heard.bound_kept { Refusal::Kept { holder } } else { Refusal::Bound { holder, left } };
            Some(format!("{}: {why}", member.name()))
        });
        let why = if refusals.is_empty() { bound.into_iter().collect() } else { refusals };
        let why = if why.is_empty() { String::new() } else { format!(" ({})", why.join("; ")) };
        format!("waiting for votes: needs {needed} of {of}{why}")
    }

    /// A reachable peer that runs the resource, or may be running it.
    pub(crate) fn that_runs(&self) -> Option<(String, Role, State)> {
        let may_run = self.list.iter().filter_map(|member| {
            let heard = member.heard.as_ref()?;
            let may_run = matches!(heard.state, State::Run | State::Starting | State::Stopping);
            (may_run && heard.role != Role::Watchdog).then(|| (member.name(), heard.role, heard.state))
        });
        // Prefer a primary that certainly runs the resource: that is the one to wait for.
        may_run.max_by_key(|(_, role, state)| (*role, *state) == (Role::Primary, State::Run))
    }

    fn named(&self, node: &str) -> Option<&Member> {
        self.list.iter().find(|member| member.node.as_deref() == Some(node))
    }

    /// Whether a peer has replied on its current session.
    pub(crate) fn is_connected(&self, node: &str) -> bool {
        self.heard_of(node).is_some()
    }

    /// Whether a peer is still being connected, or has just become secondary and is checking whether the resource runs
    /// there.
    pub(crate) fn may_be_ready_soon(&self, node: &str) -> bool {
        let Some(heard) = self.heard_of(node) else {
            let may_be_it = |member: &&Member| member.node.as_deref().is_none_or(|named| named == node);
            let is_called = |member: &Member| !matches!(member.link, Link::Down) && member.unreached.why().is_none();
            return self.claim.voters().contains(node) && self.list.iter().filter(may_be_it).any(is_called);
        };
        heard.role == Role::Secondary
            && matches!(heard.state, State::Unknown | State::Stopping)
            && heard.unfit.script.is_none()
    }

    /// Why `node` cannot take over the resource now. `None` if it can.
    pub(crate) fn why_not_ready(&self, node: &str) -> Option<String> {
        match self.heard_of(node) {
            None => Some(format!("{node} is not connected")),
            Some(heard) if heard.role != Role::Secondary => Some(format!("{node} is {} and not secondary", heard.role)),
            Some(heard) if heard.counts_others_than(self.claim.voters().digest()) => {
                Some(format!("{node} would not get the votes: {OTHER_NODES}"))
            }
            Some(Heard { unfit: Unfit { parts: Some(why), .. }, .. }) => Some(format!("{node} cannot run it: {why}")),
            Some(Heard { unfit: unfit @ Unfit { takeover: Some(why), .. }, .. }) if unfit.has(NoTakeover::NotReady) => {
                Some(format!("{node} is not to have it: {why}"))
            }
            Some(heard) if heard.state == State::Unknown && heard.unfit.script.is_none() => {
                Some(format!("{node} does not know yet whether the resource runs there: try again in a moment"))
            }
            Some(heard) if heard.state != State::Stopped => {
                let why = heard.unfit.script.as_ref().map_or(String::new(), |why| format!(" ({why})"));
                Some(format!("the resource is {} on {node}{why}", heard.state))
            }
            Some(Heard { unfit: Unfit { takeover: Some(why), .. }, .. }) if why.kind.fails_eligibility() => {
                Some(format!("{node} cannot run it: {why}"))
            }
            Some(_) => None,
        }
    }

    /// Whether a peer has replied to the last heartbeat.
    pub(crate) fn has_answered(&self, node: &str) -> bool {
        self.named(node).is_some_and(|member| match (&member.link, &member.heard) {
            (Link::Up { seq, .. }, Some(heard)) => heard.seq == *seq,
            _ => false,
        })
    }

    /// Whether a reachable peer would take over the resource if this node gave it up.
    pub(crate) fn has_standby(&self) -> bool {
        self.list.iter().filter_map(|member| member.heard.as_ref()).any(is_eligible_peer)
    }

    /// Whether another node runs the resource, or would take it over.
    pub(crate) fn has_alternative(&self) -> bool {
        self.has_standby() || self.primary_answered().is_some()
    }

    /// The secondary to hand the resource over to if the operator names none: the best of those that are ready, or else
    /// the best of the others.
    pub(crate) fn best_successor(&self) -> Option<String> {
        let secondaries = self.list.iter().filter(|member| member.role() == Some(Role::Secondary));
        let rated = secondaries.filter_map(|member| {
            let (node, heard) = (member.node.clone()?, member.heard.as_ref()?);
            let is_ready = self.why_not_ready(&node).is_none();
            Some((!is_ready, heard.unfit.takeover.is_some(), heard.priority, node))
        });
        rated.min().map(|(.., node)| node)
    }

    pub(crate) fn remotes(&self, now: Instant, base: &Base) -> Vec<RemoteReport> {
        // A reply takes milliseconds. A peer whose reply is a whole heartbeat overdue is shown as disconnected,
        // although its session is closed only after `timeout`.
        let owes = |member: &Member| match member.link {
            Link::Up { waits_since, .. } => waits_since.is_some_and(|since| now.since(since) >= base.heartbeat()),
            Link::Down | Link::Connecting(_) => false,
        };
        let report = |member: &Member| match (self.role, member.heard.as_ref().filter(|_| !owes(member))) {
            (Role::Watchdog, Some(heard)) => RemoteReport::Polled(Some(heard.role), heard.state),
            (Role::Watchdog, None) => RemoteReport::Polled(None, State::Unknown),
            (_, heard) => RemoteReport::Connected(heard.is_some()),
        };
        self.list.iter().filter(|member| !member.is_friend).map(report).collect()
    }
}
