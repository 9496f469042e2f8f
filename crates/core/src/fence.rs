//! Whom the fence script is called for: a node that may hold the lease, has not given it back, and has not been heard for a whole lease by a
//! majority of the nodes. Of two nodes there is no majority without the other: there it is the other one, whatever it held.
//!
//! Every daemon notes who has its vote and when it heard whom, and says with each answer whom it misses (`Fence::missed`). The node that takes
//! over counts that ([`Testimony`]) and decides here. All of it lives in the supervisor, so that a call outlives the tenure that wanted it; nothing
//! of it is on disk.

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

/// After a call that failed there is a pause, twice as long each time: what a switch that restarts takes, and no more lines in the log than are read.
const FIRST_PAUSE: Duration = Duration::from_secs(5);
const LONGEST_PAUSE: Duration = Duration::from_secs(60);
/// A tenure that is awake has a turn at every second heartbeat at least.
const REPORT_BEATS: u32 = 2;
/// Who wakes later than by this part of a lease was asleep, and has heard nobody meanwhile.
const LATE_PARTS: u32 = 8;

/// Whom the other nodes miss, by their last answers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Testimony {
    /// When each has answered last.
    answered: Vec<(String, Instant)>,
    /// Those that say whom they miss.
    witnesses: Vec<String>,
    missed: BTreeMap<String, MissedBy>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct MissedBy {
    /// The highest epoch for which it has got a vote.
    epoch: u64,
    /// Those that say so,
    nodes: Vec<String>,
    /// and those of them that have been in touch with this node for a whole lease. After an outage all miss all.
    sure: Vec<String>,
    is_fenced: bool,
}

/// Another node, as a tenure knows it.
pub(crate) struct Witness<'a> {
    pub(crate) node: &'a str,
    /// Since when there is a connection to it.
    pub(crate) since: Instant,
    pub(crate) answered: Instant,
    /// Its last answer, while it is connected.
    pub(crate) heard: Option<&'a Heard>,
}

impl Testimony {
    /// `voters`: the digest of those that are counted here.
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

            // It would not vote with this node, and the holder may have a majority of the nodes that it counts.
            if heard.counts_others_than(voters) {
                continue;
            }
            testimony.witnesses.extend(heard.misses.is_some().then(|| node.to_string()));
            // Who hears a primary asks at every third heartbeat: by now the others may hear whom they missed then.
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

/// A node of an older version says only for how long its vote is still bound: what is left without a renewal for a whole lease is the time of `stop`.
fn missed_by_older(heard: &Heard, settings: &Resource) -> Vec<Missed> {
    let holder = heard.bound.iter().filter(|_| heard.bound_for <= settings.last_budget());
    holder.map(|node| Missed { node: node.clone(), epoch: heard.epoch, is_fenced: false }).collect()
}

/// Another node, as the supervisor knows it.
#[derive(Debug, Default)]
struct Other {
    /// When it was heard last, or from when on it is listened for.
    heard: Instant,
    /// When it was heard last, if ever.
    answered: Instant,
    /// It has been heard since this daemon began.
    is_known: bool,
    /// It has ended in order, and nothing of it was heard since: it runs nothing.
    has_left: bool,
    /// By its last answer it keeps its vote, and has nothing to stop.
    only_votes: bool,
    /// It has the vote of this node for this epoch, or had it until that ran out, and has not given it back.
    epoch: Option<u64>,
    /// For how long it asked.
    hold: Duration,
}

impl Other {
    /// By how much its times are longer than those of the file here. Of two nodes it goes first by that, while it holds the lease.
    fn longer(&self, settings: &Resource) -> Duration {
        let is_holder = self.epoch.is_some() || !is_pair(settings.nodes.len());
        if is_holder { self.hold.saturating_sub(terms(settings).hold()) } else { Duration::ZERO }
    }

