//! The simulated fence script. It powers another host off, fails or times out, but never reports a false success. Each
//! run is checked against the messages that each host really received.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hastmon_core::hooks::Exit;
use hastmon_core::lease::Voters;
use hastmon_core::lease::record::VoteRecord;
use hastmon_core::wire::bundle::{Bundle, BundleItem};
use hastmon_core::wire::nv::List;
use hastmon_core::wire::peer::{self, PeerMessage};

use crate::event_queue::Time;
use crate::kernel::faults::Fault;
use crate::kernel::ids::{HostId, Pid, ResourceId, Site};
use crate::kernel::network::EndpointId;
use crate::kernel::scripts::Behaviour;
use crate::kernel::{Kernel, ProcessEvent, SimEvent};

/// Identifies one run of the fence script; never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct FenceId(u64);

#[derive(Debug)]
struct FenceRun {
    host: HostId,
    resource: ResourceId,
    daemon: Pid,
    node: String,
    target: HostId,
}

#[derive(Debug)]
pub(crate) enum FenceStep {
    /// The script starts. The simulator checks at this point whether fencing is allowed.
    Begins,
    /// The target host loses power.
    PowerOff,
    End(Exit),
}

/// When one host received messages from another.
#[derive(Clone, Copy, Debug, Default)]
struct LastContact {
    last: Time,
    /// Like `last`, but also counts repeated heartbeats of a steady resource.
    alive: Time,
    /// The end of the last silence that lasted a whole lease.
    after_silence: Option<Time>,
}

#[derive(Debug, Default)]
pub(crate) struct Fences {
    runs: BTreeMap<FenceId, FenceRun>,
    /// Keyed by receiver, sender and resource. `None` stands for any resource.
    contacts: BTreeMap<(HostId, HostId, Option<ResourceId>), LastContact>,
    /// The resource of each session, keyed by connecting host, accepting host and session number.
    sessions: BTreeMap<(HostId, HostId, u64), ResourceId>,
    /// When each host's configured times last changed, and its lease time before that.
    retimed: BTreeMap<HostId, (Time, Duration)>,
    /// Hosts that have requested votes.
    candidates: BTreeSet<HostId>,
    /// Each completed fencing: the time, the fencing host and the target.
    pub(crate) done: Vec<(Time, HostId, HostId)>,
    /// The delay after which a fenced host is powered on again. With `None` it stays off.
    pub(crate) reboot_after: Option<Duration>,
}

impl Fences {
    /// Whether a fence script is running against this host.
    pub(crate) fn is_under_way(&self, target: HostId) -> bool {
        self.runs.values().any(|run| run.target == target)
    }
}

/// A report of silence may be this many heartbeats old when a node acts on it, because it can be the reply to a delayed
/// heartbeat.
const STALE_BEATS: u32 = 3;
/// The lease is shortened by one part in this many, to allow for clock drift.
const DRIFT_PARTS: u32 = 50;

impl Kernel {
    /// Records that a daemon has read a message from another daemon. A repeated heartbeat of a steady resource shows
    /// only that the sender is alive; see `World::check_fence`.
    pub(crate) fn record_read(&mut self, end: EndpointId, message: &List) {
        let Some((by, of)) = self.endpoint(end).map(|end| (end.host, end.peer_host)) else { return };
        // Without a fence script there is nothing to check.
        if self.trace.is_off() && self.hosts.iter().all(|host| host.config.resources[0].fence.is_none()) {
            return;
        }
        self.fences.contacts.entry((by, of, None)).or_default().alive = self.now;
        for (number, item) in Bundle::decode(message).expect("all nodes know bundles").items {
            if let BundleItem::Open(hello) = &item {
                self.record_session(end, number, &List::decode(hello).expect("a daemon has encoded it"));
            }
            let BundleItem::Message(message) = item else { continue };
            let message = List::decode(&message).expect("a daemon has encoded it");
            if let Ok(said) = PeerMessage::decode(&message, "") {
                self.log_verbose(by, "daemon", || format!("{of:?} says {said:?}"));
                self.fences
                    .candidates
                    .extend(matches!(said, PeerMessage::Heartbeat { vote_request: Some(_), .. }).then_some(of));
                self.record_contact(by, of, (of, by, number));
            } else if let Ok(answer) = peer::HeartbeatReply::decode(&message) {
                self.log_verbose(by, "daemon", || format!("{of:?} answers {answer:?}"));
                self.record_contact(by, of, (by, of, number));
            }
        }
    }

