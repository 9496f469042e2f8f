//! Keeps a host from starting programs, as a host does that is short of processor time or memory. Needs strace.

use std::fs;
use std::process::{Child, Command, Stdio};

use crate::process;
use crate::time::{WAIT_TIMEOUT, wait_for};

/// While this value lives, a program that some processes start is not loaded before a test's wait has timed out.
pub struct StalledStarts(Child);

impl StalledStarts {
    /// Stalls the workers among these processes. The other processes of the host work as usual.
    pub fn of_workers(pids: Vec<i32>) -> Self {
        let is_worker = |pid: &i32| process::title(*pid).is_some_and(|title| title.starts_with("hastmon: "));
        let workers: Vec<i32> = pids.into_iter().filter(is_worker).collect();
        assert!(!workers.is_empty());
        let delay = format!("inject=execve,execveat:delay_enter={}", (WAIT_TIMEOUT * 3).as_micros());
        let mut command = Command::new("strace");
        command.args(["-f", "-o", "/dev/null", "-e", "trace=execve,execveat", "-e", &delay]);
        command.args(workers.iter().map(|pid| format!("-p{pid}"))).stderr(Stdio::null());
        let stalled = Self(command.spawn().expect("install strace"));
        let is_traced =
            |pid: &i32| !fs::read_to_string(format!("/proc/{pid}/status")).unwrap().contains("TracerPid:\t0");
        wait_for("strace is attached", || workers.iter().all(is_traced));
        stalled
    }
}

impl Drop for StalledStarts {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
