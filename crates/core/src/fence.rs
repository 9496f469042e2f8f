//! Decides which nodes to fence. A node is fenced if it may hold the lease, has not released it, and has not been heard
//! by a quorum for a full lease time. With two nodes there is no quorum without the peer, so a silent peer is fenced
//! whether or not it held the lease.
//!
//! Every daemon tracks which node has its vote and when it last heard each node, and lists the nodes that it misses in
//! every reply (`Fence::missed`). The node that takes over counts these reports ([`MissReports`]) and decides here.
//! This state belongs to the supervisor, so that a run of the fence script outlives the role machine that needed it.
//! Nothing is stored on disk.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use crate::config::{Resource, SharedSettings};
use crate::lease::timing::terms;
use crate::lease::two_node::{FENCE_STAGGER_BEATS, head_start, is_fenced_pair, is_pair};
use crate::lease::{Voters, with_drift};
use crate::time::{Duration, Instant};
use crate::types::{Role, State};
use crate::wire::peer::{HeartbeatReply, MissedNode};

pub mod hardware_watchdog;
pub(crate) mod shared;

use shared::{FenceRunStage, SharedFence};

/// Delay after the first failed fence attempt; it doubles with each failure. This gives a restarting power switch time
/// and keeps the log readable.
const FIRST_RETRY_DELAY: Duration = Duration::from_secs(5);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(60);
/// A role machine that is not in steady mode runs a step at least once in this many heartbeats.
const REPORT_BEATS: u32 = 2;
/// If a timer fires more than `lease` divided by this value late, this process was stalled and could not hear any node
/// meanwhile.
const STALL_DIVISOR: u32 = 8;

/// The nodes that the peers miss, according to their latest replies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MissReports {
    /// The time of each peer's latest reply.
    answered: Vec<(String, Instant)>,
    /// The peers whose replies include a list of missed nodes.
    reporters: Vec<String>,
    missed: BTreeMap<String, MissedBy>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct MissedBy {
    /// The highest epoch for which the missed node received a vote.
    epoch: u64,
    /// The peers that report the node as missed.
    nodes: Vec<String>,
    /// The subset of `nodes` that has been connected to this node for a full lease time. Right after an outage, every
    /// node misses every other.
    reliable: Vec<String>,
    is_being_fenced: bool,
}

/// The role machine's view of one peer.
pub(crate) struct PeerObservation<'a> {
    pub(crate) node: &'a str,
    /// When the connection to the peer was established.
    pub(crate) connected_at: Instant,
    pub(crate) answered: Instant,
    /// The peer's latest reply, while it is connected.
    pub(crate) reply: Option<&'a HeartbeatReply>,
    /// The `lease` that this node last announced, if the peer has answered that heartbeat.
    pub(crate) confirmed_lease: Option<Duration>,
}

impl MissReports {
    /// Collects the peers' reports. `voters` is the digest of this node's voter set.
    pub(crate) fn collect<'a>(
        now: Instant,
        settings: &Resource,
        voters: u64,
        others: impl Iterator<Item = PeerObservation<'a>>,
    ) -> Self {
        let mut reports = Self::default();

        for PeerObservation { node, connected_at, answered, reply, .. } in others {
            reports.answered.push((node.to_string(), answered));
            let Some(reply) = reply else { continue };

            // This peer uses another voter set. It would not vote with this node, and the holder may have a quorum in
            // that set.
            if reply.has_other_voters(voters) {
                continue;
            }
            reports.reporters.push(node.to_string());
            // Ignore old replies. A node that hears a primary polls only every third heartbeat, and the peer may have
            // heard the missed node since.
            if now.since(answered) > settings.heartbeat_interval * 3 / 2 {
                continue;
            }
            for missed in &reply.missing_peers {
                let by = reports.missed.entry(missed.node.clone()).or_default();
                by.epoch = by.epoch.max(missed.epoch);
                by.nodes.push(node.to_string());
                by.reliable.extend((now.since(connected_at) >= settings.lease).then(|| node.to_string()));
                by.is_being_fenced |= missed.is_being_fenced;
            }
        }
        reports
    }
}