    /// Records that a daemon has read the first message of a session.
    pub(crate) fn record_session(&mut self, end: EndpointId, number: u64, hello: &List) {
        let session = self.endpoint(end).map(|end| (end.peer_host, end.host, number));
        self.fences.sessions.extend(session.zip(hello.str("resource").map(ResourceId::of)));
    }

    fn record_contact(&mut self, by: HostId, of: HostId, session: (HostId, HostId, u64)) {
        let (now, lease) = (self.now, self.lease_of(by));
        for resource in [None, self.fences.sessions.get(&session).copied()] {
            let contact = self.fences.contacts.entry((by, of, resource)).or_default();
            if now - contact.last >= lease {
                contact.after_silence = Some(now);
            }
            contact.last = now;
        }
    }

    /// Whether host `by` has received a message from host `of` within the last lease time.
    pub(crate) fn has_recent_contact(&self, by: HostId, of: HostId) -> bool {
        let contact = self.fences.contacts.get(&(by, of, None));
        contact.is_some_and(|contact| self.now - contact.alive < self.lease_of(by))
    }

    /// Records a host that votes for itself as a candidate, even if no other host receives its request.
    pub(crate) fn record_own_vote(&mut self, host: HostId, record: &VoteRecord) {
        self.fences.candidates.extend((record.holder == self.host(host).name).then_some(host));
    }

    fn lease_of(&self, host: HostId) -> Duration {
        let lease = self.host(host).config.resources.first().map_or(Duration::ZERO, |resource| resource.lease);
        lease - lease / DRIFT_PARTS
    }

    /// Records the lease time of a host just before its configured times change.
    pub(crate) fn record_time_change(&mut self, host: HostId) {
        self.fences.retimed.insert(host, (self.now, self.lease_of(host)));
    }

    /// The lease time by which a host may have reported a silence. Shortly after a change, the previous value still
    /// counts.
    fn lease_of_observer(&self, host: HostId) -> Duration {
        let stale = self.host(host).config.resources[0].heartbeat_interval * STALE_BEATS;
        let before = self.fences.retimed.get(&host).filter(|(at, _)| self.now - *at <= stale);
        before.map_or(Duration::MAX, |(_, lease)| *lease).min(self.lease_of(host))
    }

    /// The previous lease time of a host, if it has not heard `peer` since the change. That peer may still fence by the previous
    /// times, so the host must do the same to keep its head start.
    fn unconfirmed_change(&self, host: HostId, peer: HostId) -> Option<Duration> {
        let (changed, before) = self.fences.retimed.get(&host)?;
        let contact = self.fences.contacts.get(&(host, peer, None))?;
        (contact.alive <= *changed).then_some(*before)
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
        self.check_fence((host, resource), target, lease - lease / DRIFT_PARTS, voters);
        let id = FenceId(self.new_id());
        let (behaviour, takes) = (self.host(host).script_profile.fence, self.host(host).script_profile.fence_takes);
        let limit = self.host(host).config.resources[0].fence_timeout;
        let takes = self.rng.between(takes);
        self.fences.runs.insert(id, FenceRun { host, resource, daemon, node, target });
        self.events.add(self.now, SimEvent::Fence(id, FenceStep::Begins));
        let end = match behaviour {
            _ if takes >= limit => (limit, Exit::NotStarted("it took too long and was killed".to_string())),
            Behaviour::Works => {
                self.events.add(self.now + takes * 9 / 10, SimEvent::Fence(id, FenceStep::PowerOff));
                (takes, Exit::Code(0))
            }
            Behaviour::Fails(code) => (takes, Exit::Code(code)),
            Behaviour::Hangs | Behaviour::IgnoresTerm | Behaviour::Unkillable => {
                (limit, Exit::NotStarted("it took too long and was killed".to_string()))
            }
        };
        self.events.add(self.now + end.0, SimEvent::Fence(id, FenceStep::End(end.1)));
    }

    /// Aborts the fence script for a node, so that it has no further effect.
    pub(crate) fn abort_fence(&mut self, site: Site, node: &str) {
        let ended: Vec<FenceId> = self
            .fences
            .runs
            .iter()
            .filter(|(_, call)| (call.host, call.resource) == site && call.node == node)
            .map(|(id, _)| *id)
            .collect();
        for id in ended {
            self.advance_fence(id, FenceStep::End(Exit::NotStarted("it was ended".to_string())));
        }
    }

