//! Decides which node sends an alert to one receiver, and when.
//!
//! Every node surveys the cluster, and compares the [`Fact`]s with the [`Record`] of the last alert. The nodes copy
//! that record from each other, so any of them can continue. No quorum is needed, because its loss must be reported
//! too. The first node whose deliveries work is the sender. It announces each alert for one survey before it sends it,
//! so two nodes that reach each other never both send.

mod migrate;
pub mod standbys;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::time::{Duration, Instant};

/// The time after which an ordinary change counts as lasting. A switchover or an `apply` takes less.
pub const LASTING: Duration = Duration::from_secs(20);
/// How long the cluster must be well before the all-clear.
const ALL_CLEAR: Duration = Duration::from_secs(5);
/// The time for hosts to boot together, and for the copies of a returned host to catch up.
const RECOVERY: Duration = Duration::from_secs(2 * 60);
/// The time that each earlier node gets to report an urgent fact. It may be up, and still never send.
const TURN: Duration = Duration::from_secs(30);
/// The pause after a failed delivery grows by the first value, up to the second.
const RETRY_STEP: Duration = Duration::from_secs(5);
const MAX_RETRY: Duration = Duration::from_secs(60);
/// Bad news within this time after the last alert is a relapse, unless it only adds to a problem that has not ended.
const RELAPSE_WINDOW: Duration = Duration::from_secs(10 * 60);
/// Each relapse after the first delays good news by the first value, up to the second.
const RELAPSE_STEP: Duration = Duration::from_secs(60);
const MAX_RELAPSE_DELAY: Duration = Duration::from_secs(5 * 60);
/// The time after which the mere end of a detail is reported. The causes of one outage often take turns.
const OUTDATED_DETAIL: Duration = Duration::from_secs(5 * 60);

/// The identity of a problem. The names are exchanged between nodes, and stored.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Fact {
    /// No node hears this node.
    Absent(String),
    /// This resource does not serve its clients.
    Outage(String),
    /// The outage of this resource is total. A failing resource may still serve some clients.
    Down(String),
    /// This node is drained.
    Drained(String),
    /// A resource, and its standby that is not ready.
    NotReady(String, String),
    /// A resource, or else the cluster, has at least this many other problems.
    Problems(Option<String>, usize),
    /// The hash of a statement in an alert, such as a kind of problem or where the resources run. A detail corrects an
    /// alert, but never causes the first one.
    Detail(u64),
}

impl Fact {
    const fn is_urgent(&self) -> bool {
        matches!(self, Self::Absent(_) | Self::Outage(_))
    }

    const fn is_outage(&self) -> bool {
        matches!(self, Self::Outage(_) | Self::Down(_))
    }

    const fn is_detail(&self) -> bool {
        matches!(self, Self::Detail(_))
    }
}

/// The circumstances of a fact in one survey.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sighting {
    /// How long the fact must last to cause an alert.
    pub delay: Duration,
    /// The cluster is ending this outage by itself. The result gets its own alert.
    pub is_passing: bool,
    /// The fact is normal while the hosts start.
    pub is_normal_at_start: bool,
}

/// The last alert that the receiver got.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    /// Counts the alerts. The record with the highest serial is the current one.
    serial: u64,
    unix_ms: u64,
    /// The problems that the alert has shown. Empty after an all-clear.
    facts: BTreeSet<Fact>,
    /// Only for `migrate`, which empties it.
    early: BTreeSet<Fact>,
    /// The outages that the alert has shown as a takeover in progress. They cause another alert if they last.
    passing: BTreeSet<Fact>,
    /// The details that the alert has shown.
    details: BTreeSet<Fact>,
    /// The problems that caused the last bad news, and the number of relapses in a row.
    raised: BTreeSet<Fact>,
    relapses: u32,
}

impl Record {
    /// Whether the alert has reported this fact as lasting.
    pub fn covers(&self, fact: &Fact) -> bool {
        self.facts.contains(fact) || self.details.contains(fact)
    }

