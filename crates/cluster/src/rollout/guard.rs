//! One daemon's side of a trial: keeps or undoes the change, with or without the command.
//!
//! A node decides alone only to undo, and only before it has confirmed. It keeps the change once all nodes have stored
//! their confirmation. Two nodes therefore never decide differently.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use hastmon_core::condition::{Condition, Conditions};
use hastmon_core::restriction::Scope;
use hastmon_core::time::{Duration, Instant};
use hastmon_core::wire::operation::Operation;
use serde::{Deserialize, Serialize};

use super::overview::View;
use super::roll::{self, Move};
use super::terms::{GRACE, Order, PATIENCE, Phase, Standing, Standings, Terms, WORK_TIME, view_of};

/// An undo stops rolling when a resource has been down for this long. A switchover takes less.
const DOWN_TIME: Duration = Duration::from_secs(3);
/// A failing action is repeated for this long.
const RETRY_TIME: Duration = Duration::from_secs(60);

/// The state that a node stores beside both sets of files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    /// The terms.
    pub terms: Terms,
    /// The phase.
    pub phase: Phase,
    /// The set with which a daemon starts. It is stored before any file is replaced, so the files change as one.
    pub uses_new: bool,
    /// Why the change is undone.
    pub why: String,
}

/// An action of an undo.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Act {
    /// Store the record, write the previous files, reload if [`Guard::has_new`], and call [`Guard::on_restored`].
    Restore,
    /// Ask the first node to hand the resource over to the second.
    Switchover(String, String, String),
    /// Stop or start these resources.
    Operate(Vec<String>, Operation),
}

/// Whether an added resource may run or start, after an undo has tried for this long to stop it. Without a quorum it
/// cannot be stopped, but cannot start either.
fn may_run(it: &Condition, waited: Duration) -> bool {
    let is_active = it.runs || it.is_busy || (it.is_primary && it.failure.is_some());
    (it.is_held && (is_active || waited < PATIENCE)) || (!it.is_stopped && waited < DOWN_TIME)
}

/// The latest trial on this node.
#[derive(Clone, Debug, Default)]
pub struct Guard {
    record: Record,
    /// The ID and the phase of the record on disk.
    stored: (u64, Phase),
    has_new: bool,
    is_restored: bool,
    /// When the command was last heard. In an undo, when the last node was restored.
    since: Instant,
    /// The nodes that had the new configuration at that time.
    pending: Vec<String>,
    down_since: Option<Instant>,
    restoring_since: Option<Instant>,
    postponed: Option<String>,
}

impl Guard {
    /// Continues after a start of the daemon. The change may have caused the restart, so it is undone unless confirmed.
    pub fn recover(now: Instant, me: &str, record: Record) -> Self {
        let (stored, has_new) = ((record.terms.id, record.phase), record.uses_new);
        let mut guard = Self { record, stored, has_new, since: now, ..Self::default() };
        if guard.record.phase == Phase::Trying {
            guard.undo(now, format!("hastmon on {me} was restarted during the change"));
        }
        guard
    }

    /// The record to store.
    pub const fn record(&self) -> &Record {
        &self.record
    }

    /// Whether the new configuration may be in effect.
    pub const fn has_new(&self) -> bool {
        self.has_new
    }

    /// Why the undo waits without a time limit. The text follows the name of this node.
    pub fn postponed(&self) -> Option<&String> {
        self.postponed.as_ref().filter(|_| self.record.phase == Phase::Undoing)
    }

    /// Whether the present phase is on disk.
    pub fn is_stored(&self) -> bool {
        self.stored == (self.record.terms.id, self.record.phase)
    }

    /// Notes that this record is on disk.
    pub const fn on_stored(&mut self, record: &Record) {
        self.stored = (record.terms.id, record.phase);
    }

    /// Begins a trial, or resumes one with the same ID and files. Returns whether the trial is new.
    ///
    /// # Errors
    /// If another trial must be undone first.
    pub fn begin(&mut self, now: Instant, terms: Terms, has_same_files: bool) -> Result<bool, String> {
        let is_new = terms.id != self.record.terms.id;
        match self.record.phase {
            Phase::Trying if !is_new && has_same_files => (self.since, self.record.terms.origin) = (now, terms.origin),
            Phase::Confirmed | Phase::Kept | Phase::Undone if is_new => {
                let record = Record { terms, phase: Phase::Trying, ..Record::default() };
                *self = Self { record, since: now, ..Self::default() };
            }
            _ => return Err("an interrupted apply must be undone first. Repeat the command after that".into()),
        }
        Ok(is_new)
    }

