//! What a supervisor needs from the daemon while it decides.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use crate::config::Resource;
use crate::daemon::action::Action;
use crate::daemon::ids::{ConnId, WorkerId};
use crate::daemon::links::Links;
use crate::daemon::pace::Pace;
use crate::daemon::routines::Routines;
use crate::event::Event;
use crate::fence::rivals::Rivals;
use crate::names::Names;
use crate::time::Instant;
use crate::wire::session::{Answer, Refusal};

/// To call the scripts of so many less often would not relieve a machine, and their deaths would be seen late.
const FEW_RESOURCES: usize = 32;

/// What all supervisors of a node have in common.
#[derive(Debug, Default)]
pub(crate) struct Common {
    /// Differs from start to start of the daemon.
    pub(crate) seed: u64,
    pub(crate) next_id: u64,
    /// How many the configuration has.
    pub(crate) resources: usize,
    /// The daemon has been told to stop.
    pub(crate) stopping: bool,
    pub(crate) has_hardware_watchdog: bool,
    pub(crate) pace: Pace,
    /// When another node was heard to have begun with one of those that wait for their turn there: it gets on with them.
    pub(crate) turn_came_elsewhere: Option<Instant>,
    /// What the names of the configuration stand for.
    pub(crate) names: Names,
    pub(crate) rivals: Rivals,
    /// Resources of a fenced pair whose primary is this node and cannot run them.
    pub(crate) failing_primaries: BTreeSet<String>,
    pub(crate) links: Links,
    /// For nodes with several addresses: whether each configured address worked when a link last reported on it.
    pub(crate) paths: BTreeMap<String, bool>,
    /// Switchovers that do not take place, and why: `explain` adds what to do about it.
    pub(crate) refusals: Vec<(WorkerId, String)>,
    pub(crate) routines: Routines,
}

impl Common {
    pub(crate) fn new(seed: u64, names: Names) -> Self {
        Self { seed, names, ..Self::default() }
    }

    /// Whether the scripts of this node could be what keeps it busy.
    pub(crate) const fn has_many(&self) -> bool {
        self.resources > FEW_RESOURCES
    }
}

/// What a [`Supervisor`](super::Supervisor) needs from the daemon while it decides: a place for actions, and what it shares with the others.
pub(crate) struct Context<'a> {
    pub(crate) now: Instant,
    pub(crate) common: &'a mut Common,
    pub(crate) out: &'a mut Vec<Action>,
}

impl Context<'_> {
    pub(crate) fn event(&mut self, settings: &Resource, event: Event) {
        self.out.push(Action::Event(Some(settings.name.clone()), event));
    }

    /// Whether a script is told of a complaint. That comes again at the next heartbeat, and a thousand scripts would leave no time for the takeovers.
    pub(crate) fn may_complain(&mut self) -> bool {
        !self.common.has_many() || self.common.pace.complaints.pass(self.now) == self.now
    }

    pub(crate) fn new_id(&mut self) -> u64 {
        self.common.next_id += 1;
        self.common.next_id
    }

    pub(crate) fn refuse(&mut self, conn: ConnId, refusal: Refusal) {
        self.out.push(Action::Reply { conn, message: Answer::from(refusal).encode(), keep: false });
    }
}