    /// All that the alert has shown. The end of each of these facts needs another alert.
    fn shown(&self) -> impl Iterator<Item = &Fact> {
        self.facts.iter().chain(&self.passing).chain(&self.details)
    }

    fn is_all_clear(&self) -> bool {
        self.shown().next().is_none()
    }

    /// The additional time for which a problem that keeps returning must be gone.
    pub fn relapse_delay(&self) -> Duration {
        RELAPSE_STEP.saturating_mul(self.relapses.saturating_sub(1)).min(MAX_RELAPSE_DELAY)
    }
}

/// The state that a node shows to the others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Note {
    /// The newest record that the node knows.
    pub record: Record,
    /// The node has announced an alert, or is delivering it.
    pub is_sending: bool,
    /// Why the node could not deliver an alert that the receiver still lacks.
    pub failure: Option<String>,
}

/// Another node that is up and may send to the same receiver.
#[derive(Clone, Debug)]
pub struct Peer {
    /// The node comes before this one in the order of senders.
    pub is_earlier: bool,
    /// The default if the node could not be asked.
    pub note: Note,
}

#[derive(Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Idle,
    Announced,
    Delivering(Record),
}

/// The recent past of one fact.
#[derive(Debug, Default)]
struct Track {
    /// Grows while the fact is present, and shrinks half as fast while it is not. A fact that comes and goes quickly
    /// therefore becomes lasting too.
    age: Duration,
    /// `None` while the fact is present.
    gone_since: Option<Instant>,
    /// A recent alert has reported the fact. A later one may lack it, such as that of the other side of a partition.
    was_reported: bool,
}

#[derive(Debug)]
struct Failure {
    why: String,
    count: u32,
    retry_at: Instant,
}

/// One node's state for one receiver.
#[derive(Debug, Default)]
pub struct Alerter {
    record: Record,
    phase: Phase,
    failure: Option<Failure>,
    present: BTreeMap<Fact, Sighting>,
    tracks: BTreeMap<Fact, Track>,
    surveyed_at: Instant,
    well_since: Option<Instant>,
    /// The end of the time for the hosts to start. It ends early once the cluster is well.
    starts_until: Instant,
}

impl Alerter {
    /// `record` is the one that this node has stored.
    pub fn new(now: Instant, record: Record) -> Self {
        Self { record: migrate::record(record), surveyed_at: now, starts_until: now + RECOVERY, ..Self::default() }
    }

    /// The state for the other nodes.
    pub fn note(&self) -> Note {
        let failure = self.failure.as_ref().map(|failure| failure.why.clone());
        Note { record: self.record.clone(), is_sending: self.phase != Phase::Idle, failure }
    }

    /// Whether an alert only waits for the next survey.
    pub fn has_announced(&self) -> bool {
        self.phase == Phase::Announced
    }

    /// Whether this node has failed to deliver an alert that the receiver still lacks.
    pub const fn has_failed(&self) -> bool {
        self.failure.is_some()
    }

    /// Whether the receiver knows the present state, so that surveys may be rare.
    pub fn is_settled(&self) -> bool {
        self.failure.is_none() && self.ended().is_empty() && self.present.keys().all(|fact| self.record.covers(fact))
    }

    /// Takes the result of a survey that began after the previous call. If it returns a record, deliver the surveyed
    /// state and call [`on_delivery`](Self::on_delivery).
    pub fn on_survey(
        &mut self,
        now: Instant,
        unix_ms: u64,
        present: BTreeMap<Fact, Sighting>,
        peers: &[Peer],
    ) -> Option<Record> {
        for Peer { note, .. } in peers {
            if (note.record.serial, note.record.unix_ms) > (self.record.serial, self.record.unix_ms) {
                (self.record, self.failure) = (migrate::record(note.record.clone()), None);
            }
        }
        self.track(now, present);
        if matches!(self.phase, Phase::Delivering(_)) {
            return None;
        }
        if !self.is_due(now, peers) || peers.iter().any(|peer| peer.is_earlier && peer.note.is_sending) {
            self.phase = Phase::Idle;
            return None;
        }
        if self.phase == Phase::Idle || peers.iter().any(|peer| peer.note.is_sending) {
            self.phase = Phase::Announced;
            return None;
        }
        let record = self.next_record(now, unix_ms);
        self.phase = Phase::Delivering(record.clone());
        Some(record)
    }

