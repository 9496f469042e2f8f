//! Complete daemons on the nodes `a`, `b` and `c`, connected in memory, with real worker state machines. Nothing takes
//! time unless the test says so.

mod connections;
mod hosts;

use alloc::collections::BTreeMap;

use super::*;
use crate::hosts::HostRecords;
use crate::images::LastStart;
use crate::lease::Voters;
use crate::lease::record::{RecordLoadError, VoteRecord};
use crate::node::{Action, Input};
use crate::pause::PauseRecord;
use crate::resource::Supervisor;
use crate::resource::recovery::{LeftoverResource, RecoveredState};
use connections::Wire;
use hosts::Host;

/// The index of the primary. `B` is the secondary and `C` the witness.
pub(crate) const A: usize = 0;
pub(crate) const B: usize = 1;
pub(crate) const C: usize = 2;
/// Spare hosts, which replace `a` and `c` unless they are given other names.
pub(crate) const X: usize = 3;
pub(crate) const Y: usize = 4;
const HOSTS: [usize; 5] = [A, B, C, X, Y];
const NODES: [&str; 5] = ["a", "b", "c", "a", "c"];

/// Maximum number of steps in one wait; more indicates an endless loop.
const MAX_STEPS: usize = 200_000;

/// Builds a configuration with these resources, each given as a name followed by its settings. Defaults: heartbeat 1 s,
/// timeout 2 s, lease 3 s, stop budget 1 s.
pub(crate) fn file(resources: &[&str]) -> String {
    let section = |resource: &&str| {
        let (name, inside) = resource.split_once(' ').unwrap_or((resource, ""));
        format!(
            "resource {name} {{ {inside}
                on a {{ remote 10.0.0.2 10.0.0.3 role_on_start primary }}
                on b {{ remote 10.0.0.1 10.0.0.3 role_on_start secondary }}
                on c {{ remote 10.0.0.1 10.0.0.2 role_on_start watchdog }} }}\n"
        )
    };
    let sections: String = resources.iter().map(section).collect();
    format!("heartbeat_interval 1 timeout 2 start_timeout 60 status_timeout 5 hook_timeout 20 exec /r\n{sections}")
}

fn config_at(at: usize, node: &Node, file: &str) -> Config {
    let outcome = load(file, &NodeName::new(node.name.unwrap_or(NODES[at])).unwrap());
    outcome.config.unwrap_or_else(|| panic!("{:?}", outcome.diagnostics))
}

#[derive(Default)]
pub(crate) struct Node {
    daemon: Option<Daemon>,
    pub(crate) name: Option<&'static str>,
    hosts: HostRecords,
    images: BTreeMap<String, LastStart>,
    failed_starts: BTreeMap<String, String>,
    /// The further network delay of this node's replies.
    pub(crate) reply_delay: Duration,
    /// Incremented whenever the node's daemon exits.
    generation: u64,
    records: BTreeMap<String, VoteRecord>,
    /// If set, the next daemon gets this instead of its vote record.
    pub(crate) found_record: Option<Result<Option<VoteRecord>, RecordLoadError>>,
    pauses: BTreeMap<String, PauseRecord>,
    /// How long the disk takes for one vote record or pause record.
    pub(crate) write_time: Duration,
    disk_free_at: Instant,
    /// If set, the disk stores no vote record. The write fails, or never ends if `write_time` is long.
    pub(crate) is_disk_broken: bool,
    /// If set, the node does not support bundles.
    pub(crate) is_old: bool,
    /// If set, connection attempts from and to the node time out.
    pub(crate) is_cut_off: bool,
    pub(crate) host: Host,
    /// The actions of the node's daemon, and the events that its workers have logged.
    pub(crate) log: Vec<Action>,
}

impl Node {
    /// Ends the faults of the disk, and forgets its queue.
    pub(crate) fn mend_disk(&mut self) {
        (self.is_disk_broken, self.write_time, self.disk_free_at) = Default::default();
    }
}

