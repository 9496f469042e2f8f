//! The rules for a resource's directories: their lag, and which copies of them may be promoted.
//!
//! Without a database, the files are the copy that the in-sync set lists. Beside one, `beside.rs` drives them. In both
//! cases the set has a floor for files: the primary's position of `max_lag` ago, or its final one after a planned stop.

mod catch_up;

use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use hastmon_replica::{Act, FilesEvidence};

use self::catch_up::CatchUp;
use super::beside::Beside;
use super::comparison::{check_contains, have_different_files};
use super::last_round::LastRound;
use super::member::{Obstacle, check_member};
use super::{Facts, PendingCommand, Replicas};
use crate::config::{Part, Program};
use crate::replication::{CopyState, Member, Position, ReplicaStatus, Report};
use crate::time::{Duration, Instant};
use crate::types::{Role, State};

/// The primary's position is noted at most this often in each `max_lag`.
const SAMPLES_PER_MAX_LAG: u32 = 64;
/// A standby that stays behind drops every second sample when it has this many.
const MAX_SAMPLES: usize = 1024;

/// The state of this node's directories.
#[derive(Debug, Default)]
pub(super) struct Files {
    pub(super) beside: Beside,
    catch_up: Option<CatchUp>,
    pub(super) last_round: Option<LastRound>,
    /// The refused act that an operator has confirmed. It lapses with the refusal.
    pub(super) confirmed: Option<Act>,
    /// The primary's positions, each with the time when it was first seen. The primary keeps those of the last `max_lag`,
    /// and a standby those that it has not reached.
    samples: VecDeque<(Instant, Position)>,
    /// On the primary: its newest position that is older than `max_lag`.
    overdue: Position,
    /// When a stop or a drain last kept the resource from this node, or the last primary delayed the start after it.
    pub(super) restricted_at: Option<Instant>,
    /// The standbys that lacked only a moment when the service last ran here.
    pub(super) without_moment: Vec<String>,
    /// When a last round last added a standby to the in-sync set.
    pub(super) admitted_at: Option<Instant>,
}

impl Files {
    fn note(&mut self, now: Instant, position: Position, max_lag: Duration) {
        if self.samples.back().is_some_and(|(_, last)| *last > position) {
            self.samples.clear();
        }
        let is_due =
            |(at, last): &(Instant, Position)| *last < position && now.since(*at) >= max_lag / SAMPLES_PER_MAX_LAG;
        if self.samples.back().is_none_or(is_due) {
            self.samples.push_back((now, position));
        }
        if self.samples.len() > MAX_SAMPLES {
            self.samples = self.samples.iter().step_by(2).copied().collect();
        }
    }
}

impl Facts<'_> {
    /// The position that files must have reached. `None` until some primary has had files.
    pub(super) fn files_floor(&self) -> Option<Position> {
        let set = self.in_sync.newest().filter(|set| !set.is_retired)?;
        Some(set.files_floor).filter(|floor| *floor != Position::default())
    }
}

/// See [`FilesEvidence::settled_paths`].
fn settled_paths(facts: &Facts<'_>) -> Vec<String> {
    let (true, Program::Parts(parts)) = (facts.program.has_files(), facts.program) else { return Vec::new() };
    let moved = parts.iter().filter(|part| !part.has_files()).filter_map(|part| match part {
        Part::Filesystem { directory, .. } => Some(directory.as_str()),
        _ => part.data_location(),
    });
    moved.map(String::from).chain(facts.settings.local_paths.iter().cloned()).collect()
}

impl Replicas {
    /// The latest report about this node's directories.
    pub(in crate::resource) fn files_report(&self) -> Option<&Report> {
        self.files.beside.report().or_else(|| self.report().filter(|report| report.files.is_some()))
    }

    /// The report to act on in place of a new one. A fault of copying must not stop the service, and a promotion waits
    /// for the end of the last transfer.
    pub(super) fn screen_files_report(&mut self, new: Report) -> Option<Report> {
        if new.refused.is_none() {
            self.files.confirmed = None;
        }
        match (self.files_report().filter(|_| self.lead.is_some()), new.state) {
            (Some(_), CopyState::Preparing) => None,
            (Some(last), CopyState::Failed) if last.state == CopyState::Writable => {
                Some(Report { detail: new.detail, ..last.clone() })
            }
            _ => Some(new),
        }
    }

