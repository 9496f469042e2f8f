//! The oldest release that this one works with, and the one list of what a rolling upgrade from it needs. Older nodes
//! are refused. Their stored data is converted by the modules named `migrate`.
//!
//! The last release reads the following. This one writes it, but does not depend on it, so delete it after the next
//! release:
//!
//! | Kept for the last release | Where |
//! |---|---|
//! | The flag `copy_tunnels`, without which that release replicates in clear text | `wire/replication.rs` |
//! | The first warning in place of a copy's missing detail | `wire/warnings.rs` |
//! | The flag `copy_sorts_differently`, which is only read | `wire/replication.rs` |
//! | Reasons and vetoes as fixed sentences, which are also read if the typed fields are missing | `wire/sentences.rs` |
//! | The empty field `Survey::settings` | `left-behind/lib.rs` |
//! | The flag `sends_moments` | `directory/engine/wire.rs` |
//! | `is_moment` in a redo record, for a downgrade | `directory/engine/redo.rs` |
//!
//! On FreeBSD, its daemons and workers also run this program as their parts helper, because `self_program` is a path
//! there. Delete `of_last_release` in `host/helper/parts/request.rs`, which reads their variables, at the same time.

use alloc::format;
use alloc::string::String;

use semver::Version;

/// The version of the oldest release that may be a peer, or run a worker, beside this one.
pub const LAST_RELEASE: &str = last_version(include_str!("../../../../packaging/releases.txt"));

/// The first word of the last line.
const fn last_version(list: &str) -> &str {
    let mut rest = list.trim_ascii_end().as_bytes();
    let mut end = rest.len();
    while let [before @ .., last] = rest
        && *last != b'\n'
    {
        if *last == b' ' {
            end = before.len();
        }
        rest = before;
    }
    list.split_at(end).0.split_at(rest.len()).1
}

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
        let releases = hastmon_testing::releases::versions();
        let (last, older) = releases.split_last().unwrap();
        assert_eq!(LAST_RELEASE, *last);
        for version in older {
            assert!(is_too_old(version), "{version}");
        }
        let local = format!("{LAST_RELEASE}+local");
        for version in [LAST_RELEASE, crate::wire::VERSION, "1.0.0-rc.10", "1.0.0", &local, "2.0.0-beta.1"] {
            assert!(!is_too_old(version), "{version}");
        }
    }
}
