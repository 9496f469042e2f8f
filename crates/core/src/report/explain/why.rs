//! Explains, for each role, why a resource runs where it does or not at all.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::Explainer;
use crate::lease::two_node::pins_votes;
use crate::report::location::{Location, locate};
use crate::role::steady_plan::REST_BEATS;
use crate::types::{Role, State};
use crate::wire::detail::Protection;

impl Explainer<'_> {
    /// Explains whether another node runs the resource.
    fn where_else(&self) -> String {
        let (name, me) = (self.name(), self.me());
        let holder = match locate(self.now, self.supervisor, &self.detail) {
            Location::Running(node) => return format!("{name} runs on {node}, which is primary, according to {node}."),
            Location::NotRunning(node, state) => {
                return format!(
                    "No primary reports that it runs {name}: {node} is primary and connected to {me}, and its state there is {state}."
                );
            }
            Location::LeftPaused(node) => {
                let next = self.detail.is_vote_pinned.then(|| format!(" {}.", self.describe_blocking_vote(&node)));
                return format!(
                    "{name} may still run on {node}: it was paused there, and hastmon is off there now, so its state is unknown. Check on {node}.{}",
                    next.unwrap_or_default()
                );
            }
            Location::Unknown => {
                return format!(
                    "{me} does not know whether {name} runs elsewhere: no primary is connected to it, and {}.",
                    self.describe_reach()
                );
            }
            Location::Nowhere if self.supervisor.may_still_run() => {
                return format!("No other node runs {name}, as far as {me} knows: no primary is connected to it.");
            }
            Location::Nowhere => {
                return format!("Nobody runs {name}, as far as {me} knows: no primary is connected to it.");
            }
            Location::Unseen(node) => {
                return format!(
                    "No reachable node runs {name}. {node} is silent, and the reachable votes do not rule out that it serves without a quorum."
                );
            }
            Location::MayRun(holder) => holder,
        };
        match self.detail.bound.as_ref().filter(|(bound, _)| *bound == holder) {
            Some(_) if self.detail.is_pinned_to_only_copy => format!(
                "{holder} may still be serving {name}, but {me} has no contact with it. It has the only in-sync copy, and needs no quorum."
            ),
            Some(_) if self.detail.is_vote_pinned || self.supervisor.inbound().outlasts_pause(self.now).is_some() => {
                format!(
                    "{holder} may run {name}, but {me} has no contact with it. {holder} last held the lease{}. {}.",
                    if pins_votes(self.supervisor.settings()) { "" } else { ", and was paused" },
                    self.describe_blocking_vote(&holder)
                )
            }
            Some((_, left)) if self.detail.is_vote_recovered => format!(
                "{holder} may run {name}, but {me} has no contact with it yet. {me} voted for {holder} before it restarted, and waits for {holder} for another {:.1} s.",
                left.as_secs_f64()
            ),
            Some((_, left)) => format!(
                "{holder} may run {name}, but {me} has no contact with it. {holder} last held the lease: the vote of {me} is bound to it for \
                 another {:.1} s.",
                left.as_secs_f64()
            ),
            None => format!(
                "{holder} may run {name}, but {me} has no contact with it. Other nodes report that {holder} held the lease a moment ago."
            ),
        }
    }

    /// Describes the silent nodes, for which only their last report is known.
    pub(super) fn describe_silent_nodes(&self) -> Vec<String> {
        let idle_interval = self.supervisor.settings().heartbeat_interval * REST_BEATS;
        let silent = self.detail.nodes.iter().filter_map(|node| Some((&node.node, node.last_report?)));
        let sentences = silent.map(|(node, (role, state, silent_for))| {
            // The moment at which the link failed is unknown. The silence is counted from the last message, which came
            // earlier.
            let since = match role {
                _ if role == Role::Primary || self.is_brief => String::new(),
                _ => format!(" An idle node sends a heartbeat every {idle_interval:?}, so contact was lost up to {idle_interval:?} later."),
            };
            format!(
                "{} last heard from {node} {:.1} s ago: it was {role} then, state {state}.{since}",
                self.me(),
                silent_for.as_secs_f64()
            )
        });
        sentences.collect()
    }

    /// Lists the failed hooks that prevent the resource from running or stopping, with their last output.
    pub(super) fn script_failures(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for failure in self.supervisor.failures(self.now) {
            let printed = match (failure.parts.is_empty(), failure.output.is_empty()) {
                (false, _) => "",
                (true, true) => " It printed nothing.",
                (true, false) => " It printed:",
            };
            lines.push(format!("{failure}.{printed}"));
            lines.extend(failure.extra_output().map(|line| format!("| {line}")));
        }
        lines
    }

    pub(super) fn why_lease_is_kept(&self) -> Vec<String> {
        let (name, me) = (self.name(), self.me());
        Vec::from([
            format!("{name} must stop on {me}, but stop has failed: it MAY STILL RUN there."),
            format!("{me} keeps the lease, so that no other node starts {name}, and tries again every few seconds."),
            format!(
                "Remove the cause or stop {name} by hand; {me} then releases the lease. If you cannot, power {me} off."
            ),
            format!("Do not kill hastmon on {me}: another node would start {name} while it may still run there."),
        ])
    }

    pub(super) fn why_left_running(&self) -> Vec<String> {
        let (name, me) = (self.name(), self.me());
        let here = format!(
            "{name} must not run on {me}, but stop has failed: it MAY STILL RUN there, even while another node runs it. Fix the script, or stop it by \
             hand; {me} tries again every few seconds."
        );
        // This node receives no more information about a resource that was removed from the configuration.
        [here].into_iter().chain((!self.supervisor.is_leaving()).then(|| self.where_else())).collect()
    }

    pub(super) fn why_init(&self) -> Vec<String> {
        let here = format!("{} has the role init for this resource: nothing is run or checked there.", self.me());
        Vec::from([here, self.where_else()])
    }

    pub(super) fn why_elsewhere(&self) -> Vec<String> {
        let (name, me, role) = (self.name(), self.me(), self.supervisor.role());
        let mut why = Vec::new();
        match (role, self.state()) {
            (Role::Witness, Some(State::Run)) if self.detail.runs_on.is_none() => {
                why.push(format!(
                    "A primary runs {name}: it reported that to the witness {me} within the last heartbeat."
                ));
            }
            _ => why.push(self.where_else()),
        }
        match (role, self.state()) {
            (Role::Witness, _) => why.push(format!("{me} is a witness (role watchdog): it monitors the resource and never runs it.")),
            (_, Some(State::Stopped)) => why.push(format!("{me} is a standby, and {name} does not run there.")),
            (_, Some(State::Failed)) => why.push(format!(
                "{me} is a standby, but stop has failed there: it may still run. Stop it by hand; {me} notices at its next \
                 heartbeat."
            )),
            (_, Some(state)) => why.push(format!("{me} is a standby, and its state there is {state}.")),
            (_, None) => why.push(format!("{me} is a standby.")),
        }
        if let Some(waits) = self.detail.waiting_for.as_ref().filter(|_| role == Role::Secondary) {
            why.push(match self.supervisor.start_slot.is_pending_primary() {
                true => format!("{me} is waiting to become primary: {waits}."),
                false => format!("{me} wants to take over: {waits}."),
            });
        }
        why
    }

    fn describe_lease(&self) -> String {
        let detail = &self.detail;
        match detail.lease_left {
            _ if detail.is_forced => "forced by an operator, without waiting for votes".to_string(),
            _ if detail.protection == Protection::None => "without a lease".to_string(),
            None if detail.is_lease_pinned => {
                let pinned = detail.pinned_votes.as_ref().map_or(0, |(_, pinned)| *pinned);
                format!(
                    "and holds the lease: epoch {}, {pinned} of {} votes are kept for it and do not expire",
                    detail.epoch, detail.voters
                )
            }
            Some(left) => format!(
                "and holds the lease: epoch {}, {} of {} votes, for {:.1} s unless it is renewed",
                detail.epoch,
                detail.votes.unwrap_or(0),
                detail.voters,
                left.as_secs_f64()
            ),
            None => "but holds no lease".to_string(),
        }
    }

    pub(super) fn why_primary(&self) -> Vec<String> {
        let (name, me, lease) = (self.name(), self.me(), self.describe_lease());
        let settings = self.supervisor.settings();
        let attempts = self.supervisor.role_machine().map_or(0, |machine| machine.attempts());
        let ended = self.detail.recent_exits.map(|times| {
            format!("{name} keeps exiting: {times} times in the last 10 minutes. It is restarted each time.")
        });
        let mut why: Vec<String> = ended.into_iter().collect();
        why.push(match self.state() {
            Some(State::Run) => format!("{name} runs on {me}, which is primary, {lease}."),
            Some(State::Starting) => {
                format!("{me} is primary, {lease}. It starts {name} now: attempt {attempts} of {}.", settings.attempts)
            }
            Some(State::Stopping) => format!("{me} is primary, {lease}. It is stopping {name}."),
            Some(State::Failed) => {
                format!("{me} is primary, {lease}. stop has failed: {name} may still run there. Stop it by hand.")
            }
            Some(State::Stopped) => format!("{me} is primary, {lease}. {name} does not run there."),
            Some(State::Unknown) if self.supervisor.failures(self.now).any(|failure| !failure.parts.is_empty()) => {
                format!("{me} is primary, {lease}. A part of {name} has a problem there: see below.")
            }
            Some(State::Unknown | State::Ready) | None => {
                format!("{me} is primary, {lease}. `status` has not reported whether {name} runs there.")
            }
        });
        if self.state() != Some(State::Run) {
            if let Some(waits) = &self.detail.waiting_for {
                why.push(format!("{me} does not start {name} now: {waits}."));
            }
            if let Some(node) = self.detail.runs_on.as_ref().filter(|node| *node != me) {
                why.push(format!("{node} reports that it runs {name}."));
            } else if self.detail.is_location_uncertain {
                why.push(self.where_else());
            }
        }
        why
    }
}
