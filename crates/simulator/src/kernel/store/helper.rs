//! The helper process of a copy: implements [`hastmon_replica::Replica::step`] for the simulated database. It ends with
//! its daemon, and asks the real gate before it destroys data.

use std::time::Duration;

use hastmon_core::replication::CopyOrder;
use hastmon_replica::{
    Act, Ancestry, Approval, ClientWrites, CopyState, Evidence, Facts, Goal, Ground, LeaderReport, Member, Origin,
    Rebuild, Refusal, Relation, Report, Upstream, authorize,
};

use super::{Damage, Data, FLOOR_LAG, SILENT_PERIODS, START_PERIODS, Server, Store, StoreEvent};
use crate::event_queue::Time;
use crate::kernel::ids::{HostId, Pid, ResourceId};
use crate::kernel::late_starts::ProgramKind;
use crate::kernel::variant::Variant;
use crate::kernel::{Kernel, ProcessEvent, SimEvent};

/// A rewind or a clone takes at most this many periods.
const REBUILD_PERIODS: u32 = 10;
/// The percentage of steps in which a new list of copies to wait for takes effect. A server reloads in its own time.
const RELOAD_PERCENT: u64 = 60;
/// How long a goal takes to reach the helper.
const GOAL_DELAY: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(20));

fn ancestry(data: &Data) -> Ancestry {
    Ancestry { branches: data.log.branches(), origin: data.origin, ..Ancestry::default() }
}

/// Only a running server's log is counted.
fn client_writes(store: &Store, after: Option<u64>) -> Option<ClientWrites> {
    let runs = matches!(store.server, Server::Standby { .. } | Server::Writable(_));
    let (log, after) = (&store.data.as_ref().filter(|_| runs)?.log, after?);
    Some(ClientWrites {
        after,
        until: log.tip().end,
        count: log.writes_after(after),
        is_complete: true,
        ..Default::default()
    })
}

fn fork_from_primary(store: &Store, evidence: &Evidence) -> Option<u64> {
    let data = store.data.as_ref()?;
    Some(ancestry(data).compare(data.log.tip().end.offset, &evidence.primary, u64::MAX).fork()?.offset)
}

fn rebuild_facts(store: &Store, primary: &Upstream, rebuild: Rebuild, evidence: &Evidence) -> Facts {
    let facts = Facts { has_left_set: rebuild != Rebuild::Forbidden, has_room: !store.is_full, ..Facts::default() };
    let Some(data) = &store.data else { return Facts { is_empty: true, ..facts } };
    let (end, is_ordered) = (data.log.tip().end, rebuild == Rebuild::Replace(data.id));
    match data.damage {
        // Only a running server can be compared with the primary.
        Some(Damage::TornLog) => return Facts { origin: data.origin, position: Some(end), is_ordered, ..facts },
        Some(Damage::Corrupt) => return Facts { is_ordered, ..facts },
        None => {}
    }
    let relation = match primary.database == Some(data.log.database().to_string()) {
        true => ancestry(data).compare(end.offset, &evidence.primary, u64::MAX),
        false => Relation::Unrelated,
    };
    Facts { relation, origin: data.origin, position: Some(end), is_ordered, ..facts }
}

impl Kernel {
    pub(crate) fn set_copy_goal(&mut self, host: HostId, daemon: Pid, order: Box<CopyOrder>) {
        self.log(host, "store", || format!("goal {}: {:?}, {:?}", order.id, order.goal, order.evidence.coverage));
        let resource = ResourceId::of(&order.settings.name);
        let earlier = self.store(host).orders.insert(resource, (daemon, order));
        if earlier.is_none_or(|(sender, _)| sender != daemon) {
            self.store(host).helper_begins = self.now + self.start_delay((host, resource), ProgramKind::Helper);
        }
        let at = self.now + self.rng.between(GOAL_DELAY);
        self.events.add(at, SimEvent::Store(host, StoreEvent::NewGoal));
    }

    pub(super) fn step_helper(&mut self, host: HostId) {
        let (now, running) = (self.now, self.host(host).daemon);
        let store = self.store(host);
        if matches!(store.server, Server::Starting { until } if now >= until) {
            let fails = store.has_broken_options || store.data.as_ref().is_some_and(|data| data.damage.is_some());
            store.server = if fails { Server::Failed } else { Server::Standby { heard: None, has_diverged: false } };
        }
        if now < store.helper_begins {
            return;
        }
        let mut orders = std::mem::take(&mut store.orders);
        orders.retain(|_, (daemon, _)| Some(*daemon) == running);
        for (resource, (daemon, order)) in &orders {
            self.carry_out(host, order);
            let mut report = self.report(host, &order.goal);
            report.detail = report.refused.map(|refusal| refusal.explain(&order.settings.name, &order.node));
            let store = self.store(host);
            let after = match order.goal {
                Goal::Follow { .. } => report.refused.and(fork_from_primary(store, &order.evidence)),
                _ => order.evidence.disputed_after,
            };
            report.client_writes = client_writes(store, after);
            self.deliver_now(*daemon, ProcessEvent::CopyReport(*resource, order.id, Box::new(report)));
        }
        self.store(host).orders = orders;
    }

