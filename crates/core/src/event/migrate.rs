//! Reads the events in the histories of releases up to 1.0.0-rc.2. After the death of a primary, their reason for a
//! change of role has a second member, `takeover`.

use serde::{Deserialize, Deserializer};

use super::reasons::RoleReason;

#[derive(Deserialize)]
#[serde(untagged)]
enum Stored {
    Plain(RoleReason),
    /// The first member counts, and `takeover` was written last.
    WithTakeover {
        #[serde(flatten)]
        reason: RoleReason,
    },
}

pub(super) fn role_reason<'de, D: Deserializer<'de>>(deserializer: D) -> Result<RoleReason, D::Error> {
    let (Stored::Plain(reason) | Stored::WithTakeover { reason }) = Stored::deserialize(deserializer)?;
    Ok(reason)
}