    /// Takes the result of a delivery.
    pub fn on_delivery(&mut self, now: Instant, result: Result<(), String>) {
        let Phase::Delivering(record) = core::mem::take(&mut self.phase) else { return };
        match result {
            Ok(()) => {
                self.record = Record { serial: self.record.serial.saturating_add(1), ..record };
                self.failure = None;
            }
            // Another node has sent an alert meanwhile.
            Err(_) if self.record.serial > record.serial => {}
            Err(why) => {
                let count = self.failure.as_ref().map_or(1, |failure| failure.count.saturating_add(1));
                let retry_at = now + RETRY_STEP.saturating_mul(count).min(MAX_RETRY);
                self.failure = Some(Failure { why, count, retry_at });
            }
        }
    }

    fn track(&mut self, now: Instant, present: BTreeMap<Fact, Sighting>) {
        let elapsed = now.since(core::mem::replace(&mut self.surveyed_at, now));
        migrate::add_details(&mut self.record, present.keys());
        for fact in present.keys().chain(self.record.shown()) {
            self.tracks.entry(fact.clone()).or_default().was_reported |= self.record.covers(fact);
        }
        for (fact, track) in &mut self.tracks {
            if !present.contains_key(fact) {
                track.age = track.age.min(LASTING).saturating_sub(elapsed / 2);
                track.gone_since.get_or_insert(now);
                continue;
            }
            track.gone_since = None;
            if self.present.contains_key(fact) {
                track.age = track.age.saturating_add(elapsed);
            }
        }
        // The service has returned, as after a takeover, so the last alert must not wait for the other hosts.
        let has_outage = |facts: &BTreeMap<Fact, Sighting>| facts.keys().any(Fact::is_outage);
        if has_outage(&self.present) && !has_outage(&present) && !self.record.is_all_clear() {
            self.starts_until = self.starts_until.min(now);
        }
        self.present = present;
        self.tracks.retain(|fact, track| {
            let gone_for = track.gone_since.map_or(Duration::ZERO, |since| now.since(since));
            let memory = if fact.is_detail() { RELAPSE_WINDOW } else { LASTING + self.record.relapse_delay() };
            track.was_reported &= gone_for < memory && !self.record.is_all_clear();
            // Problems that take turns keep their age, or else none of them would ever last.
            let may_return = track.was_reported || (!self.present.is_empty() && !track.age.is_zero());
            may_return || self.record.covers(fact) || self.record.passing.contains(fact) || gone_for < ALL_CLEAR
        });
        if self.present.is_empty() {
            self.well_since.get_or_insert(now);
            self.starts_until = now;
        } else {
            self.well_since = None;
        }
    }

    fn has_lasted(&self, fact: &Fact, extra: Duration) -> bool {
        let found = self.present.get(fact).zip(self.tracks.get(fact));
        found.is_some_and(|(sighting, track)| track.age >= sighting.delay.saturating_add(extra))
    }

    fn gone_for(&self, now: Instant, fact: &Fact) -> Option<Duration> {
        self.tracks.get(fact)?.gone_since.map(|since| now.since(since))
    }

    fn was_reported(&self, fact: &Fact) -> bool {
        self.tracks.get(fact).is_some_and(|track| track.was_reported)
    }

    /// Whether a host has just returned. Its copies cause warnings until they have caught up.
    fn is_recovering(&self, now: Instant) -> bool {
        let mut hosts = self.record.facts.iter().filter(|fact| matches!(fact, Fact::Absent(_)));
        hosts.any(|host| self.gone_for(now, host).is_some_and(|gone| gone < RECOVERY))
    }

