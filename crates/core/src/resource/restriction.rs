//! Adopts and enforces the [restrictions](crate::restriction) of one resource. A barred node fails the eligibility
//! test, and a barred primary gives up its role.

use alloc::format;
use alloc::string::{String, ToString as _};

use hastmon_replica::{Diagnosis, Remedy};

use super::{Context, Supervisor};
use crate::event::{Event, RoleReason};
use crate::restriction::{Maintenance, Restriction, Restrictions, Scope, TAKEOVER_AUTHOR};
use crate::time::Instant;
use crate::types::Role;

impl Supervisor {
    /// The stop of the resource and the drained nodes, as far as this node knows.
    pub const fn restrictions(&self) -> &Restrictions {
        &self.inbound.pause().pause().restrictions
    }

    /// Whether an operator has stopped the resource in the whole cluster.
    pub fn is_stopped(&self) -> bool {
        self.restrictions().stop().is_some()
    }

    /// Whether the stop that is in effect found this node as the primary.
    pub(crate) fn was_stopped_as_primary(&self) -> bool {
        self.is_stopped()
            && self.previous == Role::Primary
            && matches!(self.since, Some((_, RoleReason::Restricted(_))))
    }

    /// Whether another node took over before it heard of a detach. The detach has then failed, and nothing serves.
    pub(crate) fn is_detach_overtaken(&self) -> bool {
        let Some((Maintenance::Detach, of)) = self.restrictions().maintenance() else { return false };
        // A provisional set may come from a forcing that has ended, while the detached server kept running.
        let set = self.inbound.in_sync().newest().filter(|set| !set.is_retired && !set.is_provisional());
        set.is_some_and(|set| set.member_on(&of.node).is_none())
    }

    /// Describes the task that has not ended, and the ways out of it.
    pub(crate) fn describe_maintenance(&self) -> Option<String> {
        Some(self.diagnose_maintenance()?.to_string())
    }

    /// The same with typed remedies.
    pub(crate) fn diagnose_maintenance(&self) -> Option<Diagnosis> {
        let (name, (_, Restriction { node, by, .. })) = (&self.settings.name, self.restrictions().maintenance()?);
        if !self.is_detach_overtaken() {
            return self.restrictions().describe_maintenance(name);
        }
        let undo = Remedy::on("Do not use the old data. Instead", node, format!("hastmonctl detach --undo {name}"));
        Some(Diagnosis::new(
            format!("the detach by {by} on {node} has failed, because another node had taken over"),
            [undo],
        ))
    }

    /// Why this node must not lift the drain of `drained`: only the host of a detach knows whether it still runs the
    /// resource.
    pub(crate) fn why_drain_stays(&self, drained: &str) -> Option<String> {
        let (name, drain) = (&self.settings.name, self.restrictions().drain_of(drained)?);
        let node = &drain.node;
        if !drain.is_for_detach() || node == self.inbound.me() || !self.settings.nodes.contains(node) {
            return None;
        }
        Some(format!(
            "{drained} stays drained, because a detach has begun on {node}, which may run {name} without hastmon. Run on \
             {node}: hastmonctl undrain {drained}. Only if {node} is off for good: hastmonctl takeover {name}"
        ))
    }

    /// Why an operator's command keeps the resource off this node.
    pub(crate) fn why_barred(&self) -> Option<String> {
        self.restrictions().why_barred(self.inbound.me())
    }

    /// Adopts the stops and drains that are newer than this node's, records them, and sends them to the peers.
    pub(super) fn adopt_restrictions(&mut self, cx: &mut Context<'_>, heard: &Restrictions) {
        if heard.is_empty() || heard == self.restrictions() || self.is_legacy() {
            return;
        }
        let mut merged = self.restrictions().clone();
        merged.merge(heard);
        merged.keep_detach(self.restrictions(), self.inbound.me());
        self.keep_takeover(cx.now, &mut merged);
        merged.retain_nodes(&self.settings.nodes);
        if merged == *self.restrictions() {
            return;
        }
        for (scope, new) in merged.iter() {
            if self.restrictions().get(scope).is_none_or(|old| old.is_lifted) != new.is_lifted {
                self.event(cx, event_of(scope, new));
            }
        }
        self.inbound.set_restrictions(merged);
        self.record_pause(cx);
        let (pause, is_barred) = (self.current_pause(cx.now), self.why_barred().is_some());
        self.update_role(cx, |machine| {
            machine.on_pause(pause);
            if is_barred {
                machine.stop_campaign();
            }
            machine.poll_peers();
        });
        self.check_restrictions(cx);
    }