    /// How long it is missed before it may be fenced.
    fn limit(&self, settings: &Resource) -> Duration {
        with_drift(settings.lease + self.longer(settings))
    }
}

/// A node that the script is called for.
#[derive(Debug)]
struct Job {
    epoch: u64,
    /// When it was found to be gone.
    since: Instant,
    stage: Stage,
    /// Calls that have failed.
    failed: u32,
    /// The resource for which a call has failed that would have counted for this one.
    failed_for: Option<String>,
    /// When it was called last, unless the node has been heard since.
    called: Option<Instant>,
    /// What the administrator knows of it.
    told_of: Told,
    /// Of two nodes: when it may be called, and how long after that again.
    slot: Option<(Instant, Duration)>,
    /// When the others were told that it is off.
    told: Instant,
}

/// What the administrator has been told of a node that is missed: each once.
#[derive(Debug, Default)]
struct Told {
    call: bool,
    spared: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// As long as its reasons hold.
    Due(Instant),
    UnderWay,
    /// It was off at this time, for certain.
    Off(Instant),
}

/// What a decision goes by.
#[derive(Debug)]
pub(crate) struct View<'a> {
    pub(crate) me: &'a str,
    pub(crate) settings: &'a Resource,
    /// Those in force.
    pub(crate) voters: &'a Voters,
    pub(crate) testimony: Option<&'a Testimony>,
    /// This node takes over as soon as it can, or has.
    pub(crate) wants: bool,
    /// It holds the lease, or did until nobody heard it any more.
    pub(crate) is_holder: bool,
    /// How many others would take over before it.
    pub(crate) rank: u32,
    pub(crate) rivals: &'a Rivals,
}

impl View<'_> {
    /// Whether the script runs for a node, or has just failed, for any resource that shares it.
    fn is_called(&self, now: Instant, node: &str) -> bool {
        let heartbeat = self.settings.heartbeat_interval;
        self.rivals.call(self.settings, node).is_some_and(|call| match call.stage {
            CallStage::Runs => now.since(call.began) <= self.settings.fence_timeout + heartbeat,
            CallStage::Failed(at) => now.since(at) <= heartbeat * STEP_BEATS,
            CallStage::Off(_) => false,
        })
    }

    /// The resource for which the script that this one shares has failed since then.
    fn failed_for(&self, node: &str, since: Instant) -> Option<String> {
        let call = self.rivals.call(self.settings, node)?;
        matches!(call.stage, CallStage::Failed(at) if at >= since).then(|| call.resource.clone())
    }

    /// What the others say of a node.
    fn missed(&self, node: &str) -> Option<&MissedBy> {
        self.testimony?.missed.get(node)
    }

    /// How many voters are sure that they miss a node, and have not said so before this time.
    fn sure_since(&self, node: &str, since: Instant) -> usize {
        let answered = self.testimony.into_iter().flat_map(|told| &told.answered);
        let is_sure = |witness: &String| self.missed(node).is_some_and(|by| by.sure.contains(witness));
        answered.filter(|(witness, at)| *at >= since && is_sure(witness) && self.voters.contains(witness)).count()
    }

    /// How many of these count. While the nodes are changed a tenure hears some that do not vote here yet.
    fn count(&self, nodes: Option<&Vec<String>>) -> usize {
        nodes.into_iter().flatten().filter(|node| self.voters.contains(node)).count()
    }
}

/// What follows for the nodes that are missed.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Decision {
    /// The script is called for them now.
    pub(crate) calls: Vec<String>,
    /// They have just been turned off for another resource; with the epoch that each has held at most.
    pub(crate) off: Vec<(String, u64)>,
}

#[derive(Debug, Default)]
pub(crate) struct Fence {
    /// Boxed: a map sets room aside for eleven.
    others: BTreeMap<String, Box<Other>>,
    looked: Instant,
    /// When the tenure has testified last.
    told: Instant,
    /// After a silence what comes first may have waited here, as long as this process stood still: what counts comes later.
    trusted_from: Instant,
    jobs: BTreeMap<String, Job>,
    /// Why this host is the one that is cut off, as was found when the script was to be called last.
    pub(crate) cut_off: Option<String>,
}

