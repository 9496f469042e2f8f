//! Decides which nodes to fence. A node is fenced if it may hold the lease, has not released it, and has not been heard
//! by a quorum for a full lease time. With two nodes there is no quorum without the peer, so a silent peer is fenced
//! whether or not it held the lease.
//!
//! Every daemon tracks which node has its vote and when it last heard each node, and lists the nodes that it misses in
//! every reply (`Fence::missed`). The node that takes over counts these reports ([`Testimony`]) and decides here. This
//! state belongs to the supervisor, so that a run of the fence script outlives the role machine that needed it. Nothing
//! is stored on disk.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use crate::config::Resource;
use crate::lease::{Voters, with_drift};
use crate::pair::{STEP_BEATS, head_start, is_fenced_pair, is_pair};
use crate::time::{Duration, Instant};
use crate::timing::terms;
use crate::types::{Role, State};
use crate::wire::peer::Heard;

pub(crate) mod missed;
pub(crate) mod rivals;

pub use missed::Missed;
use rivals::{CallStage, Rivals};

/// Delay after the first failed fence attempt; it doubles with each failure. This gives a restarting power switch time
/// and keeps the log readable.
const FIRST_PAUSE: Duration = Duration::from_secs(5);
const LONGEST_PAUSE: Duration = Duration::from_secs(60);
/// A role machine that is not in steady mode runs a step at least once in this many heartbeats.
const REPORT_BEATS: u32 = 2;
/// If a timer fires more than `lease` divided by this value late, this process was stalled and could not hear any node
/// meanwhile.
const LATE_PARTS: u32 = 8;

/// The nodes that the peers miss, according to their latest replies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Testimony {
    /// The time of each peer's latest reply.
    answered: Vec<(String, Instant)>,
    /// The peers whose replies include a list of missed nodes.
    witnesses: Vec<String>,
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
    sure: Vec<String>,
    is_fenced: bool,
}

/// The role machine's view of one peer.
pub(crate) struct Witness<'a> {
    pub(crate) node: &'a str,
    /// When the connection to the peer was established.
    pub(crate) since: Instant,
    pub(crate) answered: Instant,
    /// The peer's latest reply, while it is connected.
    pub(crate) heard: Option<&'a Heard>,
}

impl Testimony {
    /// Collects the peers' reports. `voters` is the digest of this node's voter set.
    pub(crate) fn of<'a>(
        now: Instant,
        settings: &Resource,
        voters: u64,
        others: impl Iterator<Item = Witness<'a>>,
    ) -> Self {
        let mut testimony = Self::default();

        for Witness { node, since, answered, heard } in others {
            testimony.answered.push((node.to_string(), answered));
            let Some(heard) = heard else { continue };

            // This peer uses another voter set. It would not vote with this node, and the holder may have a quorum in
            // that set.
            if heard.counts_others_than(voters) {
                continue;
            }
            testimony.witnesses.extend(heard.misses.is_some().then(|| node.to_string()));
            // Ignore old replies. A node that hears a primary polls only every third heartbeat, and the peer may have
            // heard the missed node since.
            if now.since(answered) > settings.heartbeat_interval * 3 / 2 {
                continue;
            }
            for missed in heard.misses.clone().unwrap_or_else(|| missed_by_older(heard, settings)) {
                let by = testimony.missed.entry(missed.node).or_default();
                by.epoch = by.epoch.max(missed.epoch);
                by.nodes.push(node.to_string());
                by.sure.extend((now.since(since) >= settings.lease).then(|| node.to_string()));
                by.is_fenced |= missed.is_fenced;
            }
        }
        testimony
    }
}

/// Derives the missed nodes from the reply of an older version, which reports only how long its vote stays bound. After
/// a full lease time without a renewal, at most the stop budget remains.
fn missed_by_older(heard: &Heard, settings: &Resource) -> Vec<Missed> {
    let holder = heard.bound.iter().filter(|_| heard.bound_for <= settings.last_budget());
    holder.map(|node| Missed { node: node.clone(), epoch: heard.epoch, is_fenced: false }).collect()
}

