//! The JSON form of the reason for a change of role. After the death of a primary, readers written for 1.0.0-alpha.1
//! look for the member `takeover`, and later ones for `no_primary` or `fenced`. The reason has both members.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::reasons::RoleReason;

#[derive(Serialize)]
struct WithTakeover<'a> {
    #[serde(flatten)]
    reason: &'a RoleReason,
    takeover: Takeover,
}

#[derive(Serialize)]
struct Takeover {
    complaints: u32,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Either {
    Plain(RoleReason),
    /// The first member counts, and `takeover` is written last.
    WithTakeover {
        #[serde(flatten)]
        reason: RoleReason,
    },
}

pub(super) fn serialize<S: Serializer>(reason: &RoleReason, serializer: S) -> Result<S::Ok, S::Error> {
    match *reason {
        RoleReason::NoPrimary { complaints, .. } | RoleReason::Fenced { complaints, .. } => {
            WithTakeover { reason, takeover: Takeover { complaints } }.serialize(serializer)
        }
        _ => reason.serialize(serializer),
    }
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<RoleReason, D::Error> {
    let (Either::Plain(reason) | Either::WithTakeover { reason }) = Either::deserialize(deserializer)?;
    Ok(reason)
}