impl Fence {
    /// The nodes of the configuration. Silence counts from now on.
    pub(crate) fn listen_for(&mut self, now: Instant, me: &str, settings: &Resource) {
        // One that has left the configuration with the vote of this node is waited for like any.
        self.others.retain(|node, other| settings.nodes.contains(node) || other.epoch.is_some());
        for node in settings.nodes.iter().filter(|node| *node != me) {
            self.others.entry(node.clone()).or_insert_with(|| Box::new(Other { heard: now, ..Other::default() }));
        }
    }

    /// A node has said something. `is_idle`: it runs nothing, and wants no vote.
    pub(crate) fn heard(&mut self, at: Instant, node: &str, is_idle: bool) {
        if let Some(other) = self.others.get_mut(node) {
            (other.heard, other.is_known) = (other.heard.max(at), true);
            self.cut_off.take_if(|_| other.answered < at);
            other.answered = other.answered.max(at);
            other.epoch.take_if(|_| is_idle);
        }
    }

    /// Its tenure beats to this node, or says that it ends.
    pub(crate) fn note_end(&mut self, node: &str, has_left: bool) {
        self.others.get_mut(node).into_iter().for_each(|other| other.has_left = has_left);
    }

    /// It has got the vote of this node.
    pub(crate) fn voted(&mut self, node: &str, epoch: u64, hold: Duration) {
        self.others.get_mut(node).into_iter().for_each(|other| (other.epoch, other.hold) = (Some(epoch), hold));
    }

    /// It has given it back, or is off; says whether it was known to have it.
    pub(crate) fn freed(&mut self, node: &str, epoch: u64) -> bool {
        self.others.get_mut(node).is_some_and(|other| other.epoch.take_if(|known| *known <= epoch).is_some())
    }

    /// A pause is over: until now a node may have been away on purpose.
    pub(crate) fn listen_anew(&mut self, now: Instant) {
        self.others.values_mut().for_each(|other| other.heard = now);
    }

    /// The daemon of a node has turned the tenure away: that host is well, whatever its file lacks.
    pub(crate) fn note_refusal(&mut self, now: Instant, is_refused_by: impl Fn(&str) -> bool) {
        self.others.iter_mut().filter(|(node, _)| is_refused_by(node)).for_each(|(_, other)| other.heard = now);
    }

    /// The daemon of a node was heard then, for another resource or too late for this one: its host lives.
    pub(crate) fn note_life(&mut self, at: Instant, node: &str) {
        self.others.get_mut(node).into_iter().for_each(|other| other.heard = other.heard.max(at));
    }