/// The fencing state of one peer.
#[derive(Debug, Default)]
struct Other {
    /// The start of the peer's silence: when it was last heard, or when this node began to listen for it.
    heard: Instant,
    /// When the peer was really last heard, if ever.
    answered: Instant,
    /// The peer has been heard since this daemon started.
    is_known: bool,
    /// The peer shut down in order and has not been heard since, so it runs nothing.
    has_left: bool,
    /// According to its latest reply, the peer has pinned its vote and has nothing to stop.
    only_votes: bool,
    /// The epoch for which the peer got this node's vote and has not released it. The vote may have expired since.
    epoch: Option<u64>,
    /// The hold that the peer requested.
    hold: Duration,
}

impl Other {
    /// How much the peer's hold exceeds the locally configured one. With two nodes this counts only while the peer
    /// holds the lease, so that the holder fences first.
    fn longer(&self, settings: &Resource) -> Duration {
        let is_holder = self.epoch.is_some() || !is_pair(settings.nodes.len());
        if is_holder { self.hold.saturating_sub(terms(settings).hold()) } else { Duration::ZERO }
    }

    /// How long the peer must be silent before it may be fenced.
    fn limit(&self, settings: &Resource) -> Duration {
        with_drift(settings.lease + self.longer(settings))
    }
}

/// The fencing of one node: pending, running or completed.
#[derive(Debug)]
struct Job {
    epoch: u64,
    /// When the node was found to be gone.
    since: Instant,
    stage: Stage,
    /// The number of failed attempts.
    failed: u32,
    /// The resource whose failed run of the shared fence script would have counted for this resource too.
    failed_for: Option<String>,
    /// When the script was last started; cleared if the node is heard after that.
    called: Option<Instant>,
    /// The events already logged for this job.
    told_of: Told,
    /// Two nodes only: the time slot in which the script may run, and the interval to the next slot.
    slot: Option<(Instant, Duration)>,
    /// When the peers were last notified that the node is fenced.
    told: Instant,
}

/// The events already logged about a missed node. Each is logged only once.
#[derive(Debug, Default)]
struct Told {
    call: bool,
    spared: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The script will run at this time, if the reasons for fencing still apply.
    Due(Instant),
    UnderWay,
    /// The node was confirmed to be off at this time.
    Off(Instant),
}

/// The inputs of a fencing decision.
#[derive(Debug)]
pub(crate) struct View<'a> {
    pub(crate) me: &'a str,
    pub(crate) settings: &'a Resource,
    /// The active voter set.
    pub(crate) voters: &'a Voters,
    pub(crate) testimony: Option<&'a Testimony>,
    /// This node is primary, or will take over as soon as it can.
    pub(crate) wants: bool,
    /// This node holds the lease, or held it until the other nodes stopped hearing it.
    pub(crate) is_holder: bool,
    /// How many other nodes would take over before this one.
    pub(crate) rank: u32,
    pub(crate) rivals: &'a Rivals,
}

impl View<'_> {
    /// Whether the fence script is running for `node`, or has just failed, on behalf of any resource that shares the
    /// script.
    fn is_called(&self, now: Instant, node: &str) -> bool {
        let heartbeat = self.settings.heartbeat_interval;
        self.rivals.call(self.settings, node).is_some_and(|call| match call.stage {
            CallStage::Runs => now.since(call.began) <= self.settings.fence_timeout + heartbeat,
            CallStage::Failed(at) => now.since(at) <= heartbeat * STEP_BEATS,
            CallStage::Off(_) => false,
        })
    }

    /// The resource whose run of the shared fence script for `node` failed at or after `since`.
    fn failed_for(&self, node: &str, since: Instant) -> Option<String> {
        let call = self.rivals.call(self.settings, node)?;
        matches!(call.stage, CallStage::Failed(at) if at >= since).then(|| call.resource.clone())
    }

    /// The peers' reports about `node`.
    fn missed(&self, node: &str) -> Option<&MissedBy> {
        self.testimony?.missed.get(node)
    }

    /// How many voters reliably report `node` as missed, in a reply received at or after `since`.
    fn sure_since(&self, node: &str, since: Instant) -> usize {
        let answered = self.testimony.into_iter().flat_map(|told| &told.answered);
        let is_sure = |witness: &String| self.missed(node).is_some_and(|by| by.sure.contains(witness));
        answered.filter(|(witness, at)| *at >= since && is_sure(witness) && self.voters.contains(witness)).count()
    }

    /// How many of `nodes` are voters. During a membership change, the role machine also hears nodes that are not yet
    /// voters here.
    fn count(&self, nodes: Option<&Vec<String>>) -> usize {
        nodes.into_iter().flatten().filter(|node| self.voters.contains(node)).count()
    }
}

