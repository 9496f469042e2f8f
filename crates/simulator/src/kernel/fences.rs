//! The simulated fence script. It powers another host off, fails or times out, but never reports a false success. Each
//! run is checked against the messages that each host really received.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hastmon_core::hooks::Exit;
use hastmon_core::lease::Voters;
use hastmon_core::lease::record::Record;
use hastmon_core::wire::bundle::{Bundle, Item};
use hastmon_core::wire::nv::List;
use hastmon_core::wire::peer::{self, Said};

use crate::agenda::Time;
use crate::kernel::faults::Fault;
use crate::kernel::ids::{HostId, Pid, ResourceId, Site};
use crate::kernel::network::EndId;
use crate::kernel::scripts::Behaviour;
use crate::kernel::{Happening, Kernel, What};

/// Identifies one run of the fence script; never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct FenceId(u64);

#[derive(Debug)]
struct Call {
    host: HostId,
    resource: ResourceId,
    daemon: Pid,
    node: String,
    target: HostId,
}

#[derive(Debug)]
pub(crate) enum Step {
    /// The script starts. The simulator checks at this point whether fencing is allowed.
    Begins,
    /// The target host loses power.
    Off,
    End(Exit),
}

/// When one host received messages from another.
#[derive(Clone, Copy, Debug, Default)]
struct Heard {
    last: Time,
    /// Like `last`, but also counts repeated heartbeats of a steady resource.
    alive: Time,
    /// The end of the last silence that lasted a whole lease.
    after_silence: Option<Time>,
}

#[derive(Debug, Default)]
pub(crate) struct Fences {
    calls: BTreeMap<FenceId, Call>,
    /// Keyed by receiver, sender and resource. `None` stands for any resource.
    heard: BTreeMap<(HostId, HostId, Option<ResourceId>), Heard>,
    /// The resource of each session, keyed by connecting host, accepting host and session number.
    sessions: BTreeMap<(HostId, HostId, u64), ResourceId>,
    /// When each host's configured times last changed, and its lease time before that.
    retimed: BTreeMap<HostId, (Time, Duration)>,
    /// Hosts that have requested votes.
    stood: BTreeSet<HostId>,
    /// Each completed fencing: the time, the fencing host and the target.
    pub(crate) done: Vec<(Time, HostId, HostId)>,
    /// The delay after which a fenced host is powered on again. With `None` it stays off.
    pub(crate) on_again: Option<Duration>,
}

/// A report of silence may be this many heartbeats old when a node acts on it, because it can be the reply to a delayed
/// heartbeat.
const STALE_BEATS: u32 = 3;
/// The lease is shortened by one part in this many, to allow for clock drift.
const DRIFT_PARTS: u32 = 50;

impl Kernel {
    /// Records that a daemon has read a message from another daemon. A repeated heartbeat of a steady resource shows
    /// only that the sender is alive; see `World::judge_fence`.
    pub(crate) fn note_read(&mut self, end: EndId, message: &List) {
        let Some((by, of)) = self.end(end).map(|end| (end.host, end.peer_host)) else { return };
        // Without a fence script there is nothing to check.
        if self.trace.is_off() && self.hosts.iter().all(|host| host.config.resources[0].fence.is_none()) {
            return;
        }
        self.fences.heard.entry((by, of, None)).or_default().alive = self.now;
        for (number, item) in Bundle::decode(message).expect("all nodes know bundles").items {
            if let Item::Open(hello) = &item {
                self.note_session(end, number, &List::decode(hello).expect("a daemon has encoded it"));
            }
            let Item::Say(message) = item else { continue };
            let message = List::decode(&message).expect("a daemon has encoded it");
            if let Ok(said) = Said::decode(&message, "") {
                self.whisper(by, "daemon", || format!("{of:?} says {said:?}"));
                self.fences.stood.extend(matches!(said, Said::Beat { ask: Some(_), .. }).then_some(of));
                self.note_heard(by, of, (of, by, number));
            } else if let Ok(answer) = peer::Heard::decode(&message) {
                self.whisper(by, "daemon", || format!("{of:?} answers {answer:?}"));
                self.note_heard(by, of, (by, of, number));
            }
        }
    }