/// The fencing state of one peer.
#[derive(Debug, Default)]
struct FencePeer {
    /// The start of the peer's silence: when it was last heard, or when this node began to listen for it.
    silent_since: Instant,
    /// When the peer was really last heard, if ever.
    last_heard: Instant,
    /// The peer has been heard since this daemon started.
    is_known: bool,
    /// According to its latest reply, the peer has pinned its vote and has nothing to stop.
    only_votes: bool,
    /// The epoch for which the peer got this node's vote and has not released it. The vote may have expired since.
    epoch: Option<u64>,
    /// The hold that the peer requested.
    hold: Duration,
    /// The `lease` in the peer's configuration, after which it would fence this node.
    lease: Duration,
    /// This node's `lease`, as far as the peer is known to have heard it.
    confirmed_lease: Option<Duration>,
}

impl FencePeer {
    /// How much the peer's times exceed the locally configured ones. With two nodes this counts only while the peer
    /// holds the lease, so that the holder fences first.
    fn extra_hold(&self, settings: &Resource) -> Duration {
        let longer_hold = self.hold.saturating_sub(terms(settings).hold());
        if !is_pair(settings.nodes.len()) {
            return longer_hold;
        }
        // The hold is a sum, in which a shorter `fence_timeout` or stop budget can hide a longer lease.
        if self.epoch.is_some() { longer_hold.max(self.longer_lease(settings)) } else { Duration::ZERO }
    }

    /// How much later than by the local `lease` the peer may fence this node. It goes by its own lease, or by the one that
    /// it has last heard from this node.
    fn longer_lease(&self, settings: &Resource) -> Duration {
        self.lease.max(self.confirmed_lease.unwrap_or_default()).saturating_sub(settings.lease)
    }

    /// How long the peer must be silent before it may be fenced.
    fn silence_limit(&self, settings: &Resource) -> Duration {
        // With two nodes, a peer that has missed a longer lease still fences by the earlier times. This node must keep
        // its head start.
        let lease = match self.confirmed_lease {
            Some(confirmed) if is_pair(settings.nodes.len()) && self.epoch.is_none() => {
                settings.lease.min(confirmed.max(self.lease))
            }
            _ => settings.lease,
        };
        with_drift(lease + self.extra_hold(settings))
    }
}

/// The fencing of one node: pending, running or completed.
#[derive(Debug)]
struct FenceJob {
    epoch: u64,
    /// When the node was found to be gone.
    since: Instant,
    stage: FenceStage,
    /// The number of failed attempts.
    failures: u32,
    /// The resource whose failed run of the shared fence script would have counted for this resource too.
    failed_for: Option<String>,
    /// When the script was last started; cleared if the node is heard after that.
    started_at: Option<Instant>,
    /// The events already logged for this job.
    logged: LoggedFenceEvents,
    /// Two nodes only: the time slot in which the script may run, and the interval to the next slot.
    slot: Option<(Instant, Duration)>,
    /// When the peers were last notified that the node is fenced.
    announced_at: Instant,
}

/// The events already logged about a missed node. Each is logged only once.
#[derive(Debug, Default)]
struct LoggedFenceEvents {
    attempt: bool,
    skipped: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FenceStage {
    /// The script will run at this time, if the reasons for fencing still apply.
    Due(Instant),
    Running,
    /// The node was confirmed to be off at this time.
    Off(Instant),
}

/// The inputs of a fencing decision.
#[derive(Debug)]
pub(crate) struct FenceView<'a> {
    pub(crate) me: &'a str,
    pub(crate) settings: &'a Resource,
    /// The active voter set.
    pub(crate) voters: &'a Voters,
    pub(crate) reports: Option<&'a MissReports>,
    /// This node is primary, or will take over as soon as it can.
    pub(crate) may_fence: bool,
    /// This node holds the lease, or held it until the other nodes stopped hearing it.
    pub(crate) is_holder: bool,
    /// How many other nodes would take over before this one.
    pub(crate) rank: u32,
    /// The peer, if it has shut down in order and so runs nothing.
    pub(crate) left: Option<&'a str>,
    pub(crate) shared: &'a SharedFence,
}

