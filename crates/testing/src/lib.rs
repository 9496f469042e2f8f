//! Records the tests that cannot run, in all crates. `tests/lib/skip` does the same for scripts.

pub mod apart;
pub mod certificate;
pub mod golden;
pub mod packages;
pub mod ports;
pub mod releases;
pub mod user_directory;

use std::fs::File;
use std::io::Write as _;

/// The variable with the file whose lines `tests/run` lists at its end.
const LIST_VAR: &str = "HASTMON_TEST_SKIPS";
/// Unless this variable is empty, a skipped test fails.
const STRICT_VAR: &str = "HASTMON_TEST_STRICT";

/// Records that the current test, or a part of it, cannot run on this machine.
///
/// # Panics
///
/// In a strict run, and if the record cannot be written.
#[track_caller]
pub fn skip(why: &str) {
    let line = format!("NOT TESTED: {}: {why}\n", std::thread::current().name().unwrap_or("a test"));
    // `cargo test` would capture `eprintln!`, and show it only after a failure.
    let _ = std::io::stderr().write_all(line.as_bytes());
    if let Some(path) = std::env::var_os(LIST_VAR) {
        let written = File::options().append(true).open(&path).and_then(|mut file| file.write_all(line.as_bytes()));
        assert!(written.is_ok(), "cannot write to {}: {written:?}", path.display());
    }
    let is_strict = std::env::var_os(STRICT_VAR).is_some_and(|value| !value.is_empty());
    assert!(!is_strict, "{STRICT_VAR} allows no skipped test: {why}");
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::process::Command;

    use super::*;

    #[test]
    fn skip_is_listed_and_fails_a_strict_run() {
        const NAME: &str = "tests::skip_is_listed_and_fails_a_strict_run";
        const CHILD_VAR: &str = "HASTMON_TEST_IS_CHILD";
        if std::env::var_os(CHILD_VAR).is_some() {
            return skip("why");
        }
        let mut test = Command::new(std::env::current_exe().unwrap());
        test.args(["--exact", NAME]).env(CHILD_VAR, "1");
        let mut script = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/lib/skip"));
        script.args([NAME, "why"]);
        for mut command in [test, script] {
            for (strict, passes) in [("", true), ("1", false)] {
                let list = tempfile::NamedTempFile::new().unwrap();
                let output = command.env(LIST_VAR, list.path()).env(STRICT_VAR, strict).output().unwrap();
                assert_eq!(output.status.success(), passes, "{output:?}");
                assert_eq!(fs::read_to_string(list.path()).unwrap(), format!("NOT TESTED: {NAME}: why\n"));
            }
        }
    }
}
