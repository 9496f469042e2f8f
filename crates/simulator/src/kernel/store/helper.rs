//! The helper process of a copy: implements [`hastmon_replica::Replica::step`] for the simulated database. It ends with
//! its daemon.

use std::time::Duration;

use hastmon_replica::{CopyState, Goal, LeaderReport, Member, Rebuild, Report, Upstream};

use super::{Server, Store, StoreEvent};
use crate::event_queue::Time;
use crate::kernel::ids::{HostId, Pid};
use crate::kernel::{Kernel, ProcessEvent, SimEvent};

/// A server starts within this many periods.
const START_PERIODS: u32 = 3;
/// A rewind or a clone takes at most this many periods.
const REBUILD_PERIODS: u32 = 10;
/// A connection counts as lost after this many periods of silence.
const SILENT_PERIODS: u32 = 4;
/// The percentage of steps in which a new list of copies to wait for takes effect. A server reloads in its own time.
const RELOAD_PERCENT: u64 = 60;
/// The floor is this many writes old. A current one would hide faults of the other rules.
const FLOOR_LAG: u64 = 20;
/// How long a goal takes to reach the helper.
const GOAL_DELAY: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(20));

impl Kernel {
    pub(crate) fn set_copy_goal(&mut self, host: HostId, daemon: Pid, id: u64, goal: Goal) {
        self.log(host, "store", || format!("goal {id}: {goal:?}"));
        self.store(host).goal = Some((daemon, id, goal));
        let at = self.now + self.rng.between(GOAL_DELAY);
        self.events.add(at, SimEvent::Store(host, StoreEvent::NewGoal));
    }

    pub(super) fn step_helper(&mut self, host: HostId) {
        let (now, running) = (self.now, self.host(host).daemon);
        let store = self.store(host);
        if matches!(store.server, Server::Starting { until } if now >= until) {
            store.server = Server::Standby { heard: None, has_diverged: false };
        }
        let Some((daemon, id, goal)) = store.goal.take().filter(|goal| Some(goal.0) == running) else { return };
        match (&goal, &store.server) {
            (Goal::Lead { wait_for: Some(members), .. }, _) => self.wait_for(host, members),
            (Goal::Observe | Goal::Lead { .. }, _) | (_, Server::Writable(_)) => {}
            (Goal::Stop, _) => store.server = Server::Down,
            (Goal::Standby, _) => self.start_standby(host),
            (Goal::Follow { primary, rebuild }, _) => self.follow(host, primary, *rebuild),
        }
        let report = self.report(host, &goal);
        self.deliver_now(daemon, ProcessEvent::CopyReport(id, Box::new(report)));
        self.store(host).goal = Some((daemon, id, goal));
    }

    fn within(&mut self, periods: u32) -> Time {
        self.now + self.rng.between((Duration::ZERO, self.database.period * periods))
    }

    fn wait_for(&mut self, host: HostId, members: &[Member]) {
        let reloads = self.rng.percent(RELOAD_PERCENT);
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

    fn follow(&mut self, host: HostId, primary: &Upstream, rebuild: Rebuild) {
        let from = HostId::of_address(primary.hosts[0].parse().unwrap());
        assert_eq!(self.host(from).name, primary.member.node);
        let (now, until) = (self.now, self.within(REBUILD_PERIODS));
        let has_source = matches!(self.store(from).server, Server::Writable(_))
            && self.reaches_store(from, host)
            && self.reaches_store(host, from);
        let store = self.store(host);
        if store.upstream.replace(from) != Some(from) && matches!(store.server, Server::Standby { .. }) {
            store.server = Server::Standby { heard: None, has_diverged: false };
        }
        let needs_rebuild = matches!(store.server, Server::Standby { has_diverged: true, .. })
            || store.data.as_ref().is_none_or(|data| rebuild == Rebuild::Replace(data.id));
        match store.server {
            Server::Rebuilding { .. } if !has_source => store.server = Server::Down,
            Server::Rebuilding { until } if now < until => {}
            Server::Rebuilding { .. } => {
                store.server = Server::Down;
                let log = self.store(from).data.as_ref().unwrap().log.clone();
                let data = self.new_copy(log);
                self.log(host, "store", || format!("is rebuilt as {:?} at {:?}", data.id, data.log.tip().end));
                self.store(host).data = Some(data);
                self.count("rewinds and clones", 1);
            }
            _ if needs_rebuild && has_source && rebuild != Rebuild::Forbidden => {
                (store.data, store.server) = (None, Server::Rebuilding { until });
                self.log(host, "store", || "discards its copy for a rebuild".to_string());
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
        let (copy, position) = (Some(data.id), data.log.tip().end);
        let report = Report { state, copy, position: Some(position), ..Report::default() };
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
