//! Drives each daemon's real [`Holds`] against simulated proxies, which are controlled by a script and run outside the
//! cluster. Checks that a proxy is released by its limit while a node runs that has recorded the client hold.

use std::collections::BTreeMap;
use std::time::Duration;

use hastmon_cluster::procedure::Failure;
use hastmon_core::client_hold::{HoldAction, HoldInput, Holds, Key, Notice, Outcome, Record, Setup, Work};
use hastmon_core::io::clients::ClientOrder;
use hastmon_core::time::Instant;

use super::World;
use super::calls::{Message, Reply};
use super::tasks::{Owner, Task};
use crate::event_queue::Time;
use crate::kernel::ids::{CallId, HostId, Pid};
use crate::kernel::{ProcessEvent, SimEvent};

/// How long a script or a disk access takes.
const WORK_TIME: (Duration, Duration) = (Duration::from_millis(2), Duration::from_millis(200));
const NOTICE_TIMEOUT: Duration = Duration::from_secs(3);
/// How often an overdue proxy is checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// After the limit, a node that is able to release a proxy has this long. It covers the `wait` of a new daemon, one retry
/// and the scripts.
const RELEASE_TIME: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(crate) struct ClientHolds {
    /// The machine of each daemon, and the deadline for which a timer is set.
    machines: BTreeMap<Pid, (Holds, Option<Instant>)>,
    /// The records on each disk, and when they were written.
    records: BTreeMap<(HostId, Key), (Record, Time)>,
    /// The proxies that hold their clients.
    held: BTreeMap<Key, Held>,
}

#[derive(Debug)]
struct Held {
    /// The limit of the newest client hold. A new one replaces the record of the previous one.
    due: Time,
    keepers: Vec<Keeper>,
}

/// A node that must end a client hold.
#[derive(Debug)]
struct Keeper {
    host: HostId,
    /// Set if the record is only in the memory of this daemon.
    only_in: Option<Pid>,
    /// A clock that is stopped afterwards reaches the limit late.
    clock_stopped_for: Duration,
    /// The daemon that has been able to release the overdue proxy, and since when.
    able: Option<(Pid, Time)>,
}

impl ClientHolds {
    #[cfg(test)]
    pub(crate) fn is_holding(&self) -> bool {
        !self.held.is_empty()
    }

    /// Makes all nodes forget their client holds, as a fault in the product would.
    #[cfg(test)]
    pub(crate) fn forget(&mut self) {
        self.machines.clear();
        self.records.clear();
    }
}

impl World {
    fn hold_setup(&self, host: HostId, resource: &str) -> Option<Setup> {
        Some(Setup::of(&self.daemon(host)?.core, resource))
    }

    pub(super) fn take_client_order(&mut self, host: HostId, resource: &str, order: ClientOrder) {
        if let Some(setup) = self.hold_setup(host, resource) {
            self.step_holds(host, HoldInput::Order(setup, order));
        }
    }

    pub(super) fn take_notice(&mut self, id: CallId, from: HostId, host: HostId, notice: Notice) {
        let Some(setup) = self.hold_setup(host, &notice.resource) else { return };
        let from = self.kernel.host(from).name.clone();
        self.step_holds(host, HoldInput::Notice { call: id.0, from, setup, notice });
    }

    /// Passes the records on the disk to a daemon that has just started.
    pub(super) fn recover_holds(&mut self, host: HostId) {
        let records = self.client_holds.records.iter().filter(|((on, _), _)| *on == host);
        for (record, written) in records.map(|(_, found)| found.clone()).collect::<Vec<_>>() {
            self.step_holds(host, HoldInput::Recovered(record, self.now() - written));
        }
    }

    fn step_holds(&mut self, host: HostId, input: HoldInput) {
        let Some(pid) = self.daemon_of(host) else { return };
        let now = self.kernel.clock(host);
        let (machine, timer) = self.client_holds.machines.entry(pid).or_default();
        timer.take_if(|at| now >= *at);
        let actions = machine.step(now, input);
        if let Some(deadline) = machine.deadline().filter(|deadline| timer.is_none_or(|at| *deadline < at)) {
            *timer = Some(deadline);
            self.spawn_task(host, Owner::Daemon(pid), async move |task| {
                while task.clock().await < deadline {
                    task.sleep(deadline.since(task.clock().await)).await;
                }
                task.with(move |world| world.step_holds(host, HoldInput::Tick)).await;
            });
        }
        actions.into_iter().for_each(|action| self.perform_hold_action(host, pid, action));
    }

    fn perform_hold_action(&mut self, host: HostId, pid: Pid, action: HoldAction) {
        let owner = Owner::Daemon(pid);
        match action {
            HoldAction::Run(record, work) => self.begin_work(host, pid, record, work),
            HoldAction::Share(node, notice) => {
                let to = self.host_named(&node);
                self.spawn_task(host, owner, async move |task| {
                    let (resource, id) = (notice.resource.clone(), notice.id);
                    let result = notify(&task, to, notice).await;
                    task.with(move |world| world.step_holds(host, HoldInput::Shared { resource, id, result })).await;
                });
            }
            HoldAction::Announce(notice) => {
                for to in (0..self.kernel.hosts.len()).map(HostId).filter(|to| *to != host) {
                    let notice = notice.clone();
                    self.spawn_task(host, owner, async move |task| _ = notify(&task, to, notice).await);
                }
            }
            HoldAction::Reply(call, result) => {
                self.answer_call(CallId(call), result.map(|()| Reply::Done).map_err(Failure::Refused));
            }
            HoldAction::Report(resource, report) => {
                self.kernel.deliver_now(pid, ProcessEvent::Clients(resource, report))
            }
            HoldAction::Event(_, event) => self.kernel.log(host, "holds", || event.to_string()),
        }
    }

