//! Classification of events: severity levels, and the categories of events with which peers can flood the log.

use serde::{Deserialize, Serialize};

/// The severity of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, strum::IntoStaticStr)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum Level {
    /// Needed only for troubleshooting.
    Debug,
    /// Normal operation.
    Info,
    /// Something failed but may recover.
    Warning,
    /// An operator should investigate.
    Error,
}

impl Level {
    /// All levels, in ascending order of severity.
    pub const ALL: [Self; 4] = [Self::Debug, Self::Info, Self::Warning, Self::Error];

    /// Returns the name of the level as written in the history.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// A category of events that peers can trigger arbitrarily often. Each category is rate-limited separately, so that one
/// cannot hide another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FloodKind {
    /// Connections from unknown addresses.
    UnknownClients,
    /// Refused requests from known clients, and peers accepted only by their key. An identical event is logged once a
    /// minute.
    Refusals,
    /// Complaints received from witnesses.
    Complaints,
    /// Primaries connecting and disconnecting.
    Connections,
    /// Peers connecting and disconnecting.
    Peers,
    /// Refused vote requests.
    Votes,
    /// Hooks that run for such events, and hooks dropped because the queue is full.
    Hooks,
    /// Repeated late wake-ups of this process.
    Lateness,
}