type Later = Box<dyn FnOnce(&mut Net)>;

#[derive(Default)]
pub(crate) struct Net {
    pub(crate) now: Instant,
    pub(crate) nodes: [Node; 5],
    pub(crate) wires: Vec<Wire>,
    /// The network delay of each reply.
    pub(crate) delay: Duration,
    agenda: BTreeMap<(Instant, u64), Later>,
    count: u64,
}

impl Net {
    /// Creates a cluster whose daemons have just started, each with its own configuration.
    pub(crate) fn of<const N: usize>(files: [&str; N]) -> Self {
        let mut net = Self { now: START, ..Self::default() };
        files.into_iter().enumerate().for_each(|(at, file)| net.start(at, file));
        net
    }

    /// Creates only the daemon of `a`, in legacy mode.
    pub(crate) fn legacy(file: &str) -> Self {
        let mut net = Self { now: START, ..Self::default() };
        net.start_with(A, file, PeerProtocol::Legacy);
        net
    }

    /// Creates a cluster in which the resources have been running on `a` for a while.
    pub(crate) fn steady(resources: &[&str]) -> Self {
        let mut net = Self::of([&file(resources); 3].map(String::as_str));
        net.wait(s(15));
        assert_eq!(net.nodes[A].host.running.len(), resources.len(), "{:?}", net.events(A));
        net.clear_logs();
        net
    }

    /// Starts a daemon, which finds the waiting workers.
    pub(crate) fn start(&mut self, at: usize, file: &str) {
        self.start_with(at, file, PeerProtocol::Lease);
    }

    fn start_with(&mut self, at: usize, file: &str, peers: PeerProtocol) {
        let (config, waiting) = (config_at(at, &self.nodes[at], file), self.nodes[at].host.waiting());
        let gone = waiting.iter().filter(|(name, _)| config.resources.iter().all(|resource| resource.name != **name));
        let leftovers = gone
            .map(|(name, waits)| {
                (name.clone(), LeftoverResource { started_by: waits.started_by.clone(), is_being_stopped: true })
            })
            .collect();
        let pauses = self.nodes[at].pauses.values().cloned().collect();
        let found = RecoveredState {
            pauses,
            hosts: self.nodes[at].hosts.clone(),
            images: self.nodes[at].images.clone(),
            failed_starts: self.nodes[at].failed_starts.clone(),
            waiting,
            leftovers,
            ..RecoveredState::default()
        };
        let (daemon, actions) = Daemon::with_recovered(self.now, config, peers, self.count, found);
        self.nodes[at].daemon = Some(daemon);
        self.carry_out(at, actions);
    }

    /// Kills a daemon but not its workers.
    pub(crate) fn kill(&mut self, at: usize) {
        self.nodes[at].daemon = None;
        self.nodes[at].generation += 1;
        self.reset(at);
        self.orphan(at);
    }

    pub(crate) fn is_up(&self, at: usize) -> bool {
        self.nodes[at].daemon.is_some()
    }

    pub(crate) fn give(&mut self, at: usize, input: Input) {
        let actions = self.nodes[at].daemon.as_mut().map(|daemon| daemon.handle(self.now, input));
        self.carry_out(at, actions.unwrap_or_default());
    }

    pub(crate) fn reload(&mut self, at: usize, file: &str) {
        self.give(at, Input::Reload(Box::new(config_at(at, &self.nodes[at], file))));
    }

    pub(crate) fn control(&mut self, at: usize, request: &Request) {
        self.ask(at, Client::ControlSocket(None), request);
    }

    pub(crate) fn ask(&mut self, at: usize, client: Client, request: &Request) {
        let via = if matches!(client, Client::Network { .. }) { Via::Network(None) } else { Via::ControlSocket };
        let (conn, message) = (ConnId(1 << 32), request.encode(via));
        self.give(at, Input::Message { conn, client, message, unix_now_s: 0, random: [0; 16] });
    }