    /// The position of the files, while this node is the primary and they have a generation of this cluster.
    fn written_position(&self) -> Option<Position> {
        let own = self.files_report().filter(|own| own.state == CopyState::Writable && self.lead.is_some())?;
        own.position.filter(|position| position.generation > 0)
    }

    /// Notes the primary's position, for the floor and for the lag.
    pub(in crate::resource) fn sample_files(&mut self, facts: &Facts<'_>) -> Option<()> {
        let (now, max_lag) = (facts.now, facts.managed_part().and(facts.program.max_file_lag())?);
        if facts.is_restricted || self.is_start_delayed(facts) {
            self.files.restricted_at = Some(now);
        }
        if let Some(own) = self.written_position() {
            self.files.note(now, own, max_lag);
            // The changes in a directory that is gone can never be sent, and must not bar the copies that are left.
            if self.files_report()?.refused.is_some() {
                self.files.samples.clear();
            }
            while self.files.samples.front().is_some_and(|(at, _)| now.since(*at) >= max_lag) {
                self.files.overdue = self.files.samples.pop_front()?.1;
            }
            return Some(());
        }
        self.files.overdue = Position::default();
        if facts.holds_lease {
            self.files.samples.clear();
        }
        let (theirs, own) = (self.leader(facts)?.1.of_files()?.position()?, self.files_report()?.position);
        self.files.note(now, theirs, max_lag);
        self.files.samples.retain(|(_, position)| Some(*position) > own);
        Some(())
    }

    /// The age of the oldest change that this standby lacks, if that is known.
    pub(super) fn files_lag(&self, facts: &Facts<'_>) -> Option<Duration> {
        // A primary that waits for a decision sends nothing, and its position stands still.
        self.leader(facts)?.1.of_files().filter(|primary| !primary.needs_operator)?;
        let own = self.files_report().filter(|own| !own.is_partial() && own.refused.is_none())?.position?;
        let lag = self.files.samples.front().map_or(Duration::ZERO, |(at, _)| facts.now.since(*at));
        // A node that was away has not seen when the changes were made.
        (Some(own) >= facts.files_floor() || lag >= facts.program.max_file_lag()?).then_some(lag)
    }

    /// The floor for files that follows `present`. A lower one needs a new version of the set.
    pub(super) fn next_files_floor(&self, facts: &Facts<'_>, present: Position) -> Position {
        if !facts.program.has_files() {
            return Position::default();
        }
        let Some(own) = self.written_position() else { return present };
        let floor = present.max(self.files.overdue);
        // The files are new to the cluster, or an operator has promoted older ones.
        if floor == Position::default() || floor > own || floor.offset > own.offset { own } else { floor }
    }

    /// Checks whether this node's files allow a promotion.
    pub(super) fn check_files(&self, facts: &Facts<'_>) -> Result<(), Obstacle> {
        let is_writable = self.report().is_some_and(|own| own.state == CopyState::Writable);
        let is_running = facts.holds_lease && (is_writable || facts.state() == Some(State::Run));
        // The voters do not judge files, so a forced node may win the lease before it starts.
        let is_forced = facts.runs_by_force || (facts.holds_lease && self.forced.at.is_some());
        if !facts.program.has_files() || is_running || is_forced {
            return Ok(());
        }
        let own =
            self.files_report().ok_or_else(|| Obstacle::Pending("its files have not been examined yet".into()))?;
        let is_new = own.position.is_none_or(|position| position.generation == 0);
        let why = match facts.files_floor() {
            _ if !own.state.is_promotable() => {
                return Err(Obstacle::Unready(format!("its files are not ready ({})", own.state)));
            }
            floor if own.is_partial() || (is_new && floor.is_some()) => "its files have not all been copied yet",
            floor if own.position < floor => "its files lack changes of the last primary",
            None if facts.has_files_beside() && !facts.holds_lease => {
                return self.check_first_files(facts, own).map_err(Obstacle::Unfit);
            }
            _ => return Ok(()),
        };
        Err(Obstacle::Unfit(why.into()))
    }

