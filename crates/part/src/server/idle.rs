//! Detects with a few system calls that a server may have changed since a step, so that an idle one needs few steps.
//! Whatever cannot be watched counts as changed.

use std::fs::File;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use hastmon_sys::proc_stat::StatLine;
use rustix::io::{ioctl_fionread, read};

use crate::job;

/// The watch over a server's directories and processes, and over the jobs of this process.
#[derive(Default)]
pub struct Idle {
    events: Option<OwnedFd>,
    /// The directories are watched, and had no event before this step. A write causes its event before it is flushed, so
    /// its effect may only show one step later.
    is_quiet: bool,
    ended_jobs: usize,
    /// The `stat` file of each process; `None` unless the step has found the server idle.
    processes: Option<Vec<File>>,
}

impl Idle {
    /// Call this before a step observes the server, so that no change is missed.
    pub fn begin_step(&mut self, directories: &[PathBuf]) {
        let had_events = self.events.as_ref().is_some_and(|events| read(events, &mut [0_u8; 4096]).is_ok());
        self.is_quiet = watch(&mut self.events, directories) && !had_events;
        (self.ended_jobs, self.processes) = (job::ended(), None);
    }

    /// Records that the step has found nothing to do for as long as these processes run.
    pub fn enter(&mut self, pids: &[i32]) {
        if self.is_quiet {
            self.processes = pids.iter().map(|pid| File::open(hastmon_sys::proc::path(pid, "stat")).ok()).collect();
        }
    }

    /// Whether the server is still idle. Never waits for a disk.
    pub fn lasts(&self) -> bool {
        let (Some(events), Some(processes)) = (&self.events, &self.processes) else { return false };
        job::ended() == self.ended_jobs && ioctl_fionread(events) == Ok(0) && processes.iter().all(is_responsive)
    }
}

/// Requests one event for each directory, so that a busy server does not pay for an event with each write.
#[cfg(target_os = "linux")]
fn watch(events: &mut Option<OwnedFd>, directories: &[PathBuf]) -> bool {
    use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
    if events.is_none() {
        *events = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK).ok();
    }
    let Some(events) = events.as_ref() else { return false };
    let names = WatchFlags::CREATE | WatchFlags::DELETE | WatchFlags::MOVE | WatchFlags::MOVE_SELF;
    // The disk watch keeps writing to a file that it has removed.
    let flags = names | WatchFlags::MODIFY | WatchFlags::ATTRIB | WatchFlags::EXCL_UNLINK | WatchFlags::ONESHOT;
    directories.iter().all(|directory| inotify::add_watch(events, directory.as_path(), flags).is_ok())
}

#[cfg(not(target_os = "linux"))]
fn watch(_: &mut Option<OwnedFd>, _: &[PathBuf]) -> bool {
    false
}

/// Whether a process has not exited, is not stopped, and does not wait for a disk.
fn is_responsive(stat: &File) -> bool {
    let mut start = [0_u8; 64];
    if stat.read_at(&mut start, 0).is_err() {
        return false;
    }
    StatLine::parse(&start).is_some_and(|stat| matches!(stat.state, b'S' | b'R'))
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::process::Command;
    use std::time::Duration;

    use hastmon_sys::program::sleep;
    use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

    use super::*;
    use crate::job::Job;

    fn step(idle: &mut Idle, directory: PathBuf, pid: Pid) -> bool {
        idle.begin_step(&[directory]);
        idle.enter(&[pid.as_raw_pid()]);
        idle.lasts()
    }

    #[test]
    fn write_ended_job_and_stopped_or_dead_process_each_call_for_a_step() {
        let directory = tempfile::tempdir().unwrap();
        let mut server = Command::new("sleep").arg("600").spawn().unwrap();
        let (path, pid, mut idle) = (directory.path(), Pid::from_child(&server), Idle::default());
        let settle = |idle: &mut Idle| {
            for _ in 0..6000 {
                if step(idle, path.into(), pid) {
                    return;
                }
                sleep(Duration::from_millis(10));
            }
            panic!("never idle");
        };
        assert!(!step(&mut idle, path.join("missing"), pid));
        for _ in 0..2 {
            settle(&mut idle);
            std::fs::write(path.join("log"), "commit").unwrap();
            assert!(!idle.lasts() && !step(&mut idle, path.into(), pid));
        }
        settle(&mut idle);
        let job = Job::start(|| Ok(()));
        assert_eq!(job.result(Duration::MAX), Some(Ok(())));
        // The second call returns when the thread has finished.
        assert!(job.result(Duration::MAX).is_some() && !idle.lasts());
        settle(&mut idle);
        kill_process(pid, Signal::STOP).unwrap();
        waitid(WaitId::Pid(pid), WaitIdOptions::STOPPED).unwrap();
        assert!(!idle.lasts());
        server.kill().unwrap();
        server.wait().unwrap();
        assert!(!idle.lasts());
    }
}