    /// The lasting facts that the receiver does not know.
    fn bad_news(&self, now: Instant, extra: Duration) -> BTreeSet<Fact> {
        let (is_starting, is_recovering) = (now < self.starts_until, self.is_recovering(now));
        // A host that was lost before this node started is not about to boot, so waiting for it ends no outage.
        let lacks_host = self.present.keys().any(|fact| matches!(fact, Fact::Absent(_)) && self.record.covers(fact));
        let mut news = BTreeSet::new();
        for (fact, sighting) in &self.present {
            let is_expected = (is_starting && sighting.is_normal_at_start && !(lacks_host && fact.is_outage()))
                || (is_recovering && !fact.is_urgent())
                || (fact.is_detail() && self.record.is_all_clear());
            let damping = if self.was_reported(fact) { self.record.relapse_delay() } else { Duration::ZERO };
            if !is_expected && !self.record.covers(fact) && self.has_lasted(fact, extra + damping) {
                news.insert(fact.clone());
            }
        }
        news
    }

    fn has_good_news(&self, now: Instant) -> bool {
        let delay = self.record.relapse_delay();
        if let Some(since) = self.well_since {
            return !self.record.is_all_clear() && now.since(since) >= ALL_CLEAR + delay;
        }
        // A new outage or absence hides the warnings about the same resource or node.
        if self.present.keys().any(|fact| fact.is_urgent() && !self.record.covers(fact)) {
            return false;
        }
        let is_catching_up =
            self.is_recovering(now) && self.present.keys().any(|it| !it.is_urgent() && !it.is_detail());
        self.record.shown().filter(|fact| fact.is_outage() || !is_catching_up).any(|fact| {
            let needed = if fact.is_detail() { OUTDATED_DETAIL } else { LASTING };
            self.gone_for(now, fact).is_some_and(|gone| gone >= needed + delay)
        })
    }

    fn is_due(&self, now: Instant, peers: &[Peer]) -> bool {
        if let Some(failure) = &self.failure {
            return now >= failure.retry_at;
        }
        let earlier = peers.iter().filter(|peer| peer.is_earlier && peer.note.failure.is_none());
        let turns: Duration = earlier.map(|_| TURN).sum();
        if turns.is_zero() {
            return !self.bad_news(now, turns).is_empty() || self.has_good_news(now);
        }
        // Nodes may see different warnings, and would correct each other without end.
        self.bad_news(now, turns).iter().any(Fact::is_urgent)
    }

    fn next_record(&self, now: Instant, unix_ms: u64) -> Record {
        let Record { serial, relapses, ref raised, .. } = self.record;
        let mut record = Record { serial, unix_ms, relapses, raised: raised.clone(), ..Record::default() };
        // Of many resources that move together, some are always between two steps and show no successor.
        let is_moving = self.present.values().any(|sighting| sighting.is_passing);
        for fact in self.present.keys() {
            let is_lasting = self.record.covers(fact) || self.has_lasted(fact, Duration::ZERO);
            if fact.is_detail() {
                record.details.insert(fact.clone());
            } else if is_moving && fact.is_outage() && !is_lasting {
                record.passing.insert(fact.clone());
            } else {
                record.facts.insert(fact.clone());
            }
        }
        let mut news = self.bad_news(now, Duration::ZERO);
        if news.is_empty() {
            return record;
        }
        let mut is_relapse = news.iter().any(|fact| self.was_reported(fact));
        news.retain(|fact| !fact.is_detail());
        if !news.is_empty() {
            is_relapse |= raised.iter().any(|fact| !self.record.covers(fact) || !self.present.contains_key(fact));
            record.raised = news;
        }
        let is_recent = Duration::from_millis(unix_ms.abs_diff(self.record.unix_ms)) < RELAPSE_WINDOW;
        record.relapses = if is_recent { relapses.saturating_add(is_relapse.into()) } else { 0 };
        record
    }

    /// The facts of the last alert that have ended.
    pub fn ended(&self) -> Vec<&Fact> {
        self.record.shown().filter(|fact| !self.present.contains_key(fact)).collect()
    }
}

#[cfg(test)]
mod tests;