    pub(crate) fn set_role(&mut self, at: usize, role: Role) {
        self.control(at, &Request::SetRole { role, resources: Vec::from([RESOURCE.to_string()]), force: false });
    }

    fn after(&mut self, span: Duration, then: impl FnOnce(&mut Self) + 'static) {
        self.count += 1;
        self.agenda.insert((self.now + span, self.count), Box::new(then));
    }

    /// Schedules an input for the current daemon of a node. It is dropped if that daemon exits first.
    fn post(&mut self, at: usize, span: Duration, input: Input) {
        let generation = self.nodes[at].generation;
        self.after(span, move |net| {
            if net.nodes[at].generation == generation {
                net.give(at, input);
            }
        });
    }

    fn carry_out(&mut self, at: usize, actions: Vec<Action>) {
        for action in actions {
            self.on_wires(at, &action);
            self.on_host(at, &action);
            let answer = self.answer(at, &action);
            let (node, mut takes) = (&mut self.nodes[at], s(0));
            if matches!(action, Action::RecordVote { .. } | Action::RecordPause { .. }) {
                node.disk_free_at = node.disk_free_at.max(self.now) + node.write_time;
                takes = node.disk_free_at.since(self.now);
            }
            if let Action::RecordPause { record, .. } = &action {
                self.write_pause(at, takes, record.clone());
            }
            answer.into_iter().for_each(|input| self.post(at, takes, input));
            if matches!(action, Action::Exit | Action::Leave) {
                self.kill(at);
            }
            self.nodes[at].log.push(action);
        }
    }

    /// Stores a pause record after a delay, unless the daemon exits first.
    fn write_pause(&mut self, at: usize, takes: Duration, record: PauseRecord) {
        let generation = self.nodes[at].generation;
        self.after(takes, move |net| {
            if net.nodes[at].generation == generation {
                net.nodes[at].pauses.insert(record.resource.clone(), record);
            }
        });
    }

    fn answer(&mut self, at: usize, action: &Action) -> Option<Input> {
        let Node { daemon, records, hosts, images, failed_starts, found_record, is_disk_broken, .. } =
            &mut self.nodes[at];
        Some(match action {
            Action::LoadVoteRecord(resource) => {
                let voters = Voters::of(daemon.as_ref()?.resource(resource)?.settings());
                let new = VoteRecord {
                    holder: String::new(),
                    epoch: 0,
                    hold: s(0),
                    voters,
                    pinned: false,
                    pinned_for: None,
                    is_only_copy: false,
                    has_casting_vote: false,
                    in_sync: None,
                };
                let found = found_record.take().unwrap_or(Ok(Some(records.get(resource).cloned().unwrap_or(new))));
                Input::VoteRecordLoaded { resource: resource.clone(), found }
            }
            Action::RecordVote { id, resource, .. } if *is_disk_broken => {
                Input::VoteRecorded { resource: resource.clone(), id: *id, result: Err("input/output error".into()) }
            }
            Action::RecordVote { id, resource, record } => {
                records.insert(resource.clone(), record.clone());
                Input::VoteRecorded { resource: resource.clone(), id: *id, result: Ok(()) }
            }
            Action::RecordPause { id, record } => {
                Input::PauseRecorded { resource: record.resource.clone(), id: *id, result: Ok(()) }
            }
            Action::SaveHosts(text) => {
                *hosts = HostRecords::from_text(text).unwrap();
                Input::HostsSaved(Ok(()))
            }
            Action::RecordImages { resource, start } => {
                images.insert(resource.clone(), start.clone());
                return None;
            }
            Action::RecordFailedStart { resource, why } => {
                failed_starts.remove(resource);
                failed_starts.extend(why.clone().map(|why| (resource.clone(), why)));
                return None;
            }
            Action::DrainWorker(id) => Input::WorkerDrained(*id),
            _ => return None,
        })
    }