    /// Ends the stop or drain of a returning node again, if it outranks this primary's takeover only because the clocks
    /// differ: it is dated further after the takeover than this node has been primary.
    fn keep_takeover(&self, now: Instant, merged: &mut Restrictions) {
        let (me, Some((since, _))) = (self.inbound.me(), &self.since) else { return };
        let is_returning = |node: &str| {
            let peer = self.inbound.peer_statuses(now, &self.settings).remove(node);
            peer.is_none_or(|it| it.silent_for.is_some() || it.connected_for < self.settings.heartbeat_interval * 2)
        };
        for scope in [Scope::Everywhere, Scope::Node(me.into())] {
            let Some((own, new)) = self.restrictions().get(&scope).zip(merged.get(&scope)) else { continue };
            let serves = own.is_lifted && own.by == TAKEOVER_AUTHOR && own.node == me && self.holds_lease(now);
            let is_plain = !new.is_lifted && new.maintenance.is_none() && !new.is_for_detach();
            let is_ahead = new.since_unix_s.saturating_sub(own.since_unix_s) > now.since(*since).as_secs() + 1;
            if serves && is_plain && is_ahead && new.node != me && is_returning(&new.node) {
                merged.insert(scope.clone(), merged.for_takeover(&scope, me, new.since_unix_s));
            }
        }
    }

    pub(super) fn change_restriction(&mut self, cx: &mut Context<'_>, scope: Scope, value: Restriction) {
        let mut change = Restrictions::NONE;
        change.insert(scope, value);
        self.adopt_restrictions(cx, &change);
    }

    /// Stops the resource and drains the other data nodes in one change. An operator's drain stays as it is.
    pub(super) fn begin_maintenance(&mut self, cx: &mut Context<'_>, task: Maintenance, by: &str, unix_now_s: u64) {
        let (me, known, mut change) = (self.inbound.me(), self.restrictions(), Restrictions::NONE);
        let others = self.settings.data_nodes().filter(|node| *node != me && known.drain_of(node).is_none());
        for scope in others.map(|node| Scope::Node(node.into())).chain([Scope::Everywhere]) {
            let value = Restriction { maintenance: Some(task), ..known.next(&scope, false, by, me, unix_now_s) };
            change.insert(scope, value);
        }
        self.adopt_restrictions(cx, &change);
    }

    /// Lifts the restrictions of a task, or `only` one of them.
    pub(super) fn end_maintenance(&mut self, cx: &mut Context<'_>, only: Option<&Scope>, by: &str, unix_now_s: u64) {
        let (known, mut change) = (self.restrictions(), Restrictions::NONE);
        for (scope, _) in known.of_maintenance().filter(|(scope, _)| only.is_none_or(|only| only == *scope)) {
            change.insert(scope.clone(), known.next(scope, true, by, self.inbound.me(), unix_now_s));
        }
        self.adopt_restrictions(cx, &change);
    }

    /// Makes a barred primary give up its role. This must precede each step of the role machine, which might start the
    /// resource.
    pub(super) fn check_restrictions(&mut self, cx: &mut Context<'_>) {
        if self.role == Role::Init && !self.leaving && !self.restrictions().is_empty() {
            // In the other roles, each step of the role machine does this.
            self.record_pause(cx);
        }
        if self.role != Role::Primary || self.is_paused() || self.leaving {
            return;
        }
        let Some(why) = self.why_barred() else { return };
        self.set_role(cx, Role::Secondary, RoleReason::Restricted(why));
        // Without `auto_takeover`, no other node would act on `start`.
        if self.settings.role_on_start == Role::Primary || (self.is_stopped() && !self.settings.auto_takeover) {
            self.defer_primary(cx.now, RoleReason::Start);
        }
    }

