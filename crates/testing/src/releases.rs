//! Reads the list of releases. `tests/lib/releasing` compares it with the git history.

const LIST: &str = include_str!("../../../packaging/releases.txt");

/// The abbreviated commits of all releases, oldest first.
pub fn commits() -> Vec<&'static str> {
    LIST.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_whitespace().nth(1)).collect()
}
