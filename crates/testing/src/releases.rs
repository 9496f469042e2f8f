//! Reads the list of releases. `tests/lib/releasing` compares it with the git history.

const LIST: &str = include_str!("../../../packaging/releases.txt");

/// The versions of all releases, oldest first.
pub fn versions() -> Vec<&'static str> {
    column(0)
}

/// The abbreviated commits of all releases, oldest first.
pub fn commits() -> Vec<&'static str> {
    column(1)
}

fn column(index: usize) -> Vec<&'static str> {
    LIST.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_whitespace().nth(index)).collect()
}