    /// Whether this standby would be promotable if it had a recent moment of the primary's files.
    pub(super) fn lacks_only_moment(&self, facts: &Facts<'_>) -> bool {
        if facts.role != Role::Secondary || !self.files_report().is_some_and(Report::awaits_moment) {
            return false;
        }
        if facts.has_files_beside() {
            return self.files.beside.rebuild.is_none() && check_member(&self.member_facts(facts)).is_ok();
        }
        self.rebuild.is_none() && !facts.settings.is_replica_only(facts.me) && self.chosen_node(facts).is_none()
    }

    /// Before any primary has had files, they decide among the nodes that the database allows.
    fn check_first_files(&self, facts: &Facts<'_>, own: &Report) -> Result<(), String> {
        for node in self.other_candidates(facts) {
            let status = self.recent_status(facts, node).and_then(ReplicaStatus::of_files);
            let Some((status, theirs)) = status.and_then(|status| Some((status, status.report.as_ref()?))) else {
                return Err(format!("its files have not been compared with those on {node} yet"));
            };
            if status.wants_rebuild {
                continue;
            }
            if self.files.beside.rebuild.is_some() {
                return Err("an operator wants its files replaced".into());
            }
            check_contains((facts.me, own), (node, theirs), false, &facts.settings.name)?;
        }
        Ok(())
    }

    /// The other nodes that could become primary as far as a database is concerned.
    fn other_candidates<'a>(&'a self, facts: &'a Facts<'_>) -> impl Iterator<Item = &'a str> {
        let set = facts.in_sync.newest().filter(|set| !set.is_retired);
        let is_candidate = move |node: &str| {
            let status = self.recent_status(facts, node).filter(|status| !status.wants_rebuild);
            let theirs = status.and_then(|status| status.report.as_ref()).filter(|it| it.state.is_promotable());
            match (set, theirs.zip(self.report())) {
                _ if !facts.has_files_beside() => true,
                _ if facts.settings.is_replica_only(node) => false,
                (Some(set), _) => set.member_on(node).is_some(),
                (None, Some((theirs, own))) => check_contains((node, theirs), (facts.me, own), false, "").is_ok(),
                (None, None) => false,
            }
        };
        facts.settings.data_nodes().filter(move |node| *node != facts.me && is_candidate(node))
    }

    /// The nodes with other files, between which an operator must choose before the first start.
    pub(super) fn file_rivals(&self, facts: &Facts<'_>) -> Vec<String> {
        let is_open = facts.files_floor().is_none() && self.leader(facts).is_none() && !facts.holds_lease;
        let Some(own) = self.files_report().filter(|_| is_open) else { return Vec::new() };
        let differs = |node: &&str| {
            let status = self.recent_status(facts, node).and_then(ReplicaStatus::of_files);
            let theirs = status.filter(|status| !status.wants_rebuild).and_then(|status| status.report.as_ref());
            theirs.is_some_and(|theirs| have_different_files(own, theirs))
        };
        self.other_candidates(facts).filter(differs).map(String::from).collect()
    }

    pub(super) fn files_evidence(&self, facts: &Facts<'_>) -> FilesEvidence {
        let before_stop = self.files.catch_up.map(|catch_up| catch_up.full_pass);
        FilesEvidence {
            full_pass: self.files.last_round.and_then(LastRound::full_pass).or(before_stop),
            recover: self.command.as_ref().and_then(PendingCommand::recovery),
            preview_recovery: self.command.as_ref().and_then(PendingCommand::preview),
            recovery_replaces: self.command.as_ref().is_some_and(PendingCommand::replaces_files),
            discard: self.command.as_ref().and_then(PendingCommand::discard),
            rivals: self.file_rivals(facts),
            awaits_service: self.awaits_service(facts),
            settled_paths: settled_paths(facts),
        }
    }

    /// Whether a former primary may still send files: it has not released the lease, or has changes that this node lacks.
    pub(super) fn may_get_last_files(&self, facts: &Facts<'_>, primary: &Member) -> bool {
        let Some(status) = self.recent_status(facts, &primary.node) else { return false };
        let own = self.files_report().and_then(|own| own.position);
        let has_more = status.of_files().is_some_and(|it| it.copy() == Some(primary.copy) && it.position() > own);
        has_more || facts.votes_for == Some(primary.node.as_str())
    }
}