impl FenceView<'_> {
    /// Whether the fence script is running for `node`, or has just failed, on behalf of any resource that shares the
    /// script.
    fn is_script_busy(&self, now: Instant, node: &str) -> bool {
        let heartbeat = self.settings.heartbeat_interval;
        self.shared.last_run(self.settings, node).is_some_and(|call| match call.stage {
            FenceRunStage::Running => now.since(call.began) <= self.settings.fence_timeout + heartbeat,
            FenceRunStage::Failed(at) => now.since(at) <= heartbeat * FENCE_STAGGER_BEATS,
            FenceRunStage::Off(_) => false,
        })
    }

    /// The resource whose run of the shared fence script for `node` failed at or after `since`.
    fn failed_for(&self, node: &str, since: Instant) -> Option<String> {
        let call = self.shared.last_run(self.settings, node)?;
        matches!(call.stage, FenceRunStage::Failed(at) if at >= since).then(|| call.resource.clone())
    }

    /// The peers' reports about `node`.
    fn missed(&self, node: &str) -> Option<&MissedBy> {
        self.reports?.missed.get(node)
    }

    /// How many voters reliably report `node` as missed, in a reply received at or after `since`.
    fn reliable_reports_since(&self, node: &str, since: Instant) -> usize {
        let answered = self.reports.into_iter().flat_map(|reports| &reports.answered);
        let is_sure = |reporter: &String| self.missed(node).is_some_and(|by| by.reliable.contains(reporter));
        answered.filter(|(reporter, at)| *at >= since && is_sure(reporter) && self.voters.contains(reporter)).count()
    }

    /// How many of `nodes` are voters. During a membership change, the role machine also hears nodes that are not yet
    /// voters here.
    fn count_voters(&self, nodes: Option<&Vec<String>>) -> usize {
        nodes.into_iter().flatten().filter(|node| self.voters.contains(node)).count()
    }
}

/// The result of a fencing decision.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct FenceDecision {
    /// The nodes for which the fence script must be run now.
    pub(crate) to_fence: Vec<String>,
    /// The nodes that were just fenced on behalf of another resource, each with the highest epoch that it may have
    /// held.
    pub(crate) fenced: Vec<(String, u64)>,
}

#[derive(Debug, Default)]
pub(crate) struct Fence {
    /// The values are boxed because a `BTreeMap` node reserves space for eleven entries.
    peers: BTreeMap<String, Box<FencePeer>>,
    checked_at: Instant,
    /// When the role machine last delivered the peers' replies.
    reported_at: Instant,
    /// Replies count only from this time on. The first replies after a gap may have been queued for as long as this
    /// process was stalled.
    trusted_from: Instant,
    jobs: BTreeMap<String, FenceJob>,
    /// Why this host itself appears to be cut off, as found by the check before the latest fence attempt.
    pub(crate) cut_off: Option<String>,
}

impl Fence {
    /// Starts tracking the configured nodes. The silence of a new node counts from `now`.
    pub(crate) fn listen_for(&mut self, now: Instant, me: &str, settings: &Resource) {
        // Keep tracking a node that was removed from the configuration while it had this node's vote.
        self.peers.retain(|node, other| settings.nodes.contains(node) || other.epoch.is_some());
        for node in settings.nodes.iter().filter(|node| *node != me) {
            self.peers
                .entry(node.clone())
                .or_insert_with(|| Box::new(FencePeer { silent_since: now, ..FencePeer::default() }));
        }
    }

    /// Records a message from `node`. `is_idle` means that the node runs nothing and requests no vote.
    pub(crate) fn on_heard(&mut self, at: Instant, node: &str, is_idle: bool) {
        if let Some(other) = self.peers.get_mut(node) {
            (other.silent_since, other.is_known) = (other.silent_since.max(at), true);
            self.cut_off.take_if(|_| other.last_heard < at);
            other.last_heard = other.last_heard.max(at);
            other.epoch.take_if(|_| is_idle);
        }
    }

