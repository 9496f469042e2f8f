//! Holds processes still for a moment. Unlike SIGSTOP, ptrace is invisible to a process's parent, and the kernel
//! lets the process continue when the tracing thread ends, even if hastmon is killed.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::mpsc::{self, Sender};
use std::thread::{self, JoinHandle};
use std::time::Duration;
use std::{fs, io};

use hastmon_sys::proc;
use hastmon_sys::proc_stat::StatLine;
use hastmon_sys::program::{now, sleep};
use nix::sys::ptrace;
use nix::unistd::Pid;

use super::lock;

/// The longest pause, even if the caller hangs. It is below the usual time limits of clients and health checks.
pub(super) const MAX_PAUSE: Duration = Duration::from_secs(2);
/// Writers run this many times as long as they were paused, however many standbys there are.
const RUN_FACTOR: u32 = 19;
/// A thread stops as soon as its system call returns.
const POLL_INTERVAL: Duration = Duration::from_micros(200);

/// No pause begins before this time.
static NEXT_PAUSE: Mutex<Duration> = Mutex::new(Duration::ZERO);

/// The processes continue when this is dropped.
pub(super) struct Pause {
    end: Sender<()>,
    tracer: Option<JoinHandle<()>>,
    began: Duration,
}

impl Pause {
    /// `None` if the last pause is too recent, or if a process has ended or may not be traced.
    pub(super) fn begin(processes: BTreeSet<i32>) -> Option<Self> {
        let (mut next, began) = (lock(&NEXT_PAUSE), now());
        if processes.is_empty() || began < *next {
            return None;
        }
        let ((end, ended), (report, stopped), until) = (mpsc::channel(), mpsc::channel(), began + MAX_PAUSE);
        let trace = move || {
            if processes.iter().all(|process| stop_threads(*process, until).is_ok()) && report.send(()).is_ok() {
                let _ = ended.recv_timeout(until.saturating_sub(now()));
            }
        };
        let pause = Self { end, tracer: Some(thread::Builder::new().spawn(trace).ok()?), began };
        *next = until;
        drop(next);
        stopped.recv().ok().map(|()| pause)
    }

    pub(super) fn length(&self) -> Duration {
        now().saturating_sub(self.began).min(MAX_PAUSE)
    }

    pub(super) fn lasts(&self) -> bool {
        self.length() < MAX_PAUSE
    }
}

impl Drop for Pause {
    fn drop(&mut self) {
        let _ = self.end.send(());
        let _ = self.tracer.take().map(JoinHandle::join);
        *lock(&NEXT_PAUSE) = now() + self.length() * RUN_FACTOR;
    }
}

/// Whether a process may be suspended. The init process and hastmon's own may not.
pub(super) fn may_pause(process: i32) -> bool {
    process != 1 && proc::read(process, "comm").ok() != proc::read("self", "comm").ok()
}

/// The letter for a thread's state in /proc. `None` if the thread has exited.
fn state_of(process: i32, thread: i32) -> Option<u8> {
    let text = fs::read(proc::path(process, &format!("task/{thread}/stat"))).ok()?;
    StatLine::parse(&text).filter(|stat| !stat.is_zombie() && stat.state != b'X').map(|stat| stat.state)
}

/// Begins to stop a thread. One that has exited since it was listed writes nothing more, and is no error.
fn seize(process: i32, thread: i32) -> io::Result<()> {
    let id = Pid::from_raw(thread);
    match ptrace::seize(id, ptrace::Options::empty()).and_then(|()| ptrace::interrupt(id)) {
        Err(error) if state_of(process, thread).is_some() => Err(error.into()),
        _ => Ok(()),
    }
}

/// Returns when all threads of a process have stopped. Nothing waits for them with waitpid(2), so a signal that arrives
/// meanwhile is delivered afterwards.
fn stop_threads(process: i32, until: Duration) -> io::Result<()> {
    let mut seized = BTreeSet::new();
    while now() < until {
        let mut is_still = true;
        for task in fs::read_dir(proc::path(process, "task"))? {
            let Ok(id) = task?.file_name().to_string_lossy().parse() else { continue };
            match state_of(process, id) {
                None => {}
                Some(_) if seized.insert(id) => {
                    seize(process, id)?;
                    is_still = false;
                }
                Some(state) => is_still &= state == b't',
            }
        }
        if is_still {
            return Ok(());
        }
        sleep(POLL_INTERVAL);
    }
    Err(io::ErrorKind::TimedOut.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thread_that_has_just_exited_fails_no_suspension() {
        let mut child = std::process::Command::new("true").spawn().unwrap();
        let id = i32::try_from(child.id()).unwrap();
        while state_of(id, id).is_some() {
            sleep(POLL_INTERVAL);
        }
        assert!(seize(id, id).is_ok(), "before it is reaped");
        child.wait().unwrap();
        assert!(seize(id, id).is_ok(), "afterwards");
        let own = i32::try_from(std::process::id()).unwrap();
        assert!(seize(own, own).is_err(), "a running thread that cannot be traced");
    }
}
