//! Mock system programs for tests.

use std::ffi::OsString;
use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

use hastmon_part::PartState;
use hastmon_part::service_manager::search_path;
use tempfile::TempDir;

/// A directory with mock programs. Each logs its arguments and finds the directory in `$dir`.
pub(crate) struct MockPrograms(TempDir);

impl MockPrograms {
    pub(crate) fn new(name: &str, script: &str) -> Self {
        let programs = Self(tempfile::tempdir().unwrap());
        programs.put("log", "");
        programs.add(name, script);
        programs
    }

    /// Adds another mock program.
    pub(crate) fn add(&self, name: &str, script: &str) {
        let dir = self.0.path().display();
        // Write from another process: a concurrent test's child would inherit the open file, and it could not be
        // executed.
        let write = format!("cat >{dir}/{name} && chmod 755 {dir}/{name}");
        let mut shell = Command::new("sh").args(["-c", &write]).stdin(Stdio::piped()).spawn().unwrap();
        let text = format!("#!/bin/sh\ndir={dir}\necho \"$*\" >>$dir/log\n{script}\n");
        shell.stdin.take().unwrap().write_all(text.as_bytes()).unwrap();
        assert!(shell.wait().unwrap().success());
    }

    pub(crate) fn directory(&self) -> &Path {
        self.0.path()
    }

    pub(crate) fn put(&self, name: &str, text: &str) {
        fs::write(self.0.path().join(name), text).unwrap();
    }

    pub(crate) fn remove(&self, name: &str) {
        fs::remove_file(self.0.path().join(name)).unwrap();
    }

    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.0.path().join("log")).unwrap()
    }

    pub(crate) fn path(&self) -> OsString {
        let mut path = self.0.path().as_os_str().to_owned();
        path.push(":");
        path.push(search_path());
        path
    }
}

/// A mock `docker`.
#[cfg(target_os = "linux")]
pub(crate) fn engine() -> MockPrograms {
    MockPrograms::new("docker", include_str!("mock_engine.sh"))
}

/// The message of an unclear state.
pub(crate) fn why(state: PartState) -> String {
    let PartState::Unclear(why) = state else { panic!("{state:?}") };
    why
}
