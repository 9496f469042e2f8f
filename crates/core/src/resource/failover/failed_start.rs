//! Remembers that the resource did not start on this node, until a start has worked here or an operator says that the
//! node is repaired. Meanwhile the node is not ready, and a node that is ready goes first. It still takes over if there
//! is none, because the cause may have gone.

use alloc::string::{String, ToString as _};

use hastmon_replica::message::Message;
use hastmon_replica::public;

use crate::config::part_output::LineState;
use crate::eligibility::is_eligible_peer;
use crate::event::{GiveUpReason, RoleReason};
use crate::hooks::Hook;
use crate::hooks::failures::part_message;
use crate::io::action::Action;
use crate::readiness::NoFailover;
use crate::reason::Reason;
use crate::reason::sanitize::sanitize_to;
use crate::resource::{Context, Supervisor};
use crate::role::RoleMachine;
use crate::time::{Duration, Instant};
use crate::types::{Role, State};

/// A service that keeps exiting before this time has not started. systemd calls most units started before their
/// program has read its configuration.
const SHORTEST_RUN: Duration = Duration::from_secs(30);
/// Peers get a reason of limited length, and the remedy follows the failure.
const MAX_FAILURE_CHARS: usize = 170;

#[derive(Debug, Default)]
pub(in crate::resource) struct FailedStart {
    pub(in crate::resource) why: Option<Message>,
    up_since: Option<Instant>,
    /// The longest run that has ended since this node became primary.
    longest_run: Option<Duration>,
    /// A container has exited during the start of its stack, and the start has not ended since.
    exited: Option<Message>,
    /// The last unexpected exit since this node became primary.
    crash: Option<Message>,
}

impl Supervisor {
    /// Follows the starts of a primary.
    pub(in crate::resource) fn note_starts(&mut self, cx: &mut Context<'_>) {
        let Some(machine) = self.current.machine() else { return };
        if self.role != Role::Primary || !self.current.acts_as_primary || self.is_legacy() {
            return;
        }
        let is_up = machine.state() == State::Run && !machine.failure_record().has_starting_stack();
        let has_no_attempt = machine.base.attempts >= self.settings.attempts
            && !machine.has_parts_up()
            && !machine.is_starting_or_stopping();
        let failure = machine.failures().find(|failure| has_no_attempt && failure.hook == Hook::Start);
        let failure = failure.map(|failure| failure.with_last_line(self.program()));
        let mut warnings = machine.failure_record().warnings().iter();
        let exited = warnings.find(|report| report.is_starting && report.state == LineState::RunsInPart);
        let exited = exited.map(|report| part_message(self.program(), report));
        let crash = machine.failure_record().last_exit.as_ref().map(|exit| exit.message(self.program()));
        let record = &mut self.carryover.failed_start;
        record.crash = crash;
        record.exited = if is_up { None } else { exited.or(record.exited.take()) };
        if is_up {
            record.up_since.get_or_insert(cx.now);
            return self.set_failed_start(cx, None);
        }
        record.longest_run = record.longest_run.max(record.up_since.take().map(|since| cx.now.since(since)));
        // The error of each retry may differ, and is not worth a write.
        if record.why.is_none() {
            self.set_failed_start(cx, failure);
        }
    }

    /// A start has also failed if the resource leaves before its checks have passed, or because it exits each time.
    pub(in crate::resource) fn note_role_change(&mut self, cx: &mut Context<'_>, reason: &RoleReason) {
        let record = &mut self.carryover.failed_start;
        let longest_run = record.longest_run.take().max(record.up_since.take().map(|since| cx.now.since(since)));
        let (exited, crash) = (record.exited.take(), record.crash.take());
        let never_stayed_up = longest_run < Some(SHORTEST_RUN);
        if exited.is_some() && never_stayed_up {
            return self.set_failed_start(cx, exited);
        }
        let RoleReason::GaveUp(reason) = reason else { return };
        let why = match reason {
            GiveUpReason::StartsFailed(_) => {
                let failure = self.exits.give_up_failures.iter().find(|failure| failure.hook == Hook::Start);
                failure.map_or_else(|| public!("{reason}"), |failure| failure.with_last_line(self.program()))
            }
            GiveUpReason::EndsOften { .. } if never_stayed_up => public!("{reason}"),
            // A drill brings the resource back after the first exit.
            GiveUpReason::HandedOver { .. } if never_stayed_up && crash.is_some() => crash.unwrap_or_default(),
            GiveUpReason::CheckFailed { why, .. } if longest_run.is_none() => why.clone().into(),
            _ => return,
        };
        if !self.is_legacy() {
            self.set_failed_start(cx, Some(why));
        }
    }

    pub(in crate::resource) fn set_failed_start(&mut self, cx: &mut Context<'_>, why: Option<Message>) {
        if why.is_some() && self.parts_fault.is_some() {
            // The fault explains the failure, and the checks notice its repair.
            return;
        }
        let why = why.map(|why| why.map(|text| sanitize_to(text, MAX_FAILURE_CHARS)));
        if why != self.carryover.failed_start.why {
            let text: Option<String> = why.as_ref().map(|why| why.to_string());
            cx.out.push(Action::RecordFailedStart { resource: self.settings.name.clone(), why: text });
            self.carryover.failed_start.why = why;
        }
    }

