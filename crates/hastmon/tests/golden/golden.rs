//! Reads the golden files in this directory. Never edit those of a release to make a test pass: its programs are still
//! in use.
//!
//! With `HASTMON_TEST_RECORD=DIRECTORY` the tests also write what the current build produces into that directory. The
//! files of a release are that output at its commit, less the lines of `observed.txt` that depend on timing or on the
//! laboratory. To pin a new release, first add an input line for each new variant, field or literal.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// The commits of the pinned releases, oldest first. Each directory has only the lines that its release has added.
const RELEASES: [&str; 4] = ["53ab386", "9fd4a59", "03cf0667", "009cb54a"];

/// The lines of a golden file in all releases since the first that has it, without comments.
pub(crate) fn lines(file: &str) -> Vec<String> {
    let paths =
        RELEASES.map(|release| Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(release).join(file));
    let first = paths.iter().position(|path| path.exists()).unwrap_or_else(|| panic!("no release has {file}"));
    let read = |path: &PathBuf| {
        let text = fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        assert!(text.ends_with('\n'), "{} is empty or incomplete", path.display());
        text
    };
    let text: String = paths[first..].iter().map(read).collect();
    text.lines().filter(|line| !line.starts_with('#')).map(str::to_owned).collect()
}

/// Writes the lines that the current build produces, if that was requested.
pub(crate) fn record<'a>(file: &str, lines: impl IntoIterator<Item = &'a String>) {
    if let Some(directory) = std::env::var_os("HASTMON_TEST_RECORD") {
        let text = lines.into_iter().fold(String::new(), |text, line| text + line + "\n");
        fs::write(Path::new(&directory).join(file), text).unwrap();
    }
}

/// The lines of a golden file that are not among `found`.
pub(crate) fn missing(file: &str, found: &BTreeSet<String>) -> Vec<String> {
    record(file, found);
    lines(file).into_iter().filter(|line| !found.contains(line)).collect()
}