    /// Records that a daemon has read the first message of a session.
    pub(crate) fn note_session(&mut self, end: EndId, number: u64, hello: &List) {
        let session = self.end(end).map(|end| (end.peer_host, end.host, number));
        self.fences.sessions.extend(session.zip(hello.str("resource").map(ResourceId::of)));
    }

    fn note_heard(&mut self, by: HostId, of: HostId, session: (HostId, HostId, u64)) {
        let (now, lease) = (self.now, self.lease_of(by));
        for resource in [None, self.fences.sessions.get(&session).copied()] {
            let heard = self.fences.heard.entry((by, of, resource)).or_default();
            if now - heard.last >= lease {
                heard.after_silence = Some(now);
            }
            heard.last = now;
        }
    }

    /// Whether host `by` has received a message from host `of` within the last lease time.
    pub(crate) fn hears(&self, by: HostId, of: HostId) -> bool {
        let heard = self.fences.heard.get(&(by, of, None));
        heard.is_some_and(|heard| self.now - heard.alive < self.lease_of(by))
    }

    /// Records a host that votes for itself as a candidate, even if no other host receives its request.
    pub(crate) fn note_own_vote(&mut self, host: HostId, record: &Record) {
        self.fences.stood.extend((record.holder == self.host(host).name).then_some(host));
    }

    fn lease_of(&self, host: HostId) -> Duration {
        let lease = self.host(host).config.resources.first().map_or(Duration::ZERO, |resource| resource.lease);
        lease - lease / DRIFT_PARTS
    }

    /// Records the lease time of a host just before its configured times change.
    pub(crate) fn note_retime(&mut self, host: HostId) {
        self.fences.retimed.insert(host, (self.now, self.lease_of(host)));
    }

    /// The lease time by which a host may have reported a silence. Shortly after a change, the previous value still
    /// counts.
    fn lease_of_witness(&self, host: HostId) -> Duration {
        let stale = self.host(host).config.resources[0].heartbeat_interval * STALE_BEATS;
        let before = self.fences.retimed.get(&host).filter(|(at, _)| self.now - *at <= stale);
        before.map_or(Duration::MAX, |(_, lease)| *lease).min(self.lease_of(host))
    }

    /// Starts the fence script. `lease` and `voters` are the values in effect in the daemon, which may not have
    /// reloaded a changed configuration yet.
    pub(crate) fn run_fence(
        &mut self,
        (host, resource): Site,
        daemon: Pid,
        node: String,
        (lease, voters): (Duration, &Voters),
    ) {
        let target = HostId(self.hosts.iter().position(|host| host.name == node).expect("a node of the cluster"));
        self.judge_fence((host, resource), target, lease - lease / DRIFT_PARTS, voters);
        let id = FenceId(self.new_id());
        let (behaviour, takes) = (self.host(host).mood.fence, self.host(host).mood.fence_takes);
        let limit = self.host(host).config.resources[0].fence_timeout;
        let takes = self.rng.between(takes);
        self.fences.calls.insert(id, Call { host, resource, daemon, node, target });
        self.agenda.add(self.now, What::Fence(id, Step::Begins));
        let end = match behaviour {
            _ if takes >= limit => (limit, Exit::NotStarted("it took too long and was killed".to_string())),
            Behaviour::Works => {
                self.agenda.add(self.now + takes * 9 / 10, What::Fence(id, Step::Off));
                (takes, Exit::Code(0))
            }
            Behaviour::Fails(code) => (takes, Exit::Code(code)),
            Behaviour::Hangs | Behaviour::IgnoresTerm | Behaviour::Unkillable => {
                (limit, Exit::NotStarted("it took too long and was killed".to_string()))
            }
        };
        self.agenda.add(self.now + end.0, What::Fence(id, Step::End(end.1)));
    }

