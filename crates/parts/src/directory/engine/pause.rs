//! Holds a process still for a moment. Unlike SIGSTOP, ptrace is invisible to the process's parent, and the kernel
//! lets the process continue when the tracing thread ends, even if hastmon is killed.

use std::collections::BTreeSet;
use std::sync::mpsc::{self, Sender};
use std::thread::{self, JoinHandle};
use std::time::Duration;
use std::{fs, io};

use nix::sys::ptrace;
use nix::unistd::Pid;

use crate::proc;
use crate::program::{now, sleep};

/// The longest pause, even if the caller hangs. It is below the usual time limits of clients and health checks.
const MAX_PAUSE: Duration = Duration::from_secs(2);
/// A thread stops as soon as its system call returns.
const POLL_INTERVAL: Duration = Duration::from_micros(200);

/// The process continues when this is dropped.
pub(super) struct Pause {
    end: Sender<()>,
    tracer: Option<JoinHandle<()>>,
    until: Duration,
}

impl Pause {
    /// `None` if the process has ended, or may not be traced.
    pub(super) fn begin(process: i32) -> Option<Self> {
        let ((end, ended), (report, stopped), until) = (mpsc::channel(), mpsc::channel(), now() + MAX_PAUSE);
        let trace = move || {
            if stop_threads(process, until).is_ok() && report.send(()).is_ok() {
                let _ = ended.recv_timeout(until.saturating_sub(now()));
            }
        };
        let pause = Self { end, tracer: Some(thread::Builder::new().spawn(trace).ok()?), until };
        stopped.recv().ok().map(|()| pause)
    }

    pub(super) fn lasts(&self) -> bool {
        now() < self.until
    }
}

impl Drop for Pause {
    fn drop(&mut self) {
        let _ = self.end.send(());
        let _ = self.tracer.take().map(JoinHandle::join);
    }
}

/// Nothing waits for the threads with waitpid(2), so a signal that arrives meanwhile is delivered afterwards.
fn stop_threads(process: i32, until: Duration) -> io::Result<()> {
    let mut seized = BTreeSet::new();
    while now() < until {
        let mut is_still = true;
        for task in fs::read_dir(format!("/proc/{process}/task"))? {
            let Ok(id) = task?.file_name().to_string_lossy().parse() else { continue };
            let stat = fs::read_to_string(format!("/proc/{process}/task/{id}/stat")).unwrap_or_default();
            match proc::stat_fields(&stat).and_then(|mut fields| fields.next()) {
                None | Some("Z" | "X") => {}
                _ if seized.insert(id) => {
                    ptrace::seize(Pid::from_raw(id), ptrace::Options::empty())?;
                    ptrace::interrupt(Pid::from_raw(id))?;
                    is_still = false;
                }
                state => is_still &= state == Some("t"),
            }
        }
        if is_still {
            return Ok(());
        }
        sleep(POLL_INTERVAL);
    }
    Err(io::ErrorKind::TimedOut.into())
}