    /// Ends a helper process after its last order.
    pub(crate) fn end_helper(&mut self, host: HostId, resource: ResourceId) {
        if let Some((_, order)) = self.store(host).orders.remove(&resource) {
            self.carry_out(host, &order);
        }
    }

    fn carry_out(&mut self, host: HostId, order: &CopyOrder) {
        self.store(host).refused = None;
        self.store(host).has_broken_options = Variant::of(&order.settings.exec) == Variant::Broken;
        match (&order.goal, &self.store(host).server) {
            (Goal::Lead { wait_for: Some(members), .. }, _) => self.wait_for(host, members),
            // The rebuild has lost its source, and fails.
            (Goal::Standby, Server::Rebuilding { .. }) => self.store(host).server = Server::Down,
            (Goal::Observe | Goal::Lead { .. }, _) | (_, Server::Writable(_)) => {}
            (Goal::Stop, _) => self.end_server(host, &order.evidence),
            (Goal::Standby, _) => self.start_standby(host),
            (Goal::Follow { primary, rebuild }, _) => self.follow(host, primary, *rebuild, &order.evidence),
        }
    }

    fn ask_gate(&mut self, host: HostId, act: Act, facts: &Facts, evidence: &Evidence) -> Option<Approval> {
        let answer = authorize(act, facts, evidence);
        self.store(host).refused = answer.err();
        answer.ok()
    }

    fn end_server(&mut self, host: HostId, evidence: &Evidence) {
        let unsaved = self.store(host).data.as_ref().map(|data| data.origin).filter(|_| self.database.is_in_memory);
        let facts = Facts { is_empty: unsaved.is_none(), origin: unsaved.unwrap_or_default(), ..Facts::default() };
        if self.ask_gate(host, Act::EndServer, &facts, evidence).is_none() {
            return;
        }
        self.store(host).server = Server::Down;
        if unsaved.is_some() {
            let primary = self.database.stores.values().find(|store| matches!(store.server, Server::Writable(_)));
            let log = primary.and_then(|store| Some(store.data.as_ref()?.log.clone()));
            self.discard(host, log.as_ref(), false);
        }
    }

    fn within(&mut self, periods: u32) -> Time {
        self.now + self.rng.between((Duration::ZERO, self.database.period * periods))
    }

    fn wait_for(&mut self, host: HostId, members: &[Member]) {
        let reloads = self.rng.percent(RELOAD_PERCENT) || self.database.is_prompt;
        let Store { server: Server::Writable(leader), data: Some(data), .. } = self.store(host) else { return };
        if reloads && leader.wait_for.as_ref().is_none_or(|(old, _)| old != members) {
            let offset = data.log.tip().end.offset;
            leader.wait_for = Some((members.to_vec(), offset));
            self.log(host, "store", || format!("writes after {offset} wait for {members:?}"));
            self.acknowledge(host);
        }
    }

    fn start_standby(&mut self, host: HostId) {
        let until = self.within(START_PERIODS);
        if let Store { server: server @ Server::Down, data: Some(_), .. } = self.store(host) {
            *server = Server::Starting { until };
        }
    }

    /// Makes a starting server take longer, as a crash recovery does.
    #[cfg(test)]
    pub(crate) fn delay_server_start(&mut self, host: HostId, by: std::time::Duration) {
        let Server::Starting { until } = &mut self.store(host).server else { panic!("the server is not starting") };
        *until += by;
    }