    /// Ends the restrictions of this node for a takeover, which must work when no quorum is left for `start` or
    /// `undrain`. It also ends the task of another node, which must not continue with its own data afterwards.
    pub(crate) fn override_restrictions(&mut self, cx: &mut Context<'_>, unix_now_s: u64) {
        let me = String::from(self.inbound.me());
        let task_node = self.restrictions().maintenance().map(|(_, of)| of.node.clone());
        if task_node.as_ref().is_some_and(|node| *node != me) {
            self.end_maintenance(cx, None, TAKEOVER_AUTHOR, unix_now_s);
        }
        // The host of a detach counts as off now, so any node may lift its drains.
        for (node, drain) in self.restrictions().clone().drains() {
            if self.why_drain_stays(node).is_some() {
                let scope = Scope::Node(node.into());
                let plain = self.restrictions().next(&scope, false, TAKEOVER_AUTHOR, &me, drain.since_unix_s);
                self.change_restriction(cx, scope, plain);
            }
        }
        let (known, mut change) = (self.restrictions(), Restrictions::NONE);
        for scope in [Scope::Everywhere, Scope::Node(me.clone())] {
            // The unchanged version shows the node of a task that the operator knew of that task.
            let value = match task_node {
                Some(_) => known.next(&scope, true, TAKEOVER_AUTHOR, &me, unix_now_s),
                None => known.for_takeover(&scope, &me, unix_now_s),
            };
            change.insert(scope, value);
        }
        self.adopt_restrictions(cx, &change);
        self.outrank_unseen_pause(cx, unix_now_s);
    }
}

fn event_of(scope: &Scope, value: &Restriction) -> Event {
    let who = format!("{} on {}", value.by, value.node);
    match (scope.clone(), value.is_lifted) {
        (Scope::Everywhere, false) => Event::StopOrdered { who },
        (Scope::Everywhere, true) => Event::StartOrdered { who },
        (Scope::Node(node), false) => Event::Drained { node, who },
        (Scope::Node(node), true) => Event::Undrained { node, who },
    }
}

#[cfg(test)]
mod tests {
    use crate::hooks::Hook;
    use crate::node::{Client, ConnId, Input};
    use crate::restriction::Scope;
    use crate::testing::net::{A, B, Net};
    use crate::testing::{RESOURCE, s};
    use crate::wire::operation::Operation;
    use crate::wire::request::{Request, Via};

    const FILE: &str = "secret \"a text that is long enough\"
        primary_needs_peer off
        node a 10.0.0.1
        node b 10.0.0.2
        resource r { exec /r }";
    const YEAR_2019: u64 = 1_550_000_000;
    const YEAR_2027: u64 = 1_800_000_000;

    fn order(net: &mut Net, at: usize, unix_now_s: u64, request: &Request) {
        let (conn, client) = (ConnId(1 << 32), Client::ControlSocket(None));
        let message = request.encode(Via::ControlSocket);
        net.give(at, Input::Message { conn, client, message, unix_now_s, random: [0; 16] });
        net.wait(s(15));
    }

    fn restrict(scope: Scope) -> Request {
        Request::Operate {
            resources: [RESOURCE.into()].into(),
            operation: Operation::Restrict(scope),
            by: "root".into(),
        }
    }

    /// Node b takes over with a clock of 2019, and a returns. `unseen` is restricted while b is off.
    fn after_takeover(unseen: Option<&Scope>) -> Net {
        let mut net = Net::of([FILE; 2]);
        net.wait(s(15));
        net.give(B, Input::Stop);
        net.wait(s(15));
        if let Some(scope) = unseen {
            order(&mut net, A, YEAR_2027, &restrict(scope.clone()));
            assert!(net.resource(A, RESOURCE).restrictions().bars("b"));
        }
        net.kill(A);
        net.start(B, FILE);
        net.wait(s(15));
        order(&mut net, B, YEAR_2019, &Request::force_primary(RESOURCE));
        net.clear_logs();
        net.start(A, FILE);
        net.wait(s(30));
        net
    }

    #[test]
    fn takeover_with_a_wrong_clock_ends_an_unseen_stop_or_drain_and_no_later_one() {
        for unseen in [Some(Scope::Everywhere), Some(Scope::Node("b".into())), None] {
            let mut net = after_takeover(unseen.as_ref());
            assert!(net.runs(B, RESOURCE) && net.calls(B, Hook::Stop) == 0, "{:?}", net.events(B));
            assert!(!net.resource(A, RESOURCE).restrictions().bars("b"));
            order(&mut net, A, YEAR_2027 + 3600, &restrict(Scope::Everywhere));
            assert!(!net.runs(A, RESOURCE) && !net.runs(B, RESOURCE), "{unseen:?}");
        }
    }
}
