//! The value of the keyword `replication`.

use serde::{Deserialize, Serialize};

/// When the primary acknowledges a write.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, strum::IntoStaticStr, strum::EnumString,
)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum ReplicationMode {
    /// Once the in-sync standbys have it. Without a standby, the primary continues alone.
    #[default]
    Sync,
    /// Once the in-sync standbys have it. Without a standby, writes wait.
    Strict,
    /// At once. A failover can lose the last writes.
    Async,
}

impl ReplicationMode {
    /// The keyword in the configuration.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}