/// The result of a fencing decision.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Decision {
    /// The nodes for which the fence script must be run now.
    pub(crate) calls: Vec<String>,
    /// The nodes that were just fenced on behalf of another resource, each with the highest epoch that it may have
    /// held.
    pub(crate) off: Vec<(String, u64)>,
}

#[derive(Debug, Default)]
pub(crate) struct Fence {
    /// The values are boxed because a `BTreeMap` node reserves space for eleven entries.
    others: BTreeMap<String, Box<Other>>,
    looked: Instant,
    /// When the role machine last delivered the peers' replies.
    told: Instant,
    /// Replies count only from this time on. The first replies after a gap may have been queued for as long as this
    /// process was stalled.
    trusted_from: Instant,
    jobs: BTreeMap<String, Job>,
    /// Why this host itself appears to be cut off, as found by the check before the latest fence attempt.
    pub(crate) cut_off: Option<String>,
}

impl Fence {
    /// Starts tracking the configured nodes. The silence of a new node counts from `now`.
    pub(crate) fn listen_for(&mut self, now: Instant, me: &str, settings: &Resource) {
        // Keep tracking a node that was removed from the configuration while it had this node's vote.
        self.others.retain(|node, other| settings.nodes.contains(node) || other.epoch.is_some());
        for node in settings.nodes.iter().filter(|node| *node != me) {
            self.others.entry(node.clone()).or_insert_with(|| Box::new(Other { heard: now, ..Other::default() }));
        }
    }

    /// Records a message from `node`. `is_idle` means that the node runs nothing and requests no vote.
    pub(crate) fn heard(&mut self, at: Instant, node: &str, is_idle: bool) {
        if let Some(other) = self.others.get_mut(node) {
            (other.heard, other.is_known) = (other.heard.max(at), true);
            self.cut_off.take_if(|_| other.answered < at);
            other.answered = other.answered.max(at);
            other.epoch.take_if(|_| is_idle);
        }
    }

    /// Records whether `node` has announced its shutdown (`true`) or is sending heartbeats (`false`).
    pub(crate) fn note_end(&mut self, node: &str, has_left: bool) {
        self.others.get_mut(node).into_iter().for_each(|other| other.has_left = has_left);
    }

    /// Records that `node` got this node's vote.
    pub(crate) fn voted(&mut self, node: &str, epoch: u64, hold: Duration) {
        self.others.get_mut(node).into_iter().for_each(|other| (other.epoch, other.hold) = (Some(epoch), hold));
    }

    /// Records that `node` released the vote or was fenced. Returns whether it was known to have the vote, for `epoch`
    /// or an earlier one.
    pub(crate) fn freed(&mut self, node: &str, epoch: u64) -> bool {
        self.others.get_mut(node).is_some_and(|other| other.epoch.take_if(|known| *known <= epoch).is_some())
    }

    /// Restarts the silence timer of every peer, for example after a pause, during which a node may have been down on
    /// purpose.
    pub(crate) fn listen_anew(&mut self, now: Instant) {
        self.others.values_mut().for_each(|other| other.heard = now);
    }

    /// Restarts the silence timer of peers whose daemon refused our session. Such a host is alive, whatever its
    /// configuration lacks.
    pub(crate) fn note_refusal(&mut self, now: Instant, is_refused_by: impl Fn(&str) -> bool) {
        self.others.iter_mut().filter(|(node, _)| is_refused_by(node)).for_each(|(_, other)| other.heard = now);
    }

    /// Records that the host of `node` was alive at `at`: its daemon was heard for another resource, or too late for
    /// this one.
    pub(crate) fn note_life(&mut self, at: Instant, node: &str) {
        self.others.get_mut(node).into_iter().for_each(|other| other.heard = other.heard.max(at));
    }