    /// Chooses the new files. The caller stores the record, and then writes them.
    ///
    /// # Errors
    /// If the trial has ended.
    pub fn install(&mut self) -> Result<(), String> {
        if self.record.phase != Phase::Trying {
            return Err(format!("the change has ended: {}", self.record.why));
        }
        (self.record.uses_new, self.has_new) = (true, true);
        Ok(())
    }

    /// Notes any reload. `is_old` and `is_new` say which files it has read.
    pub fn on_reloaded(&mut self, is_old: bool, is_new: bool) {
        match self.record.phase {
            // A late undo must not take back an operator's later change.
            Phase::Confirmed if !is_new => self.give_way(),
            Phase::Trying | Phase::Undoing if !is_old && !self.is_restored => self.has_new = true,
            _ => {}
        }
    }

    /// Ends the trial without an undo, because an operator replaces the files.
    pub fn give_way(&mut self) {
        if self.record.phase.is_open() {
            self.record.phase = Phase::Kept;
        }
    }

    /// Notes that [`Act::Restore`] has succeeded.
    pub const fn on_restored(&mut self) {
        (self.has_new, self.is_restored) = (false, true);
    }

    /// Handles an order from the node `from`.
    pub fn on_order(&mut self, now: Instant, from: &str, order: &Order) {
        let own = self.record.terms.id;
        match (order, self.record.phase) {
            (Order::Renew, Phase::Trying) if from == self.record.terms.origin => self.since = now,
            (Order::Confirm(id), Phase::Trying) if *id == own && self.has_new => self.record.phase = Phase::Confirmed,
            (Order::Keep(id), Phase::Confirmed) if *id == own => self.record.phase = Phase::Kept,
            (Order::Cancel(id), Phase::Trying) if *id == own && !self.has_new => self.record.phase = Phase::Undone,
            (Order::Undo(id, why), Phase::Trying | Phase::Confirmed) if *id == own => self.undo(now, why.clone()),
            _ => {}
        }
    }

    fn undo(&mut self, now: Instant, why: String) {
        (self.record.phase, self.record.why, self.since) = (Phase::Undoing, why, now);
    }

    /// The reply to an order. A confirmation and the end of an undo count only once they are stored.
    pub fn standing(&self, conditions: Conditions) -> Standing {
        let phase = match self.record.phase {
            Phase::Confirmed if !self.is_stored() => Phase::Trying,
            Phase::Undone if !self.is_stored() => Phase::Undoing,
            phase => phase,
        };
        let (id, why) = (self.record.terms.id, self.record.why.clone());
        let change = (self.record.terms.origin.clone(), self.record.terms.identity);
        let postponed = self.postponed().cloned();
        Standing { id, change, postponed, phase, why, has_new: self.has_new, conditions, ..Standing::default() }
    }

    /// Checks the deadline. Returns an order for all nodes, including this one, whose replies go to [`Self::step`].
    pub fn poll(&mut self, now: Instant) -> Option<Order> {
        let Terms { origin, grace, .. } = &self.record.terms;
        if self.record.phase == Phase::Trying && now.since(self.since) >= *grace {
            self.undo(now, format!("the command on {origin} has been silent for {} s", grace.as_secs()));
        }
        match self.record.phase {
            Phase::Confirmed => Some(Order::Look),
            Phase::Undoing => Some(Order::Undo(self.record.terms.id, self.record.why.clone())),
            _ => None,
        }
    }

    /// Decides from the replies to [`Self::poll`].
    pub fn step(&mut self, now: Instant, me: &str, all: &Standings) -> Option<Act> {
        let terms = &self.record.terms;
        let mut guards = terms.nodes.iter().map(|node| all.get(node));
        // Such a node has kept this change, has taken a later one, or was never asked to try this one.
        let is_over = guards.clone().flatten().any(|of| of.id != terms.id || of.phase == Phase::Kept);
        match (self.record.phase, all.values().find(|of| of.undoes(terms.id))) {
            (Phase::Confirmed, Some(other)) => self.undo(now, other.why.clone()),
            (Phase::Confirmed, None)
                if is_over || guards.all(|of| of.is_some_and(|of| of.phase == Phase::Confirmed)) =>
            {
                self.record.phase = Phase::Kept;
            }
            (Phase::Undoing, _) if all.contains_key(me) => return self.step_undo(now, me, all, is_over),
            _ => {}
        }
        None
    }