    /// The tenure has had a turn. When others have answered is true however old it is.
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
        // The first one may have waited long for the tenure of the daemon before, which alone has heard the answers meanwhile.
        if self.told == Instant::default() {
            self.wake(now);
        }
        if !self.is_recent(now, settings) {
            self.trusted_from = now + settings.heartbeat_interval;
        }
        self.told = now;
    }

    /// Whether what it has heard may still be so: a calm one does not know.
    pub(crate) fn is_told(&self, now: Instant, settings: &Resource) -> bool {
        now >= self.trusted_from && self.is_recent(now, settings)
    }

    fn is_recent(&self, now: Instant, settings: &Resource) -> bool {
        now.since(self.told) <= settings.heartbeat_interval * REPORT_BEATS
    }

    /// Somebody is to be fenced, or being fenced: that takes a tenure that is awake.
    pub(crate) fn is_busy(&self) -> bool {
        self.jobs.values().any(|job| !matches!(job.stage, Stage::Off(_)))
    }

    /// The resource has been calm, and nobody but a holder speaks to this daemon by itself at every heartbeat.
    pub(crate) fn wake(&mut self, now: Instant) {
        self.others.values_mut().filter(|other| other.epoch.is_none()).for_each(|other| other.heard = now);
    }

    /// Looked at twice in the silence of a node: who was asleep meanwhile notices.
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

    /// Whom this node misses, for those who ask.
    pub(crate) fn missed(&self, now: Instant, settings: &Resource) -> Vec<Missed> {
        let voted = self.others.iter().filter_map(|(node, other)| Some((node, other.epoch?)));
        let missed = voted.filter(|(node, _)| self.is_silent(now, settings, node));
        let is_fenced = |node: &String| self.jobs.get(node).is_some_and(|job| job.stage == Stage::UnderWay);
        missed.map(|(node, epoch)| Missed { node: node.clone(), epoch, is_fenced: is_fenced(node) }).collect()
    }

    /// Whom the script is to be called for now, and who is off without that.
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
            // Who is alone now does not know whether the others hear it again.
            let is_missed =
                is_pair(view.voters.len()) || 1 + view.count(by.map(|by| &by.nodes)) >= view.voters.majority();
            match &mut job.stage {
                Stage::Due(_) if just_off.contains(node) => {
                    (job.stage, job.told) = (Stage::Off(now), now);
                    decision.off.push((node.clone(), job.epoch));
                }
                Stage::Due(at) if now < *at => {}
                // For another resource. If that comes to nothing, it is tried for this one as if it had been tried before.
                Stage::Due(at) if view.is_called(now, node) => {
                    *at = job.slot.as_mut().map_or(now + view.settings.heartbeat_interval, |slot| next_slot(now, slot));
                }
                // It may be by another node.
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

    /// The epoch that a node has held at most, when it is to be fenced.
    fn is_gone(&self, now: Instant, view: &View<'_>, node: &str) -> Option<u64> {
        let other = self.others.get(node).filter(|_| self.is_silent(now, view.settings, node))?;
        if is_pair(view.voters.len()) {
            // Without a tenure it says no last word. A holder does not need one: it has the vote that is kept, and nobody there would turn it off.
            let is_harmless = other.has_left || (view.is_holder && other.only_votes && view.rivals.has_ended(node));
            // Who has just begun and never heard it knows nothing of it: two nodes that are cut off would switch each other off for ever.

            return (other.is_known && !is_harmless).then(|| other.epoch.unwrap_or_default());
        }
        let by = view.missed(node);
        let epoch = other.epoch.into_iter().chain(by.map(|by| by.epoch).filter(|epoch| *epoch > 0)).max()?;
        // One that has said so earlier may have heard it since, and have carried its lease while this node did not.
        let sure = view.sure_since(node, other.heard + other.limit(view.settings));
        (1 + sure >= view.voters.majority()).then_some(epoch)
    }

    /// Whether what was found out before may still be so: nobody says otherwise.
    fn may_be_gone(&self, now: Instant, view: &View<'_>, node: &str) -> bool {
        let witnesses = view.count(view.testimony.map(|told| &told.witnesses));
        let heard_by = witnesses.saturating_sub(view.count(view.missed(node).map(|by| &by.nodes)));
        let may_miss = view.voters.len().saturating_sub(1 + heard_by);
        self.is_silent(now, view.settings, node) && (is_pair(view.voters.len()) || may_miss >= view.voters.majority())
    }

    /// Another resource has had it turned off, and nothing was heard of it since. Of more than two it may have come back unheard, won a new lease, and
    /// be missed for that one: this takes a whole lease from the call.
    fn is_just_off(&self, view: &View<'_>, node: &str, job: &Job) -> bool {
        let Some((call, other)) = view.rivals.call(view.settings, node).zip(self.others.get(node)) else {
            return false;
        };
        let is_same_loss = is_pair(view.voters.len()) || job.since <= call.began + view.settings.lease;
        is_same_loss && matches!(call.stage, CallStage::Off(at) if other.heard < at)
    }

    fn delay(&self, view: &View<'_>, node: &str) -> Duration {
        let goes_first = view.rivals.goes_first(view.me, node);
        // It has this host turned off for a resource of these two alone, by the times of that.
        let done_after = view.rivals.fences_within(node).filter(|_| goes_first == Some(false));
        let its_turn = done_after.unwrap_or_default().saturating_sub(with_drift(view.settings.lease));
        if !is_pair(view.voters.len()) {
            return its_turn
                + view.settings.heartbeat_interval * STEP_BEATS * if view.is_holder { 0 } else { view.rank };
        }
        let holds = self.others.get(node).is_some_and(|other| other.epoch.is_some());
        let steps = match (goes_first, holds, view.is_holder) {
            // For all that it may run, or either would turn the other one off for something else.
            (Some(is_first), ..) => u32::from(!is_first),
            (None, false, true) => 0,
            (None, false, false) if view.me > node => 2,
            (None, ..) => 1,
        };
        its_turn.max(head_start(view.settings) * steps)
    }

    /// Of two nodes the other one was turned off for its silence alone. Those that have been heard since the script was called, each told once: it is not to go on.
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

    /// The script has ended; the epoch that the node has held at most, if it is off.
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

    /// Nodes that are off, and missed by others that have not heard that.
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

    /// A node that is to be fenced, and could not be so far.
    pub(crate) fn fails(&self) -> Option<&str> {
        let fails = |job: &Job| job.failed > 0 && !matches!(job.stage, Stage::Off(_)) && self.cut_off.is_none();
        self.jobs.iter().find(|(_, job)| fails(job)).map(|(node, _)| node.as_str())
    }

    /// The same where the call was that of another resource, with the name of that.
    pub(crate) fn fails_for(&self) -> Option<(&str, &str)> {
        let mut open = self.jobs.iter().filter(|(_, job)| !matches!(job.stage, Stage::Off(_)));
        open.find_map(|(node, job)| Some((node.as_str(), job.failed_for.as_deref()?)))
    }

    /// By how much a node is waited for longer than the file here says.
    pub(crate) fn waits_longer(&self, settings: &Resource, node: &str) -> Duration {
        self.others.get(node).map_or(Duration::ZERO, |other| with_drift(other.longer(settings)))
    }

    /// How long ago a node was heard that has been heard at all.
    pub(crate) fn silent_for(&self, now: Instant, node: &str) -> Option<Duration> {
        self.others.get(node).filter(|other| other.is_known).map(|other| now.since(other.answered))
    }

    /// Whether this is the first time that the script is called for a node since that is missed.
    pub(crate) fn is_first_call(&mut self, node: &str) -> bool {
        self.jobs.get_mut(node).is_some_and(|job| !core::mem::replace(&mut job.told_of.call, true))
    }

    /// Whether this is the first time since then that there is a reason to spare it.
    pub(crate) fn is_spared_first(&mut self, node: &str) -> bool {
        self.jobs.get_mut(node).is_some_and(|job| !core::mem::replace(&mut job.told_of.spared, true))
    }

    /// Since when the script is being called for a node; `None`: it has been heard since.
    pub(crate) fn called(&self, node: &str) -> Option<Instant> {
        self.jobs.get(node).filter(|job| job.stage == Stage::UnderWay)?.called
    }

    /// The node that the script is being called for, and since when; one that has been heard since is spared.
    pub(crate) fn under_way(&self) -> Option<(&str, Instant)> {
        self.jobs.keys().find_map(|node| Some((node.as_str(), self.called(node)?)))
    }

    /// One that was never heard, and is not fenced for its silence.
    pub(crate) fn unknown(&self) -> Option<&str> {
        self.others.iter().find(|(_, other)| !other.is_known && !other.has_left).map(|(node, _)| node.as_str())
    }

    /// A node that the script has turned off, and that has not been heard since.
    pub(crate) fn turned_off(&self) -> Option<&str> {
        self.jobs.iter().find(|(_, job)| matches!(job.stage, Stage::Off(_))).map(|(node, _)| node.as_str())
    }

    /// A node that is off and has not been heard since: of two, it stands for its own vote.
    pub(crate) fn off(&self) -> Option<&str> {
        let left = || self.others.iter().find(|(_, other)| other.has_left).map(|(node, _)| node.as_str());
        self.turned_off().or_else(left)
    }
}

/// When the script is called again that has failed. On both of two nodes in the same steps, and twice as far apart as they are from each other: however long it
/// takes to fail, they never call it at the same time.
fn next_slot(now: Instant, (slot, step): &mut (Instant, Duration)) -> Instant {
    while *slot <= now {
        *slot = *slot + *step;
        *step = (*step * 2).min(LONGEST_PAUSE.max(*step));
    }
    *slot
}

#[cfg(test)]
mod tests;
