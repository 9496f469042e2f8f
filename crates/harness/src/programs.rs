//! Finds the programs under test.

use std::path::PathBuf;

/// Names a directory whose programs are tested instead of those just built, such as a package or another
/// implementation.
const PROGRAMS_VAR: &str = "HASTMON_TEST_PROGRAMS";

/// The directory into which cargo has built the programs. The running test is below it, in `build/PACKAGE/HASH/out`.
pub fn built() -> PathBuf {
    std::env::current_exe().unwrap().ancestors().nth(5).unwrap().to_owned()
}

/// The directory of the programs under test.
pub fn directory() -> PathBuf {
    std::env::var_os(PROGRAMS_VAR).map_or_else(built, PathBuf::from)
}

/// The path of `hastmon`.
pub fn hastmon() -> PathBuf {
    directory().join("hastmon")
}

/// The path of `hastmonctl`.
pub fn hastmonctl() -> PathBuf {
    directory().join("hastmonctl")
}