    /// Whether the service has just exited here, or a container has exited in a start that is not over.
    pub(crate) fn is_unsteady(&self) -> bool {
        self.carryover.failed_start.exited.is_some() || self.role_machine().is_some_and(RoleMachine::has_just_exited)
    }

    /// The failure, with the way to end it.
    pub(super) fn failed_start(&self) -> Option<Reason<NoFailover>> {
        let (why, name, me) = (self.carryover.failed_start.why.clone()?, &self.settings.name, self.inbound.me());
        let remedy =
            public!(". After the repair, test it with a drill, or run on {me}: hastmonctl role secondary {name}");
        Some(Reason::new(NoFailover::FailedBefore, why + remedy))
    }

    /// Whether this node gives a ready peer the time to take over first.
    pub(super) fn lets_ready_peer_go_first(&self) -> bool {
        let mut replies = self.quorum().into_iter().flat_map(|quorum| quorum.replies());
        self.carryover.failed_start.why.is_some()
            && replies.any(|(_, reply)| is_eligible_peer(reply) && reply.readiness.takeover.is_none())
    }
}

#[cfg(test)]
mod tests {
    use alloc::format;

    use crate::hooks::Hook;
    use crate::testing::net::{A, B, C, Net};
    use crate::testing::{RESOURCE, s};
    use crate::types::Role;
    use crate::wire::request::Request;

    fn file(third: &str) -> alloc::string::String {
        format!(
            "heartbeat_interval 1 timeout 2 secret \"a secret that nobody guesses\"
            node a 10.0.0.1
            node b 10.0.0.2
            {third} c 10.0.0.3
            resource r {{ unit web }}"
        )
    }

    fn switch_to(net: &mut Net, at: usize, to: &str) {
        net.control(at, &Request::Switchover { resource: RESOURCE.into(), to: Some(to.into()) });
        net.wait(s(120));
    }

    /// The start has failed on b two minutes ago, and would work now.
    fn after_failed_start(third: &str) -> Net {
        let mut net = Net::of([file(third).as_str(); 3]);
        net.wait(s(10));
        net.nodes[B].host.cannot_start.insert(RESOURCE.into());
        switch_to(&mut net, A, "b");
        net.nodes[B].host.cannot_start.clear();
        if net.runs(C, RESOURCE) {
            switch_to(&mut net, C, "a");
        }
        assert!(net.runs(A, RESOURCE) && net.calls(B, Hook::Start) > 0);
        net
    }

    /// Whether each node reports that b is ready, and no problem.
    fn opinions(net: &Net) -> [(bool, bool); 3] {
        [A, B, C].map(|at| {
            let detail = net.detail(at, RESOURCE);
            let verdict = detail.standbys.iter().find(|verdict| verdict.node == "b").unwrap();
            (verdict.causes.is_empty(), detail.findings.is_empty())
        })
    }

    fn restart_daemon(net: &mut Net, at: usize) {
        net.kill(at);
        net.start(at, &file("witness"));
        net.wait(s(30));
    }

    #[test]
    fn node_is_not_ready_until_a_start_works_or_an_operator_says_so() {
        for is_tested in [false, true] {
            let mut net = after_failed_start("witness");
            assert_eq!(opinions(&net), [(false, false); 3]);
            restart_daemon(&mut net, B);
            assert_eq!(opinions(&net), [(false, false); 3]);
            assert!(net.detail(B, RESOURCE).is_last_resort);
            if is_tested {
                switch_to(&mut net, A, "b");
                switch_to(&mut net, B, "a");
            } else {
                net.set_role(B, Role::Secondary);
                net.wait(s(5));
            }
            assert_eq!(opinions(&net), [(true, true); 3]);
            restart_daemon(&mut net, B);
            assert_eq!(opinions(&net), [(true, true); 3]);
        }
    }

    #[test]
    fn node_takes_over_as_a_last_resort() {
        let mut net = after_failed_start("witness");
        net.kill(A);
        net.until(s(20), |net| net.runs(B, RESOURCE));

        let mut net = after_failed_start("witness");
        net.nodes[A].host.cannot_start.insert(RESOURCE.into());
        net.control(
            A,
            &Request::Operate {
                resources: [RESOURCE.into()].into(),
                operation: crate::wire::operation::Operation::Restart,
                by: "root".into(),
            },
        );
        net.until(s(120), |net| net.runs(B, RESOURCE));
    }

    #[test]
    fn failback_waits_for_the_repair() {
        let text = format!("failback on\n{}", file("witness"));
        let mut net = Net::of([text.as_str(); 3]);
        net.wait(s(10));
        switch_to(&mut net, A, "b");
        net.nodes[A].host.cannot_start.insert(RESOURCE.into());
        switch_to(&mut net, B, "a");
        net.nodes[A].host.cannot_start.clear();
        for primary in [B, A] {
            net.kill(A);
            net.wait(s(10));
            net.start(A, &text);
            net.wait(s(60));
            assert!(net.runs(primary, RESOURCE), "{:?}", net.events(A));
            net.set_role(A, Role::Secondary);
        }
    }

    #[test]
    fn ready_node_goes_first() {
        let mut net = after_failed_start("node");
        net.clear_logs();
        net.kill(A);
        net.until(s(20), |net| net.runs(C, RESOURCE));
        assert_eq!(net.calls(B, Hook::Start), 0);
    }
}
