//! One node that has connected: what it has said, and when it counts as silent.

use alloc::string::String;

use crate::config::{Address, Resource, Shared};
use crate::lease::Ask;
use crate::pause::Pause;
use crate::routine::REST_BEATS;
use crate::time::{Duration, Instant};
use crate::types::{Role, State};
use crate::wire::bundle::Echo;
use crate::wire::peer::{Heard, Said};

/// A node that has connected and says nothing for so many heartbeats (and no less than its `timeout`) is gone: twice as many as a node that
/// hears the primary lets pass.
pub(crate) const SILENT_BEATS: u32 = 6;
/// A primary that says nothing for so many heartbeats is not connected any more, as far as a takeover is concerned.
pub(super) const PRIMARY_SILENT_BEATS: u32 = 2;
/// The same of the others, which speak at every [`REST_BEATS`]th, as far as anybody is told of them.
const OTHERS_SILENT_BEATS: u32 = REST_BEATS + 1;

/// A node that has connected.
#[derive(Debug)]
pub(super) struct Peer {
    pub(super) node: String,
    pub(super) address: Address,
    pub(super) role: Role,
    pub(super) priority: i32,
    /// What tells its tenure from others.
    pub(super) life: Option<u64>,
    /// When it connected.
    pub(super) since: Instant,
    /// Higher than that of all who had connected before.
    pub(super) number: u64,
    /// When it was heard last; what it said at first counts when it has proved to have the key, by a beat.
    pub(super) heard: Instant,
    /// It has said something since.
    pub(super) is_proven: bool,
    pub(super) state: State,
    /// The digest of the voters in its configuration.
    pub(super) voters: u64,
    /// It asks a holder for the lease that it wants.
    pub(super) asks_holder: bool,
    /// What its file says for all nodes alike, as it has told.
    pub(super) shared: Option<Shared>,
    /// It has given the lease back since it was heard last: it is no primary any more.
    pub(super) has_released: bool,
    /// It renews a lease, or runs the resource.
    pub(super) is_holder: bool,
    /// It has asked for the resource, and shall hear why it does not get it.
    pub(super) no_fetch: Option<String>,
    /// What it knows of a pause.
    pub(super) pause: Option<Pause>,
    /// How many votes are kept for it.
    pub(super) votes_kept: u32,
    /// Its last beat and the answer to it, to which it is held when it repeats it.
    pub(super) said: Option<Said>,
    pub(super) answered: Option<Heard>,
    /// The beat that is being answered is that one again, and gets no other answer than this.
    pub(super) echo: Option<Echo>,
}

impl Peer {
    /// It runs nothing, and wants no vote.
    pub(super) fn is_idle(&self, state: State, ask: Option<&Ask>) -> bool {
        ask.is_none() && (self.role == Role::Watchdog || state == State::Stopped)
    }

    /// It is primary and runs the resource, as it said last.
    pub(super) fn runs(&self) -> bool {
        self.is_proven && !self.has_released && (self.role, self.state) == (Role::Primary, State::Run)
    }

    /// What it said last still holds, as far as that can be known: it would have spoken again by now if it were gone.
    pub(super) fn is_current(&self, now: Instant, settings: &Resource) -> bool {
        let beats = if self.role == Role::Primary { PRIMARY_SILENT_BEATS } else { OTHERS_SILENT_BEATS };
        now.since(self.heard) < settings.heartbeat_interval * beats
    }
}

/// What a node said of itself last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Word {
    pub(crate) role: Role,
    pub(crate) state: State,
    pub(crate) priority: i32,
    pub(crate) connected_for: Duration,
    /// It should have spoken again since: for how long it has not.
    pub(crate) silent_for: Option<Duration>,
}

/// After this time without a word a node that should speak is taken for gone.
pub(crate) fn silence_limit(settings: &Resource) -> Duration {
    settings.timeout.max(settings.heartbeat_interval * SILENT_BEATS)
}
