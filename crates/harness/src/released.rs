//! The programs of the latest release, and an operator's orders that must survive an upgrade from it.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::command::Output;
use crate::time::wait_for;

/// The commit of the latest release, or `None` if the test is skipped. `.config/nextest.toml` builds that release for
/// the modules that are named `released` or `last_release`.
pub fn latest() -> Option<&'static str> {
    if std::env::var_os("HASTMON_TEST_RELEASED").is_none() {
        hastmon_testing::skip("no release was built; this needs tests/run and the whole git history");
        return None;
    }
    hastmon_testing::releases::commits().pop()
}

/// The path of a program of the release with this commit.
pub fn program_of(release: &str, program: &str) -> PathBuf {
    let directory =
        std::env::var("HASTMON_TEST_RELEASED").expect("HASTMON_TEST_RELEASED: the output of tests/lib/released");
    let path = PathBuf::from(directory).join(release).join(program);
    assert!(path.exists(), "{} is not there", path.display());
    path
}

/// The newest version before that of the latest release that has the same length, and so can replace it in a program.
pub fn older() -> &'static str {
    let mut versions = hastmon_testing::releases::versions();
    let latest = versions.pop().unwrap();
    versions.into_iter().rfind(|version| version.len() == latest.len()).expect("no older version has that length")
}

/// Copies the programs of a release to a new directory in `parent`, with `new` in place of each `old` in the daemon.
pub fn altered_programs(release: &str, parent: &Path, old: &str, new: &str) -> PathBuf {
    let (mut bytes, directory) = (fs::read(program_of(release, "hastmon")).unwrap(), parent.join("altered"));
    let mut count = 0;
    for at in 0..bytes.len() - old.len() {
        if bytes[at] == old.as_bytes()[0] && bytes[at..].starts_with(old.as_bytes()) {
            bytes[at..at + old.len()].copy_from_slice(new.as_bytes());
            count += 1;
        }
    }
    assert!(count > 0, "the program has no {old}");
    fs::create_dir_all(&directory).unwrap();
    fs::write(directory.join("hastmon"), bytes).unwrap();
    fs::set_permissions(directory.join("hastmon"), fs::Permissions::from_mode(0o755)).unwrap();
    fs::copy(program_of(release, "hastmonctl"), directory.join("hastmonctl")).unwrap();
    directory
}

/// A `stop` of the extra resource `job`, and a `drain` of one node, in a cluster of a, b and w.
pub struct Orders<C> {
    /// Runs hastmonctl on a node.
    ctl: C,
    /// Each start of `job` creates this file.
    started: PathBuf,
}

impl<C: Fn(&str, &[&str]) -> Output> Orders<C> {
    /// Adds `job` to a configuration file. Call this before the daemons start.
    pub fn new(config: &Path, ctl: C) -> Self {
        let script = config.with_file_name("job");
        let text = "#!/bin/sh\nruns=$0.$HASTMON_NODE\n\
            case $1 in start) touch $runs $0.started ;; stop) rm -f $runs ;; status) test -e $runs ;; esac\n";
        fs::write(&script, text).unwrap();
        fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
        let resource = format!("resource job {{ exec {} lease 5 stop_timeout 5 }}\n", script.display());
        fs::write(config, fs::read_to_string(config).unwrap() + &resource).unwrap();
        Self { ctl, started: script.with_extension("started") }
    }

    pub fn give(&self, drained: &str) {
        self.wait_status("job", |status| status.contains("3 of 3 votes") || status.contains("held by"));
        wait_for("job has started", || self.started.exists());
        self.run(&["stop", "job"]);
        self.run(&["drain", drained]);
        self.wait_status("job", |status| status.contains("  stopped: ") && status.contains("  drained: "));
        fs::remove_file(&self.started).unwrap();
    }

    pub fn assert_in_force(&self, database: &str, drained: &str) {
        self.wait_status(database, |status| status.contains(&format!("  drained: {drained} by ")));
        self.wait_status("job", |status| status.contains("  stopped: "));
        assert!(!self.started.exists(), "the stopped resource was started");
        // All nodes read the same file, so none may report a difference, whatever its release.
        for node in ["a", "b", "w"] {
            let status: Value =
                serde_json::from_str(&(self.ctl)(node, &["status", "--json", database]).stdout).unwrap();
            assert_eq!(status["resources"][0]["differences"], json!([]), "on {node}");
        }
    }

    pub fn lift(&self, drained: &str) {
        self.run(&["undrain", drained]);
        self.run(&["start", "job"]);
        assert!(self.started.exists());
    }

    #[track_caller]
    fn run(&self, arguments: &[&str]) {
        let output = (self.ctl)("w", arguments);
        assert_eq!(output.code, 0, "{arguments:?}: {output:?}");
    }

    #[track_caller]
    fn wait_status(&self, resource: &str, is_expected: impl Fn(&str) -> bool) {
        for node in ["a", "b", "w"] {
            let what = format!("{node} shows the expected status of {resource}");
            wait_for(&what, || is_expected(&(self.ctl)(node, &["status", resource]).stdout));
        }
    }
}