    /// A script outlives its daemon, so the work has its effect even if nobody receives the outcome.
    fn begin_work(&mut self, host: HostId, pid: Pid, record: Record, work: Work) {
        let ends = self.now() + self.kernel.rng.between(WORK_TIME);
        let finish = move |world: &mut Self| {
            let (key, outcome) = (record.key(), world.do_work((host, pid), record, work));
            world.kernel.log(host, "holds", || format!("{}: {work:?}: {outcome:?}", key.resource));
            world.spawn_task(host, Owner::Daemon(pid), async move |task| {
                task.with(move |world| world.step_holds(host, HoldInput::Worked(key, outcome))).await;
            });
        };
        self.spawn_task(host, Owner::Command(self.now(), None), async move |task| {
            task.sleep(ends - task.with(|world| world.now()).await.min(ends)).await;
            task.with(finish).await;
        });
    }

    fn do_work(&mut self, (host, pid): (HostId, Pid), record: Record, work: Work) -> Outcome {
        let (now, there, place) = (self.now(), self.kernel.host(host), (host, record.key()));
        if let (Work::Save, Some(held)) = (work, self.client_holds.held.get_mut(&place.1)) {
            held.due = now + record.proxy.limit;
        }
        match work {
            Work::Inspect => {}
            Work::Save | Work::Remove | Work::FindRecord if there.disk.fails => return Outcome::Failed("EIO".into()),
            Work::Save if there.disk.is_full => return Outcome::Failed("ENOSPC".into()),
            Work::Save => _ = self.client_holds.records.insert(place, (record, now)),
            Work::Remove => _ = self.client_holds.records.remove(&place),
            Work::FindRecord if self.client_holds.records.contains_key(&place) => {}
            Work::FindRecord => return Outcome::IsMissing,
            _ if there.misses_proxies => return Outcome::Failed("the proxy cannot be reached".into()),
            Work::Hold { until } if self.kernel.clock(host) >= until => return Outcome::Failed("too late".into()),
            Work::Hold { .. } => self.hold_clients((host, pid), &record),
            Work::Reconnect { .. } => {}
            Work::Release { .. } => _ = self.client_holds.held.remove(&place.1),
        }
        Outcome::Done
    }

    fn hold_clients(&mut self, (holder, pid): (HostId, Pid), record: &Record) {
        let (key, mut keepers) = (record.key(), Vec::new());
        for host in (0..self.kernel.hosts.len()).map(HostId) {
            let is_saved = self.client_holds.records.contains_key(&(host, key.clone()));
            if is_saved || host == holder {
                let clock_stopped_for = self.kernel.host(host).clock.stopped_for;
                keepers.push(Keeper { host, only_in: (!is_saved).then_some(pid), clock_stopped_for, able: None });
            }
        }
        let due = self.now() + record.proxy.limit;
        self.client_holds.held.insert(key, Held { due, keepers });
        self.kernel.events.add(due, SimEvent::CheckProxies);
        self.count("client holds");
    }

    /// The daemon of a keeper, if it could release the proxy now.
    fn able_daemon(&self, keeper: &Keeper) -> Option<Pid> {
        let host = self.kernel.host(keeper.host);
        let is_well = !host.paused && !host.misses_proxies && host.clock.stopped_for == keeper.clock_stopped_for;
        host.daemon
            .filter(|pid| is_well && !self.frozen.contains_key(pid) && keeper.only_in.is_none_or(|it| it == *pid))
    }

    pub(super) fn check_proxies(&mut self) {
        let (now, mut all) = (self.now(), std::mem::take(&mut self.client_holds.held));
        all.retain(|key, held| {
            for keeper in held.keepers.iter_mut().filter(|_| now >= held.due) {
                keeper.able = match (self.able_daemon(keeper), keeper.able) {
                    (Some(pid), Some((same, since))) if pid == same => Some((pid, since)),
                    (pid, _) => pid.map(|pid| (pid, now)),
                };
                if keeper.able.is_some_and(|(_, since)| now - since > RELEASE_TIME) {
                    let what = format!(
                        "the clients of {} are held past the limit, although {:?} runs",
                        key.resource, keeper.host
                    );
                    self.kernel.exclusion.add_violation(now, what);
                    return false;
                }
            }
            true
        });
        if !all.is_empty() {
            self.kernel.events.add(now + CHECK_INTERVAL, SimEvent::CheckProxies);
        }
        self.client_holds.held = all;
    }
}

async fn notify(task: &Task, to: HostId, notice: Notice) -> Result<(), String> {
    task.call(to, Message::Notice(notice), NOTICE_TIMEOUT).await.map(drop).map_err(|failure| failure.to_string())
}