    /// Whether the silence of `node` is tracked.
    pub(crate) fn listens_for(&self, node: &str) -> bool {
        self.peers.contains_key(node)
    }

    /// Records that `node` got this node's vote.
    pub(crate) fn on_voted(&mut self, node: &str, epoch: u64, hold: Duration) {
        self.peers.get_mut(node).into_iter().for_each(|other| (other.epoch, other.hold) = (Some(epoch), hold));
    }

    /// Records the `lease` in the configuration of `node`, if its heartbeat has the shared settings.
    pub(crate) fn on_settings(&mut self, node: &str, shared: Option<&SharedSettings>) {
        if let Some(lease) = shared.and_then(SharedSettings::lease)
            && let Some(other) = self.peers.get_mut(node)
        {
            other.lease = lease;
        }
    }

    /// Records that `node` released the vote or was fenced. Returns whether it was known to have the vote, for `epoch`
    /// or an earlier one.
    pub(crate) fn on_freed(&mut self, node: &str, epoch: u64) -> bool {
        self.peers.get_mut(node).is_some_and(|other| other.epoch.take_if(|known| *known <= epoch).is_some())
    }

    /// Restarts the silence timer of every peer, for example after a pause, during which a node may have been down on
    /// purpose.
    pub(crate) fn reset_silence(&mut self, now: Instant) {
        self.peers.values_mut().for_each(|other| other.silent_since = now);
    }

    /// Restarts the silence timer of peers whose daemon refused our session. Such a host is alive, whatever its
    /// configuration lacks.
    pub(crate) fn note_refusal(&mut self, now: Instant, is_refused_by: impl Fn(&str) -> bool) {
        self.peers.iter_mut().filter(|(node, _)| is_refused_by(node)).for_each(|(_, other)| other.silent_since = now);
    }

    /// Records that the host of `node` was alive at `at`: its daemon was heard for another resource, or too late for
    /// this one.
    pub(crate) fn note_alive(&mut self, at: Instant, node: &str) {
        self.peers.get_mut(node).into_iter().for_each(|other| other.silent_since = other.silent_since.max(at));
    }