    /// Updates the state that the waits of an undo depend on.
    fn observe(&mut self, now: Instant, me: &str, all: &Standings, view: &View, is_over: bool) {
        let terms = &self.record.terms;
        let has_new = |node: &&String| all.get(*node).is_some_and(|of| of.has_new && of.phase.is_open());
        let pending: Vec<_> =
            terms.nodes.iter().filter(has_new).filter(|node| !is_over || *node == me).cloned().collect();
        let last =
            roll::last_copy(terms, view, me).filter(|name| self.record.uses_new && view.healthy_on(name).is_some());
        self.postponed = last.map(|name| format!("keeps the new configuration until a standby of {name} is back, because a restart would take {name} down"));
        if pending != self.pending || self.postponed.is_some() {
            (self.pending, self.since) = (pending, now);
        }
        let is_down = |name: &String| view.healthy_on(name).is_none() && !view.of(name).any(|(_, it)| it.is_busy);
        self.down_since = terms.before.healthy().any(is_down).then(|| self.down_since.unwrap_or(now));
    }

    /// With `is_over`, the other nodes must be left as they are.
    fn step_undo(&mut self, now: Instant, me: &str, all: &Standings, is_over: bool) -> Option<Act> {
        let view = view_of(all);
        self.observe(now, me, all, &view, is_over);
        let (terms, waited) = (&self.record.terms, now.since(self.since));
        // After another node has finished, a stop or a start would override the operator.
        let may_operate = !is_over && all.values().all(|of| of.phase != Phase::Undone);
        // An added resource may be a stopped one under a new name, so it must end before that one returns.
        let added: Vec<_> =
            terms.added.iter().filter(|name| view.of(name).any(|(_, it)| may_run(it, waited))).cloned().collect();
        if may_operate && !terms.stops.is_empty() && !added.is_empty() {
            return self.has_new.then_some(Act::Operate(added, Operation::Restrict(Scope::Everywhere)));
        }
        if !self.is_restored && (!self.has_new || self.restoring_since.is_some()) {
            return self.restore(now);
        }
        let own_move = self.pending.iter().find(|node| *node == me).and_then(|node| self.move_of(now, node, &view));
        match own_move {
            Some(Move::Switchover { resource, to }) => return Some(Act::Switchover(me.into(), resource, to)),
            Some(_) => return self.restore(now),
            None if !self.is_restored => return None,
            None => {}
        }
        let is_stopped = |name: &&String| may_operate && view.of(name).any(|(_, it)| it.is_stopped);
        let stopped: Vec<_> = terms.stops.iter().filter(is_stopped).cloned().collect();
        if waited >= RETRY_TIME || (self.pending.is_empty() && stopped.is_empty()) {
            self.record.phase = Phase::Undone;
        }
        (self.pending.is_empty() && !stopped.is_empty())
            .then_some(Act::Operate(stopped, Operation::Lift(Scope::Everywhere)))
    }

    fn restore(&mut self, now: Instant) -> Option<Act> {
        self.record.uses_new = false;
        if now.since(*self.restoring_since.get_or_insert(now)) < RETRY_TIME {
            return Some(Act::Restore);
        }
        self.record.phase = Phase::Undone;
        None
    }

    /// The move that `node` may make now. An undo rolls like the change, but it must end, and an outage cannot wait.
    fn move_of(&self, now: Instant, node: &String, view: &View) -> Option<Move> {
        let (terms, waited) = (&self.record.terms, now.since(self.since));
        let (turn, step) = roll::next(terms, view, &self.pending)?;
        let rolled = || terms.restarts_on(node).filter_map(|name| view.get(node, name));
        let fails_here =
            rolled().any(|it| it.is_primary && !it.runs && (it.failure.is_some() || it.failed_probe.is_some()));
        let is_down = self.down_since.is_some_and(|since| now.since(since) >= DOWN_TIME);
        let is_working = terms.restarts_on(node).any(|name| view.of(name).any(|(_, it)| it.is_working()));
        let limit = if is_working { WORK_TIME } else { PATIENCE } * if turn == node { 1 } else { 2 };
        // The last copy gets the time for a failover. It cannot wait for longer, because the change may have cut it off.
        let is_needed = |name: &String| view.healthy_on(name).is_some() || (waited < PATIENCE && !fails_here);
        if roll::last_copy(terms, view, node).is_some_and(is_needed) {
            return None;
        }
        if rolled().next().is_none() || fails_here || is_down || waited >= limit {
            return Some(Move::Reload);
        }
        // The daemon of the standby may be restarting.
        let awaits_standby = view.0.len() < terms.nodes.len() && rolled().any(|it| it.is_primary) && waited < GRACE;
        match step {
            Move::Wait(_) => None,
            Move::Reload if awaits_standby => None,
            step => (turn == node).then_some(step),
        }
    }
}
