//! What events are sorted by: how much they matter, and the floods that peers can cause.

use serde::{Deserialize, Serialize};

/// How much an event matters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, strum::IntoStaticStr)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum Level {
    /// For those who look for a fault.
    Debug,
    /// The ordinary course of things.
    Info,
    /// Something failed that may mend itself.
    Warning,
    /// Somebody should look.
    Error,
}

impl Level {
    /// All of them.
    pub const ALL: [Self; 4] = [Self::Debug, Self::Info, Self::Warning, Self::Error];

    /// The word for it in the history.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// Kinds of events that peers can cause as often as they like. Each is limited by itself, so that none hides another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Flood {
    /// Strangers that connect.
    Strangers,
    /// Known callers with requests that are refused, and nodes that are accepted by their key alone: what repeats itself is told once a minute.
    Refusals,
    /// Complaints.
    Complaints,
    /// Primaries that connect and go.
    Connections,
    /// Nodes that connect and go.
    Peers,
    /// Candidates that ask for votes.
    Votes,
    /// Calls of the script for such events that find no room.
    Hooks,
    /// A machine that is late again and again.
    Lateness,
}