    /// Records the peers' replies after a step of the role machine. The time of a reply stays valid however old it is.
    pub(crate) fn note_replies<'a>(
        &mut self,
        now: Instant,
        settings: &Resource,
        others: impl Iterator<Item = PeerObservation<'a>>,
    ) {
        for PeerObservation { node, answered, reply, confirmed_lease, .. } in others {
            if let Some((other, reply)) = self.peers.get_mut(node).zip(reply) {
                other.confirmed_lease = confirmed_lease.or(other.confirmed_lease);
                other.only_votes = reply.is_pinned && (reply.role == Role::Init || reply.state == State::Stopped);
            }
            self.on_heard(answered, node, false);
        }
        // The first step may have waited long for the previous daemon's role machine, which alone received the replies
        // meanwhile.
        if self.reported_at == Instant::default() {
            self.leave_steady(now);
        }
        if !self.is_recent(now, settings) {
            self.trusted_from = now + settings.heartbeat_interval;
        }
        self.reported_at = now;
    }

    /// Whether the role machine's view of the peers is current enough to use. It is not updated in steady mode.
    pub(crate) fn has_fresh_reports(&self, now: Instant, settings: &Resource) -> bool {
        now >= self.trusted_from && self.is_recent(now, settings)
    }

    fn is_recent(&self, now: Instant, settings: &Resource) -> bool {
        now.since(self.reported_at) <= settings.heartbeat_interval * REPORT_BEATS
    }

    /// Whether fencing is pending or running. The role machine must then stay out of steady mode.
    pub(crate) fn is_busy(&self) -> bool {
        self.jobs.values().any(|job| !matches!(job.stage, FenceStage::Off(_)))
    }

    /// Restarts the silence timers when steady mode ends, except for nodes that have our vote. Only a holder contacts
    /// this daemon at every heartbeat by itself.
    pub(crate) fn leave_steady(&mut self, now: Instant) {
        self.peers.values_mut().filter(|other| other.epoch.is_none()).for_each(|other| other.silent_since = now);
    }

    /// The time of the next check. A peer's silence is checked halfway and at its limit, so that this process notices
    /// if it was stalled meanwhile.
    fn next_check(&self, settings: &Resource) -> Option<Instant> {
        let matters = |other: &&FencePeer| other.epoch.is_some() || is_fenced_pair(settings);
        let checks = self.peers.values().map(Box::as_ref).filter(matters).flat_map(|other| {
            let limit = other.silence_limit(settings);
            [other.silent_since + limit / 2, other.silent_since + limit]
        });
        checks.filter(|at| *at > self.checked_at).min()
    }

    pub(crate) fn deadline(&self, settings: &Resource) -> Option<Instant> {
        let due = self.jobs.values().filter_map(|job| match job.stage {
            FenceStage::Due(at) => Some(at),
            FenceStage::Running | FenceStage::Off(_) => None,
        });
        due.chain(self.next_check(settings)).min()
    }

    fn was_stalled(&self, now: Instant, settings: &Resource) -> bool {
        self.deadline(settings).is_some_and(|due| now.since(due) > settings.lease / STALL_DIVISOR)
    }

    fn is_silent(&self, now: Instant, settings: &Resource, node: &str) -> bool {
        self.peers.get(node).is_some_and(|other| now.since(other.silent_since) >= other.silence_limit(settings))
            && !self.was_stalled(now, settings)
    }

    /// The nodes that this node misses, for its replies to peers.
    pub(crate) fn missed(&self, now: Instant, settings: &Resource) -> Vec<MissedNode> {
        let voted = self.peers.iter().filter_map(|(node, other)| Some((node, other.epoch?)));
        let missed = voted.filter(|(node, _)| self.is_silent(now, settings, node));
        let is_fenced = |node: &String| self.jobs.get(node).is_some_and(|job| job.stage == FenceStage::Running);
        missed.map(|(node, epoch)| MissedNode { node: node.clone(), epoch, is_being_fenced: is_fenced(node) }).collect()
    }

    /// Decides for which nodes the fence script must run now, and which nodes are already fenced on behalf of another
    /// resource.
    pub(crate) fn decide(&mut self, now: Instant, view: &FenceView<'_>) -> FenceDecision {
        if self.was_stalled(now, view.settings) {
            self.reset_silence(now);
        }
        self.checked_at = now;
        let mut jobs = core::mem::take(&mut self.jobs);
        jobs.retain(|node, job| match job.stage {
            FenceStage::Running => true,
            FenceStage::Off(at) => self.peers.get(node).is_some_and(|other| other.silent_since <= at),
            FenceStage::Due(_) => view.may_fence && self.may_be_gone(now, view, node),
        });
        self.jobs = jobs;
        for node in view.voters.iter().filter(|node| view.may_fence && *node != view.me) {
            if let Some(epoch) = self.epoch_to_fence(now, view, node).filter(|_| !self.jobs.contains_key(node)) {
                let due = now + self.delay(view, node);
                let slot = is_pair(view.voters.len()).then(|| (due, head_start(view.settings) * 2));
                let (stage, logged) = (FenceStage::Due(due), LoggedFenceEvents::default());
                self.jobs.insert(
                    node.to_string(),
                    FenceJob {
                        epoch,
                        since: now,
                        stage,
                        failures: 0,
                        failed_for: None,
                        announced_at: now,
                        started_at: None,
                        logged,
                        slot,
                    },
                );
            }
        }
        let already_fenced = self.jobs.iter().filter(|(node, job)| self.is_already_fenced(view, node, job));
        let already_fenced: Vec<String> = already_fenced.map(|(node, _)| node.clone()).collect();
        let mut decision = FenceDecision::default();
        for (node, job) in &mut self.jobs {
            job.failed_for = job.failed_for.take().or_else(|| view.failed_for(node, job.since));
            let by = view.missed(node);
            // A node that is now without a quorum cannot know whether the others hear the target again.
            let is_missed =
                is_pair(view.voters.len()) || 1 + view.count_voters(by.map(|by| &by.nodes)) >= view.voters.quorum();
            match &mut job.stage {
                FenceStage::Due(_) if already_fenced.contains(node) => {
                    (job.stage, job.announced_at) = (FenceStage::Off(now), now);
                    decision.fenced.push((node.clone(), job.epoch));
                }
                FenceStage::Due(at) if now < *at => {}
                // The script runs, or has just failed, for another resource. Retry later, as if the attempt had been
                // for this resource.
                FenceStage::Due(at) if view.is_script_busy(now, node) => {
                    *at = job.slot.as_mut().map_or(now + view.settings.heartbeat_interval, |slot| next_slot(now, slot));
                }
                // Wait: another node may be fencing the target, or current reports from a quorum are missing.
                FenceStage::Due(at)
                    if by.is_some_and(|by| by.is_being_fenced) || !is_missed || view.reports.is_none() =>
                {
                    *at = now + view.settings.heartbeat_interval
                }
                FenceStage::Due(_) => {
                    (job.stage, job.started_at) = (FenceStage::Running, Some(now));
                    decision.to_fence.push(node.clone());
                }
                FenceStage::Running | FenceStage::Off(_) => {}
            }
        }
        decision
    }

    /// If `node` must be fenced, returns the highest epoch that it may have held.
    fn epoch_to_fence(&self, now: Instant, view: &FenceView<'_>, node: &str) -> Option<u64> {
        let other = self.peers.get(node).filter(|_| self.is_silent(now, view.settings, node))?;
        if is_pair(view.voters.len()) {
            // A peer without a role machine does not announce its shutdown. A holder does not need that announcement:
            // it has the peer's pinned vote, and nothing on the peer would fence it.
            let is_harmless =
                view.left == Some(node) || (view.is_holder && other.only_votes && view.shared.has_shut_down(node));
            // Never fence a peer that was not heard since this daemon started. Two partitioned nodes would otherwise
            // fence each other forever.

            return (other.is_known && !is_harmless).then(|| other.epoch.unwrap_or_default());
        }
        let by = view.missed(node);
        let epoch = other.epoch.into_iter().chain(by.map(|by| by.epoch).filter(|epoch| *epoch > 0)).max()?;
        // Count only recent reports. A voter that reported earlier may have heard the node since, and renewed its lease
        // without this node.
        let sure = view.reliable_reports_since(node, other.silent_since + other.silence_limit(view.settings));
        (1 + sure >= view.voters.quorum()).then_some(epoch)
    }

    /// Whether `node` may still be gone: it is still silent, and the peers' reports do not rule out a quorum that
    /// misses it.
    fn may_be_gone(&self, now: Instant, view: &FenceView<'_>, node: &str) -> bool {
        let reporters = view.count_voters(view.reports.map(|reports| &reports.reporters));
        let heard_by = reporters.saturating_sub(view.count_voters(view.missed(node).map(|by| &by.nodes)));
        let may_miss = view.voters.len().saturating_sub(1 + heard_by);
        self.is_silent(now, view.settings, node) && (is_pair(view.voters.len()) || may_miss >= view.voters.quorum())
    }

    /// Whether `node` was fenced on behalf of another resource and has not been heard since. With more than two nodes,
    /// it may have returned unnoticed, won a new lease and gone missing again. That takes a full lease time from the
    /// start of the script, so later jobs do not count.
    fn is_already_fenced(&self, view: &FenceView<'_>, node: &str, job: &FenceJob) -> bool {
        let Some((call, other)) = view.shared.last_run(view.settings, node).zip(self.peers.get(node)) else {
            return false;
        };
        let is_same_loss = is_pair(view.voters.len()) || job.since <= call.began + view.settings.lease;
        is_same_loss && matches!(call.stage, FenceRunStage::Off(at) if other.silent_since < at)
    }

    fn delay(&self, view: &FenceView<'_>, node: &str) -> Duration {
        let goes_first = view.shared.goes_first(view.me, node);
        // If the peer goes first, it fences this host for a two-node resource, using that resource's times. Wait for
        // that.
        let done_after = view.shared.fences_within(node).filter(|_| goes_first == Some(false));
        let waited = self.peers.get(node).map_or(Duration::ZERO, |other| other.silence_limit(view.settings));
        let peer_delay = done_after.unwrap_or_default().saturating_sub(waited);
        if !is_pair(view.voters.len()) {
            return peer_delay
                + view.settings.heartbeat_interval * FENCE_STAGGER_BEATS * if view.is_holder { 0 } else { view.rank };
        }
        let holds = self.peers.get(node).is_some_and(|other| other.epoch.is_some());
        let steps = match (goes_first, holds, view.is_holder) {
            // Use one order for all resources of the two hosts. Otherwise each host would fence the other for a
            // different resource.
            (Some(is_first), ..) => u32::from(!is_first),
            (None, false, true) => 0,
            (None, false, false) if view.me > node => 2,
            (None, ..) => 1,
        };
        peer_delay.max(head_start(view.settings) * steps)
    }

    /// Two nodes only: returns the nodes that were heard since their fence script started, each once. Their silence was
    /// the only reason for fencing, so the script must be aborted.
    pub(crate) fn take_heard_again(&mut self, settings: &Resource) -> Vec<String> {
        if !is_pair(settings.nodes.len()) {
            return Vec::new();
        }
        let mut back = Vec::new();
        for (node, job) in self.jobs.iter_mut().filter(|(_, job)| job.stage == FenceStage::Running) {
            let answered = self.peers.get(node).map(|other| other.last_heard);
            if job.started_at.take_if(|called| answered > Some(*called)).is_some() {
                back.push(node.clone());
            }
        }
        back
    }

    /// Handles the exit of the fence script. If the node is now off, returns the highest epoch that it may have held.
    pub(crate) fn on_exit(&mut self, now: Instant, node: &str, is_off: bool) -> Option<u64> {
        let job = self.jobs.get_mut(node).filter(|job| job.stage == FenceStage::Running)?;
        if is_off {
            (job.stage, job.announced_at) = (FenceStage::Off(now), now);
            return Some(job.epoch);
        }
        let backoff = FIRST_RETRY_DELAY.saturating_mul(2_u32.saturating_pow(job.failures)).min(MAX_RETRY_DELAY);
        let due = job.slot.as_mut().map_or(now + backoff, |slot| next_slot(now, slot));
        job.stage = FenceStage::Due(due);
        job.failures = job.failures.saturating_add(1);
        None
    }

    /// A call that is due is not made. It moves to this host's next slot, so that it cannot coincide with the other
    /// host's.
    pub(crate) fn postpone(&mut self, now: Instant, node: &str) {
        let Some(job) = self.jobs.get_mut(node) else { return };
        let due = job.slot.as_mut().map_or(now + FIRST_RETRY_DELAY, |slot| next_slot(now, slot));
        (job.stage, job.started_at) = (FenceStage::Due(due), None);
    }

    /// Returns the fenced nodes that peers still report as missed, so that those peers can be notified again.
    pub(crate) fn due_announcements(
        &mut self,
        now: Instant,
        settings: &Resource,
        reports: &MissReports,
    ) -> Vec<(String, u64)> {
        let is_due = |(node, job): &(&String, &mut FenceJob)| {
            let is_missed = reports.missed.get(*node).is_some_and(|by| by.epoch <= job.epoch);
            is_missed
                && matches!(job.stage, FenceStage::Off(_))
                && now.since(job.announced_at) >= settings.heartbeat_interval
        };
        let again = self.jobs.iter_mut().filter(is_due);
        again
            .map(|(node, job)| {
                job.announced_at = now;
                (node.clone(), job.epoch)
            })
            .collect()
    }

    /// A node that must be fenced, and for which all attempts so far have failed.
    pub(crate) fn failing_node(&self) -> Option<&str> {
        let fails =
            |job: &FenceJob| job.failures > 0 && !matches!(job.stage, FenceStage::Off(_)) && self.cut_off.is_none();
        self.jobs.iter().find(|(_, job)| fails(job)).map(|(node, _)| node.as_str())
    }

    /// Like `failing_node`, but for an attempt on behalf of another resource. Returns the node and that resource.
    pub(crate) fn failing_shared(&self) -> Option<(&str, &str)> {
        let mut open = self.jobs.iter().filter(|(_, job)| !matches!(job.stage, FenceStage::Off(_)));
        open.find_map(|(node, job)| Some((node.as_str(), job.failed_for.as_deref()?)))
    }

    /// How much longer than locally configured this node waits before it fences `node`.
    pub(crate) fn extra_wait(&self, settings: &Resource, node: &str) -> Duration {
        self.peers.get(node).map_or(Duration::ZERO, |other| with_drift(other.extra_hold(settings)))
    }

    /// How much later than by the local `lease` `node` would fence this host.
    pub(crate) fn longer_lease(&self, settings: &Resource, node: &str) -> Duration {
        self.peers.get(node).map_or(Duration::ZERO, |other| with_drift(other.longer_lease(settings)))
    }

    /// The time since `node` was last heard; `None` if it was never heard.
    pub(crate) fn silent_for(&self, now: Instant, node: &str) -> Option<Duration> {
        self.peers.get(node).filter(|other| other.is_known).map(|other| now.since(other.last_heard))
    }

    /// Returns `true` only for the first fence attempt since `node` went missing.
    pub(crate) fn mark_attempt_logged(&mut self, node: &str) -> bool {
        self.jobs.get_mut(node).is_some_and(|job| !core::mem::replace(&mut job.logged.attempt, true))
    }

    /// Returns `true` only the first time that fencing is skipped since `node` went missing.
    pub(crate) fn mark_skip_logged(&mut self, node: &str) -> bool {
        self.jobs.get_mut(node).is_some_and(|job| !core::mem::replace(&mut job.logged.skipped, true))
    }

    /// When the running fence script for `node` started; `None` if none runs or the node has been heard since.
    pub(crate) fn started_at(&self, node: &str) -> Option<Instant> {
        self.jobs.get(node).filter(|job| job.stage == FenceStage::Running)?.started_at
    }

    /// The node that is being fenced, and since when. Excludes a node that has been heard since the script started.
    pub(crate) fn in_progress(&self) -> Option<(&str, Instant)> {
        self.jobs.keys().find_map(|node| Some((node.as_str(), self.started_at(node)?)))
    }

    /// A node that was never heard, and is therefore not fenced for its silence. Omits the node that has `left`.
    pub(crate) fn never_heard(&self, left: Option<&str>) -> Option<&str> {
        self.peers
            .iter()
            .find(|(node, other)| !other.is_known && left != Some(node.as_str()))
            .map(|(node, _)| node.as_str())
    }

    /// A node that was fenced and has not been heard since.
    pub(crate) fn fenced_node(&self) -> Option<&str> {
        self.jobs.iter().find(|(_, job)| matches!(job.stage, FenceStage::Off(_))).map(|(node, _)| node.as_str())
    }
}

/// Returns the time of the next attempt after a failure. Both of two nodes use the same intervals, which start at twice
/// the offset between the nodes. They therefore never start the script at the same time, however long it takes to fail.
fn next_slot(now: Instant, (slot, step): &mut (Instant, Duration)) -> Instant {
    while *slot <= now {
        *slot = *slot + *step;
        *step = (*step * 2).min(MAX_RETRY_DELAY.max(*step));
    }
    *slot
}

#[cfg(test)]
mod tests;
