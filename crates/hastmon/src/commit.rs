//! The commit that the programs were built from.
//!
//! Only the two binaries include this file, so a new commit recompiles nothing else. A build script would also
//! recompile all tests of this package.

/// `git archive` replaces this text with the commit; see `.gitattributes`.
const OF_ARCHIVE: &str = "$Format:%H$";

const OF_CHECKOUT: &str = git_version::git_version!(
    args = ["--always", "--exclude=*", "--abbrev=10", "--dirty=-modified"],
    fallback = "unknown"
);

/// As many digits as for a checkout.
const DIGITS: usize = 10;

/// The abbreviated commit. An archive's own commit comes first, because it may be unpacked in another repository.
pub(crate) fn id() -> &'static str {
    match OF_ARCHIVE.get(..DIGITS) {
        Some(id) if !id.starts_with('$') => id,
        _ => OF_CHECKOUT,
    }
}