    /// Records the peers' replies after a step of the role machine. The time of a reply stays valid however old it is.
    pub(crate) fn note_answers<'a>(
        &mut self,
        now: Instant,
        settings: &Resource,
        others: impl Iterator<Item = Witness<'a>>,
    ) {
        for Witness { node, answered, heard, .. } in others {
            if let Some((other, heard)) = self.others.get_mut(node).zip(heard) {
                other.only_votes = heard.bound_kept && (heard.role == Role::Init || heard.state == State::Stopped);
            }
            self.heard(answered, node, false);
        }
        // The first step may have waited long for the previous daemon's role machine, which alone received the replies
        // meanwhile.
        if self.told == Instant::default() {
            self.wake(now);
        }
        if !self.is_recent(now, settings) {
            self.trusted_from = now + settings.heartbeat_interval;
        }
        self.told = now;
    }

    /// Whether the role machine's view of the peers is current enough to use. It is not updated in steady mode.
    pub(crate) fn is_told(&self, now: Instant, settings: &Resource) -> bool {
        now >= self.trusted_from && self.is_recent(now, settings)
    }

    fn is_recent(&self, now: Instant, settings: &Resource) -> bool {
        now.since(self.told) <= settings.heartbeat_interval * REPORT_BEATS
    }

    /// Whether fencing is pending or running. The role machine must then stay out of steady mode.
    pub(crate) fn is_busy(&self) -> bool {
        self.jobs.values().any(|job| !matches!(job.stage, Stage::Off(_)))
    }

    /// Restarts the silence timers when steady mode ends, except for nodes that have our vote. Only a holder contacts
    /// this daemon at every heartbeat by itself.
    pub(crate) fn wake(&mut self, now: Instant) {
        self.others.values_mut().filter(|other| other.epoch.is_none()).for_each(|other| other.heard = now);
    }

    /// The time of the next check. A peer's silence is checked halfway and at its limit, so that this process notices
    /// if it was stalled meanwhile.
    fn next_look(&self, settings: &Resource) -> Option<Instant> {
        let matters = |other: &&Other| other.epoch.is_some() || is_fenced_pair(settings);
        let looks = self.others.values().map(Box::as_ref).filter(matters).flat_map(|other| {
            let limit = other.limit(settings);
            [other.heard + limit / 2, other.heard + limit]
        });
        looks.filter(|at| *at > self.looked).min()
    }

    pub(crate) fn deadline(&self, settings: &Resource) -> Option<Instant> {
        let due = self.jobs.values().filter_map(|job| match job.stage {
            Stage::Due(at) => Some(at),
            Stage::UnderWay | Stage::Off(_) => None,
        });
        due.chain(self.next_look(settings)).min()
    }

    fn was_asleep(&self, now: Instant, settings: &Resource) -> bool {
        self.deadline(settings).is_some_and(|due| now.since(due) > settings.lease / LATE_PARTS)
    }

    fn is_silent(&self, now: Instant, settings: &Resource, node: &str) -> bool {
        self.others.get(node).is_some_and(|other| now.since(other.heard) >= other.limit(settings))
            && !self.was_asleep(now, settings)
    }

    /// The nodes that this node misses, for its replies to peers.
    pub(crate) fn missed(&self, now: Instant, settings: &Resource) -> Vec<Missed> {
        let voted = self.others.iter().filter_map(|(node, other)| Some((node, other.epoch?)));
        let missed = voted.filter(|(node, _)| self.is_silent(now, settings, node));
        let is_fenced = |node: &String| self.jobs.get(node).is_some_and(|job| job.stage == Stage::UnderWay);
        missed.map(|(node, epoch)| Missed { node: node.clone(), epoch, is_fenced: is_fenced(node) }).collect()
    }

    /// Decides for which nodes the fence script must run now, and which nodes are already fenced on behalf of another
    /// resource.
    pub(crate) fn decide(&mut self, now: Instant, view: &View<'_>) -> Decision {
        if self.was_asleep(now, view.settings) {
            self.listen_anew(now);
        }
        self.looked = now;
        let mut jobs = core::mem::take(&mut self.jobs);
        jobs.retain(|node, job| match job.stage {
            Stage::UnderWay => true,
            Stage::Off(at) => self.others.get(node).is_some_and(|other| other.heard <= at),
            Stage::Due(_) => view.wants && self.may_be_gone(now, view, node),
        });
        self.jobs = jobs;
        for node in view.voters.iter().filter(|node| view.wants && *node != view.me) {
            if let Some(epoch) = self.is_gone(now, view, node).filter(|_| !self.jobs.contains_key(node)) {
                let due = now + self.delay(view, node);
                let slot = is_pair(view.voters.len()).then(|| (due, head_start(view.settings) * 2));
                let (stage, told_of) = (Stage::Due(due), Told::default());
                self.jobs.insert(
                    node.to_string(),
                    Job {
                        epoch,
                        since: now,
                        stage,
                        failed: 0,
                        failed_for: None,
                        told: now,
                        called: None,
                        told_of,
                        slot,
                    },
                );
            }
        }
        let just_off = self.jobs.iter().filter(|(node, job)| self.is_just_off(view, node, job));
        let just_off: Vec<String> = just_off.map(|(node, _)| node.clone()).collect();
        let mut decision = Decision::default();
        for (node, job) in &mut self.jobs {
            job.failed_for = job.failed_for.take().or_else(|| view.failed_for(node, job.since));
            let by = view.missed(node);
            // A node that is now without a quorum cannot know whether the others hear the target again.
            let is_missed =
                is_pair(view.voters.len()) || 1 + view.count(by.map(|by| &by.nodes)) >= view.voters.majority();
            match &mut job.stage {
                Stage::Due(_) if just_off.contains(node) => {
                    (job.stage, job.told) = (Stage::Off(now), now);
                    decision.off.push((node.clone(), job.epoch));
                }
                Stage::Due(at) if now < *at => {}
                // The script runs, or has just failed, for another resource. Retry later, as if the attempt had been
                // for this resource.
                Stage::Due(at) if view.is_called(now, node) => {
                    *at = job.slot.as_mut().map_or(now + view.settings.heartbeat_interval, |slot| next_slot(now, slot));
                }
                // Wait: another node may be fencing the target, or current reports from a quorum are missing.
                Stage::Due(at) if by.is_some_and(|by| by.is_fenced) || !is_missed || view.testimony.is_none() => {
                    *at = now + view.settings.heartbeat_interval
                }
                Stage::Due(_) => {
                    (job.stage, job.called) = (Stage::UnderWay, Some(now));
                    decision.calls.push(node.clone());
                }
                Stage::UnderWay | Stage::Off(_) => {}
            }
        }
        decision
    }

    /// If `node` must be fenced, returns the highest epoch that it may have held.
    fn is_gone(&self, now: Instant, view: &View<'_>, node: &str) -> Option<u64> {
        let other = self.others.get(node).filter(|_| self.is_silent(now, view.settings, node))?;
        if is_pair(view.voters.len()) {
            // A peer without a role machine does not announce its shutdown. A holder does not need that announcement:
            // it has the peer's pinned vote, and nothing on the peer would fence it.
            let is_harmless = other.has_left || (view.is_holder && other.only_votes && view.rivals.has_ended(node));
            // Never fence a peer that was not heard since this daemon started. Two partitioned nodes would otherwise
            // fence each other forever.

            return (other.is_known && !is_harmless).then(|| other.epoch.unwrap_or_default());
        }
        let by = view.missed(node);
        let epoch = other.epoch.into_iter().chain(by.map(|by| by.epoch).filter(|epoch| *epoch > 0)).max()?;
        // Count only recent reports. A voter that reported earlier may have heard the node since, and renewed its lease
        // without this node.
        let sure = view.sure_since(node, other.heard + other.limit(view.settings));
        (1 + sure >= view.voters.majority()).then_some(epoch)
    }

    /// Whether `node` may still be gone: it is still silent, and the peers' reports do not rule out a quorum that
    /// misses it.
    fn may_be_gone(&self, now: Instant, view: &View<'_>, node: &str) -> bool {
        let witnesses = view.count(view.testimony.map(|told| &told.witnesses));
        let heard_by = witnesses.saturating_sub(view.count(view.missed(node).map(|by| &by.nodes)));
        let may_miss = view.voters.len().saturating_sub(1 + heard_by);
        self.is_silent(now, view.settings, node) && (is_pair(view.voters.len()) || may_miss >= view.voters.majority())
    }

    /// Whether `node` was fenced on behalf of another resource and has not been heard since. With more than two nodes,
    /// it may have returned unnoticed, won a new lease and gone missing again. That takes a full lease time from the
    /// start of the script, so later jobs do not count.
    fn is_just_off(&self, view: &View<'_>, node: &str, job: &Job) -> bool {
        let Some((call, other)) = view.rivals.call(view.settings, node).zip(self.others.get(node)) else {
            return false;
        };
        let is_same_loss = is_pair(view.voters.len()) || job.since <= call.began + view.settings.lease;
        is_same_loss && matches!(call.stage, CallStage::Off(at) if other.heard < at)
    }

    fn delay(&self, view: &View<'_>, node: &str) -> Duration {
        let goes_first = view.rivals.goes_first(view.me, node);
        // If the peer goes first, it fences this host for a two-node resource, using that resource's times. Wait for
        // that.
        let done_after = view.rivals.fences_within(node).filter(|_| goes_first == Some(false));
        let its_turn = done_after.unwrap_or_default().saturating_sub(with_drift(view.settings.lease));
        if !is_pair(view.voters.len()) {
            return its_turn
                + view.settings.heartbeat_interval * STEP_BEATS * if view.is_holder { 0 } else { view.rank };
        }
        let holds = self.others.get(node).is_some_and(|other| other.epoch.is_some());
        let steps = match (goes_first, holds, view.is_holder) {
            // Use one order for all resources of the two hosts. Otherwise each host would fence the other for a
            // different resource.
            (Some(is_first), ..) => u32::from(!is_first),
            (None, false, true) => 0,
            (None, false, false) if view.me > node => 2,
            (None, ..) => 1,
        };
        its_turn.max(head_start(view.settings) * steps)
    }

    /// Two nodes only: returns the nodes that were heard since their fence script started, each once. Their silence was
    /// the only reason for fencing, so the script must be aborted.
    pub(crate) fn heard_since(&mut self, settings: &Resource) -> Vec<String> {
        if !is_pair(settings.nodes.len()) {
            return Vec::new();
        }
        let mut back = Vec::new();
        for (node, job) in self.jobs.iter_mut().filter(|(_, job)| job.stage == Stage::UnderWay) {
            let answered = self.others.get(node).map(|other| other.answered);
            if job.called.take_if(|called| answered > Some(*called)).is_some() {
                back.push(node.clone());
            }
        }
        back
    }

    /// Handles the exit of the fence script. If the node is now off, returns the highest epoch that it may have held.
    pub(crate) fn on_exit(&mut self, now: Instant, node: &str, is_off: bool) -> Option<u64> {
        let job = self.jobs.get_mut(node).filter(|job| job.stage == Stage::UnderWay)?;
        if is_off {
            (job.stage, job.told) = (Stage::Off(now), now);
            return Some(job.epoch);
        }
        let pause = FIRST_PAUSE.saturating_mul(2_u32.saturating_pow(job.failed)).min(LONGEST_PAUSE);
        let due = job.slot.as_mut().map_or(now + pause, |slot| next_slot(now, slot));
        job.stage = Stage::Due(due);
        job.failed = job.failed.saturating_add(1);
        None
    }

    /// A call that is due is not made. It moves to this host's next slot, so that it cannot coincide with the other host's.
    pub(crate) fn postpone(&mut self, now: Instant, node: &str) {
        let Some(job) = self.jobs.get_mut(node) else { return };
        let due = job.slot.as_mut().map_or(now + FIRST_PAUSE, |slot| next_slot(now, slot));
        (job.stage, job.called) = (Stage::Due(due), None);
    }

    /// Returns the fenced nodes that peers still report as missed, so that those peers can be notified again.
    pub(crate) fn tell_again(&mut self, now: Instant, settings: &Resource, told: &Testimony) -> Vec<(String, u64)> {
        let is_due = |(node, job): &(&String, &mut Job)| {
            let is_missed = told.missed.get(*node).is_some_and(|by| by.epoch <= job.epoch);
            is_missed && matches!(job.stage, Stage::Off(_)) && now.since(job.told) >= settings.heartbeat_interval
        };
        let again = self.jobs.iter_mut().filter(is_due);
        again
            .map(|(node, job)| {
                job.told = now;
                (node.clone(), job.epoch)
            })
            .collect()
    }

    /// A node that must be fenced, and for which all attempts so far have failed.
    pub(crate) fn fails(&self) -> Option<&str> {
        let fails = |job: &Job| job.failed > 0 && !matches!(job.stage, Stage::Off(_)) && self.cut_off.is_none();
        self.jobs.iter().find(|(_, job)| fails(job)).map(|(node, _)| node.as_str())
    }

    /// Like `fails`, but for an attempt on behalf of another resource. Returns the node and that resource.
    pub(crate) fn fails_for(&self) -> Option<(&str, &str)> {
        let mut open = self.jobs.iter().filter(|(_, job)| !matches!(job.stage, Stage::Off(_)));
        open.find_map(|(node, job)| Some((node.as_str(), job.failed_for.as_deref()?)))
    }

    /// How much longer than locally configured this node waits before it fences `node`.
    pub(crate) fn waits_longer(&self, settings: &Resource, node: &str) -> Duration {
        self.others.get(node).map_or(Duration::ZERO, |other| with_drift(other.longer(settings)))
    }

    /// The time since `node` was last heard; `None` if it was never heard.
    pub(crate) fn silent_for(&self, now: Instant, node: &str) -> Option<Duration> {
        self.others.get(node).filter(|other| other.is_known).map(|other| now.since(other.answered))
    }

    /// Returns `true` only for the first fence attempt since `node` went missing.
    pub(crate) fn is_first_call(&mut self, node: &str) -> bool {
        self.jobs.get_mut(node).is_some_and(|job| !core::mem::replace(&mut job.told_of.call, true))
    }

    /// Returns `true` only the first time that fencing is skipped since `node` went missing.
    pub(crate) fn is_spared_first(&mut self, node: &str) -> bool {
        self.jobs.get_mut(node).is_some_and(|job| !core::mem::replace(&mut job.told_of.spared, true))
    }

    /// When the running fence script for `node` started; `None` if none runs or the node has been heard since.
    pub(crate) fn called(&self, node: &str) -> Option<Instant> {
        self.jobs.get(node).filter(|job| job.stage == Stage::UnderWay)?.called
    }

    /// The node that is being fenced, and since when. Excludes a node that has been heard since the script started.
    pub(crate) fn under_way(&self) -> Option<(&str, Instant)> {
        self.jobs.keys().find_map(|node| Some((node.as_str(), self.called(node)?)))
    }

    /// A node that was never heard, and is therefore not fenced for its silence.
    pub(crate) fn unknown(&self) -> Option<&str> {
        self.others.iter().find(|(_, other)| !other.is_known && !other.has_left).map(|(node, _)| node.as_str())
    }

    /// A node that was fenced and has not been heard since.
    pub(crate) fn turned_off(&self) -> Option<&str> {
        self.jobs.iter().find(|(_, job)| matches!(job.stage, Stage::Off(_))).map(|(node, _)| node.as_str())
    }

    /// A node that was fenced or shut down in order, and has not been heard since. With two nodes, its vote is assumed.
    pub(crate) fn off(&self) -> Option<&str> {
        let left = || self.others.iter().find(|(_, other)| other.has_left).map(|(node, _)| node.as_str());
        self.turned_off().or_else(left)
    }
}

/// Returns the time of the next attempt after a failure. Both of two nodes use the same intervals, which start at twice
/// the offset between the nodes. They therefore never start the script at the same time, however long it takes to fail.
fn next_slot(now: Instant, (slot, step): &mut (Instant, Duration)) -> Instant {
    while *slot <= now {
        *slot = *slot + *step;
        *step = (*step * 2).min(LONGEST_PAUSE.max(*step));
    }
    *slot
}

#[cfg(test)]
mod tests;