    fn follow(&mut self, host: HostId, primary: &Upstream, rebuild: Rebuild, evidence: &Evidence) {
        let from = HostId::of_address(primary.hosts[0].parse().unwrap());
        assert_eq!(self.host(from).name, primary.member.node);
        let (now, until) = (self.now, self.within(REBUILD_PERIODS));
        let is_named =
            |data: &Data| (data.id, data.log.tip().end.generation) == (primary.member.copy, primary.generation);
        let has_source = matches!(self.store(from), Store { server: Server::Writable(_), data: Some(data), .. } if is_named(data))
            && self.reaches_store(from, host)
            && self.reaches_store(host, from);
        let store = self.store(host);
        if store.upstream.replace(from) != Some(from) && matches!(store.server, Server::Standby { .. }) {
            store.server = Server::Standby { heard: None, has_diverged: false };
        }
        let needs_rebuild = matches!(store.server, Server::Standby { has_diverged: true, .. })
            || store.data.as_ref().is_none_or(|data| rebuild == Rebuild::Replace(data.id))
            || (matches!(store.server, Server::Failed)
                && store.data.as_ref().is_some_and(|data| data.damage.is_some()));
        match store.server {
            Server::Rebuilding { .. } if !has_source => store.server = Server::Down,
            Server::Rebuilding { until } if now < until => {}
            Server::Rebuilding { .. } => {
                store.server = Server::Down;
                let log = self.store(from).data.as_ref().unwrap().log.clone();
                let data = self.new_copy(log, Origin::Cluster);
                self.log(host, "store", || format!("is rebuilt as {:?} at {:?}", data.id, data.log.tip().end));
                self.store(host).data = Some(data);
                self.count("rewinds and clones", 1);
            }
            _ if needs_rebuild && has_source => {
                let facts = rebuild_facts(store, primary, rebuild, evidence);
                let own_writes = client_writes(store, fork_from_primary(store, evidence));
                if let Some(approval) =
                    self.ask_gate(host, Act::Clone, &facts, &Evidence { own_writes, ..evidence.clone() })
                {
                    self.log(host, "store", || format!("discards its copy: {approval:?}, {facts:?}"));
                    let source = self.store(from).data.as_ref().map(|data| data.log.clone());
                    if self.store(host).data.as_ref().is_some_and(|data| data.damage.is_some()) {
                        let by_operator = approval.ground == Ground::Ordered;
                        self.count(
                            if by_operator {
                                "unloadable copies rebuilt by order"
                            } else {
                                "unloadable copies rebuilt automatically"
                            },
                            1,
                        );
                    }
                    self.discard(host, source.as_ref(), approval.keeps);
                    self.store(host).server = Server::Rebuilding { until };
                }
            }
            _ => {}
        }
        self.start_standby(host);
    }

    fn is_recent(&self, heard: Time) -> bool {
        self.now - heard <= self.database.period * SILENT_PERIODS
    }

    pub(crate) fn copy_state(&self, host: HostId) -> CopyState {
        let store = &self.database.stores[&host];
        match store.server {
            Server::Down if store.data.is_none() => CopyState::Empty,
            Server::Down => CopyState::Down,
            Server::Failed => CopyState::Failed,
            Server::Starting { .. } | Server::Rebuilding { .. } => CopyState::Preparing,
            Server::Standby { has_diverged: true, .. } => CopyState::Diverged,
            Server::Standby { heard: Some(at), .. } if self.is_recent(at) => CopyState::Streaming,
            Server::Standby { .. } => CopyState::Standby,
            Server::Writable(_) => CopyState::Writable,
        }
    }

    fn report(&self, host: HostId, goal: &Goal) -> Report {
        let (store, state) = (&self.database.stores[&host], self.copy_state(host));
        let Some(data) = &store.data else { return Report { state, ..Report::default() } };
        if data.damage.is_some() {
            // With `replication strict`, the last replica leaves the in-sync set only if it has no usable data.
            let state = if store.refused == Some(Refusal::Member) { CopyState::Empty } else { state };
            return Report { state, copy: Some(data.id), refused: store.refused, ..Report::default() };
        }
        let (copy, position) = (Some(data.id), data.log.tip().end);
        let (database, ancestry) = (Some(data.log.database().to_string()), ancestry(data));
        let report = Report {
            state,
            copy,
            database,
            ancestry,
            refused: store.refused,
            position: Some(position),
            ..Report::default()
        };
        let Server::Writable(leader) = &store.server else { return report };
        let wanted = if let Goal::Lead { wait_for, .. } = goal { wait_for.as_ref() } else { None };
        let waits_since = leader.wait_for.as_ref().filter(|(members, _)| Some(members) == wanted).map(|(_, at)| *at);
        let connected = leader.followers.iter().filter(|(_, (.., heard))| self.is_recent(*heard));
        let leader = LeaderReport {
            followers: connected.map(|(copy, (_, offset, _))| (*copy, *offset)).collect(),
            waits_since,
            floor: waits_since.and(leader.safe_offset(position.offset)).map(|safe| safe.saturating_sub(FLOOR_LAG)),
        };
        Report { leader: Some(leader), ..report }
    }
}