    pub(crate) fn advance_fence(&mut self, id: FenceId, step: FenceStep) {
        let Some(&FenceRun { host, resource, daemon, target, .. }) = self.fences.runs.get(&id) else { return };
        match step {
            FenceStep::Begins => {}
            FenceStep::PowerOff => {
                self.fences.done.push((self.now, host, target));
                self.events.add(self.now, SimEvent::Fault(Fault::PowerLoss(target)));
                if let Some(after) = self.fences.reboot_after {
                    self.events.add(self.now + after, SimEvent::Fault(Fault::Boot(target)));
                    self.moves_delayed_until = self.moves_delayed_until.max(self.now + after);
                }
            }
            FenceStep::End(exit) => {
                let node = self.fences.runs.remove(&id).map(|call| call.node).unwrap_or_default();
                self.deliver_now(daemon, ProcessEvent::FenceExited(resource, node, exit));
            }
        }
    }

    /// The target host and the resource of a fence run.
    pub(crate) fn target_of_fence(&self, id: FenceId) -> Option<Site> {
        self.fences.runs.get(&id).map(|call| (call.target, call.resource))
    }

    pub(crate) fn host_of_fence(&self, id: FenceId) -> Option<HostId> {
        self.fences.runs.get(&id).map(|call| call.host)
    }

    /// Discards the fence runs of a host that has lost power.
    pub(crate) fn discard_fences(&mut self, host: HostId) {
        self.fences.runs.retain(|_, call| call.host != host);
    }

    /// Whether a host's silence ended so recently that other hosts cannot know it yet.
    pub(crate) fn silence_just_ended(&self, by: HostId, of: HostId, resource: Option<ResourceId>) -> bool {
        let contact = self.fences.contacts.get(&(by, of, resource)).copied().unwrap_or_default();
        let stale = self.host(by).config.resources[0].heartbeat_interval * STALE_BEATS;
        contact.after_silence.is_some_and(|ended| self.now - ended <= stale)
    }

    /// Checks that fencing is justified. The target must have campaigned for the lease, and a quorum must have received
    /// nothing from it for a whole lease. With two nodes, the peer must have been silent for all resources.
    fn check_fence(&mut self, (host, about): Site, target: HostId, its_lease: Duration, voters: &Voters) {
        let about = (voters.len() > 2).then_some(about);
        let resource = &self.host(host).config.resources[0];
        let nodes: Vec<HostId> =
            (0..self.hosts.len()).map(HostId).filter(|at| voters.contains(&self.host(*at).name)).collect();
        let its_lease = match self.unconfirmed_change(host, target) {
            Some(before) if nodes.len() == 2 => before.min(its_lease),
            _ => its_lease,
        };
        let lease_of = |by| if by == host { its_lease } else { self.lease_of_observer(by) };
        let misses = |by: &&HostId| {
            let contact = self.fences.contacts.get(&(**by, target, about)).copied().unwrap_or_default();
            // A previous daemon on this host may have received a message slightly later than the deciding daemon knows.
            let is_silent = self.now - contact.last + resource.heartbeat_interval / 2 >= lease_of(**by);
            **by != target && (is_silent || self.silence_just_ended(**by, target, about))
        };
        let (missed_by, of) = (nodes.iter().filter(misses).count(), nodes.len());
        let is_missed = missed_by > of / 2 || (of == 2 && missed_by == 1);
        let now = self.now;
        if !is_missed {
            let silence = |by: &HostId| {
                let contact = self.fences.contacts.get(&(*by, target, about)).copied().unwrap_or_default();
                format!("{} for {:.3?}, lease {:.3?}", self.host(*by).name, now - contact.last, lease_of(*by))
            };
            let silence = nodes.iter().filter(|by| **by != target).map(silence).collect::<Vec<_>>().join("; ");
            self.exclusion.add_violation(
                now,
                format!("{target:?} is fenced although it is silent to only {missed_by} of {of} voters: {silence}"),
            );
        }
        if of > 2 && !self.fences.candidates.contains(&target) {
            self.exclusion.add_violation(now, format!("{target:?} is fenced although it never requested the lease"));
        }
    }
}