    pub(crate) fn wait(&mut self, span: Duration) {
        self.run(span, |_| false);
    }

    /// Waits for a condition, which must become true within `span`, and returns how long that took.
    #[track_caller]
    pub(crate) fn until(&mut self, span: Duration, condition: impl Fn(&Self) -> bool) -> Duration {
        let since = self.now;
        self.run(span, &condition);
        assert!(condition(self), "not within {span:?}: {:?}", HOSTS.map(|at| self.events(at)));
        self.now.since(since)
    }

    fn run(&mut self, span: Duration, condition: impl Fn(&Self) -> bool) {
        let end = self.now + span;
        assert!((0..MAX_STEPS).any(|_| condition(self) || !self.step(end)), "it spins");
    }

    /// Performs the earliest pending work, messages before timers. Returns false if nothing is due by `end`.
    fn step(&mut self, end: Instant) -> bool {
        let of_daemon = |node: &Node| node.daemon.as_ref()?.next_deadline();
        let timers = self.nodes.iter().flat_map(|node| [of_daemon(node), node.host.next_deadline()]).flatten();
        let due = timers.chain(self.agenda.keys().next().map(|(at, _)| *at)).min().filter(|due| *due <= end);
        self.now = self.now.max(due.unwrap_or(end));
        if let Some(first) = self.agenda.first_entry().filter(|first| first.key().0 <= self.now) {
            first.remove()(self);
        } else if let Some(at) = self.nodes.iter().position(|node| due.is_some() && of_daemon(node) == due) {
            self.give(at, Input::Timer);
        } else {
            HOSTS.into_iter().for_each(|at| self.wake_workers(at));
        }
        due.is_some()
    }

    /// Clears the recorded actions and hooks.
    pub(crate) fn clear_logs(&mut self) {
        for node in &mut self.nodes {
            node.log.clear();
            node.host.hooks.clear();
        }
    }

    pub(crate) fn count(&self, at: usize, is: impl Fn(&Action) -> bool) -> usize {
        self.nodes[at].log.iter().filter(|action| is(action)).count()
    }

    pub(crate) fn events(&self, at: usize) -> Vec<&Event> {
        let log = self.nodes[at].log.iter();
        log.filter_map(|action| if let Action::Event(_, event) = action { Some(event) } else { None }).collect()
    }

    /// Returns how often the workers of a node have run a hook.
    pub(crate) fn calls(&self, at: usize, hook: Hook) -> usize {
        self.nodes[at].host.hooks.iter().filter(|called| **called == hook).count()
    }

    pub(crate) fn runs(&self, at: usize, resource: &str) -> bool {
        self.nodes[at].host.running.contains(resource)
    }

    pub(crate) fn daemon(&self, at: usize) -> &Daemon {
        self.nodes[at].daemon.as_ref().unwrap()
    }

    pub(crate) fn resource(&self, at: usize, resource: &str) -> &Supervisor {
        self.daemon(at).resource(resource).unwrap()
    }

    /// Returns the detailed status of a resource.
    pub(crate) fn detail(&self, at: usize, resource: &str) -> crate::wire::detail::StatusDetail {
        crate::report::status::detail(self.now, self.resource(at, resource), None)
    }

    /// Returns the reason that hastmonctl would print while it waits for a node.
    pub(crate) fn command_waits_for(&self, at: usize) -> Option<String> {
        self.daemon(at).statuses(self.now).into_iter().next()?.outcome.ok()?.detail?.command_waits_for
    }

    /// Asserts that no resource was started or stopped on any node.
    #[track_caller]
    pub(crate) fn assert_undisturbed(&self) {
        for at in HOSTS {
            assert_eq!(self.calls(at, Hook::Start) + self.calls(at, Hook::Stop), 0, "{:?}", self.events(at));
        }
    }
}