    /// Aborts the fence script for a node, so that it has no further effect.
    pub(crate) fn end_fence(&mut self, site: Site, node: &str) {
        let ended: Vec<FenceId> = self
            .fences
            .calls
            .iter()
            .filter(|(_, call)| (call.host, call.resource) == site && call.node == node)
            .map(|(id, _)| *id)
            .collect();
        for id in ended {
            self.fence_steps(id, Step::End(Exit::NotStarted("it was ended".to_string())));
        }
    }

    pub(crate) fn fence_steps(&mut self, id: FenceId, step: Step) {
        let Some(&Call { host, resource, daemon, target, .. }) = self.fences.calls.get(&id) else { return };
        match step {
            Step::Begins => {}
            Step::Off => {
                self.fences.done.push((self.now, host, target));
                self.agenda.add(self.now, What::Fault(Fault::PowerLoss(target)));
                if let Some(after) = self.fences.on_again {
                    self.agenda.add(self.now + after, What::Fault(Fault::Boot(target)));
                }
            }
            Step::End(exit) => {
                let node = self.fences.calls.remove(&id).map(|call| call.node).unwrap_or_default();
                self.soon(daemon, Happening::FenceExited(resource, node, exit));
            }
        }
    }

    /// The target host and the resource of a fence run.
    pub(crate) fn target_of_fence(&self, id: FenceId) -> Option<Site> {
        self.fences.calls.get(&id).map(|call| (call.target, call.resource))
    }

    pub(crate) fn host_of_fence(&self, id: FenceId) -> Option<HostId> {
        self.fences.calls.get(&id).map(|call| call.host)
    }

    /// Discards the fence runs of a host that has lost power.
    pub(crate) fn forget_fences(&mut self, host: HostId) {
        self.fences.calls.retain(|_, call| call.host != host);
    }

    /// Whether a host's silence ended so recently that other hosts cannot know it yet.
    pub(crate) fn is_heard_again(&self, by: HostId, of: HostId, resource: Option<ResourceId>) -> bool {
        let heard = self.fences.heard.get(&(by, of, resource)).copied().unwrap_or_default();
        let stale = self.host(by).config.resources[0].heartbeat_interval * STALE_BEATS;
        heard.after_silence.is_some_and(|ended| self.now - ended <= stale)
    }

    /// Checks that fencing is justified. The target must have campaigned for the lease, and a quorum must have received
    /// nothing from it for a whole lease. With two nodes, the peer must have been silent for all resources.
    fn judge_fence(&mut self, (host, about): Site, target: HostId, its_lease: Duration, voters: &Voters) {
        let about = Some(about).filter(|_| voters.len() > 2);
        let resource = &self.host(host).config.resources[0];
        let nodes: Vec<HostId> =
            (0..self.hosts.len()).map(HostId).filter(|at| voters.contains(&self.host(*at).name)).collect();
        let lease_of = |by| if by == host { its_lease } else { self.lease_of_witness(by) };
        let misses = |by: &&HostId| {
            let heard = self.fences.heard.get(&(**by, target, about)).copied().unwrap_or_default();
            // A previous daemon on this host may have received a message slightly later than the deciding daemon knows.
            let is_silent = self.now - heard.last + resource.heartbeat_interval / 2 >= lease_of(**by);
            **by != target && (is_silent || self.is_heard_again(**by, target, about))
        };
        let (missed_by, of) = (nodes.iter().filter(misses).count(), nodes.len());
        let is_missed = missed_by > of / 2 || (of == 2 && missed_by == 1);
        let now = self.now;
        if !is_missed {
            let silence = |by: &HostId| {
                let heard = self.fences.heard.get(&(*by, target, about)).copied().unwrap_or_default();
                format!("{} for {:.3?}, lease {:.3?}", self.host(*by).name, now - heard.last, lease_of(*by))
            };
            let silence = nodes.iter().filter(|by| **by != target).map(silence).collect::<Vec<_>>().join("; ");
            self.exclusion.violate(now, format!("{target:?} is fenced, missed by {missed_by} of {of}: {silence}"));
        }
        if of > 2 && !self.fences.stood.contains(&target) {
            self.exclusion.violate(now, format!("{target:?} is fenced, and never stood for the lease"));
        }
    }
}
