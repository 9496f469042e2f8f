//! The oldest release that this one works with, and the one list of what a rolling upgrade from it needs. Older nodes
//! are refused. Their stored data is converted by the modules named `migrate`.
//!
//! 1.0.0-rc.2 still understands older peers, and takes a missing field for one. Delete the following after the next
//! release:
//!
//! | Kept for 1.0.0-rc.2 | Where |
//! |---|---|
//! | The flags `asks_holder` and `reads_notice` of a hello | `Hello::encode` |
//! | The flag `sync_clears` of a copy's status | `wire/replication.rs` |
//! | Replication without a tunnel: `Report::lacks_tunnels`, `Evidence::direct_peers` | `parts/shared/tunnel.rs` |
//! | The first warning in place of a copy's missing detail | `wire/warnings.rs` |
//! | The first finding of a status as `trouble` | `wire/findings.rs` |
//! | Reasons as fixed sentences | `wire/sentences.rs` |
//! | Compared settings without the defaults for a stop, and the suffix `.2` of four names | `config/shared.rs` |
//! | No pins for the only in-sync copy beside a node with the earlier default | `has_earlier_default` in `config/shared.rs` |
//! | The flags `changes_addresses` and `restarts_parts` of a waiting worker, for a downgrade | `worker/protocol.rs` |
//! | The empty field `Survey::settings` | `left-behind/lib.rs` |
//! | The details of an alert in a field of their own | `alert.rs` |
//! | The flag `sends_moments`, the request `Put`, and `replaces` of `Restore` | `directory/engine/wire.rs` |
//! | `is_moment` in a redo record, for a downgrade | `directory/engine/redo.rs` |
//! | The flag `compares_definitions` | `parts/mariadb/link.rs` |
//! | A unit's second drop-in as a file of its own, because its worker rewrites the first | `parts/unit/drop_in.rs` |

use alloc::format;
use alloc::string::String;

use semver::Version;

/// The version of the oldest release that may be a peer, or run a worker, beside this one.
pub const LAST_RELEASE: &str = "1.0.0-rc.2";

/// Whether a program of this version is older than [`LAST_RELEASE`]. All releases have a semantic version, so any other
/// text is that of a custom build.
pub fn is_too_old(version: &str) -> bool {
    match (Version::parse(version), Version::parse(LAST_RELEASE)) {
        (Ok(version), Ok(oldest)) => version < oldest,
        _ => false,
    }
}

/// Checks the version of a peer.
///
/// # Errors
/// The refusal, with the step to take.
pub fn check_peer(node: &str, version: &str) -> Result<(), String> {
    if is_too_old(version) {
        return Err(format!(
            "{node} runs hastmon {version}, which is too old for {}: upgrade {node} to {LAST_RELEASE} first",
            super::VERSION
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_versions_before_the_last_release_are_too_old() {
        for version in ["1.0.0-alpha.1", "1.0.0-beta.4", "1.0.0-rc.1"] {
            assert!(is_too_old(version), "{version}");
        }
        for version in [LAST_RELEASE, crate::wire::VERSION, "1.0.0-rc.10", "1.0.0", "1.0.0-rc.2+local", "2.0.0-beta.1"]
        {
            assert!(!is_too_old(version), "{version}");
        }
    }
}
