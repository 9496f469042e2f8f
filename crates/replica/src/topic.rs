//! The stable names under which `status --json` lists the warnings of a copy.

use serde::{Deserialize, Serialize};

/// What a warning of a copy is about.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, strum::EnumString, strum::IntoStaticStr,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Topic {
    /// Commits do not wait for the right standbys.
    CommitWait,
    /// A subscription can lose rows in a failover.
    Subscription,
    /// The server has rejected an access rule.
    AccessRule,
    /// A configured setting is not in effect.
    Setting,
    /// A replication slot is neglected, or cannot follow a failover.
    Slot,
    /// The server needs a restart.
    Restart,
    /// The archive lacks a part of the log.
    Archive,
    /// hastmon cannot write its own record of the copy.
    Record,
    /// hastmon cannot keep the server or device ready for the other nodes.
    Upkeep,
    /// The server presents a certificate that is not valid, or expires soon.
    Certificate,
    /// The server still runs a program or library whose file was replaced.
    Replaced,
    /// The primary has rows that a move or restart drops.
    Unlogged,
    /// Some files of a directory are not copied.
    Files,
    /// Files that the primary lacks were set aside.
    SetAside,
    /// A standby is not known to have the same rows as the primary.
    Comparison,
    /// Any other topic, such as one of a later release.
    #[default]
    #[serde(other)]
    Unknown,
}

impl Topic {
    /// Whether monitoring reports a warning with this topic. `status` shows all of them.
    pub const fn raises_alarm(self, is_primary: bool) -> bool {
        match self {
            Self::Certificate | Self::Replaced | Self::Files | Self::SetAside | Self::Comparison => true,
            // A cache is unlogged on purpose, so its alarm would never end. The commands that drop the rows warn instead.
            Self::Unlogged => false,
            _ => is_primary,
        }
    }
}
