//! The process table on Linux.

use std::io;

pub(super) use hastmon_sys::proc::name;
use hastmon_sys::proc::{self, Stat};
use rustix::process::Pid;

use super::ProcessEntry;

/// The process with this PID; `None` if it has exited.
pub(super) fn find(process: Pid) -> Option<ProcessEntry> {
    entry(process, proc::stat(process).ok()??)
}

/// All live processes.
///
/// # Errors
/// If /proc cannot be read.
pub(super) fn all() -> io::Result<Vec<ProcessEntry>> {
    proc::all()?.filter_map(|process| process.map(find).transpose()).collect()
}

/// The value of an environment variable of a process.
pub(super) fn variable(process: Pid, name: &str) -> Option<String> {
    let environment = proc::read(process, "environ").ok()??;
    let mut values = environment.split(|byte| *byte == 0).filter_map(|entry| entry.strip_prefix(name.as_bytes()));
    let value = values.find_map(|rest| rest.strip_prefix(b"="))?;
    Some(String::from_utf8_lossy(value).into_owned())
}

fn entry(process: Pid, stat: Stat) -> Option<ProcessEntry> {
    // The main thread may exit before the others.
    let lives = !stat.is_zombie || stat.threads > 1;
    lives.then_some(ProcessEntry { process, session: stat.session, start_time: stat.start_time })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_is_alive_until_its_last_thread_exits() {
        let lives = |is_zombie: bool, threads: u32| {
            let stat = Stat { is_zombie, parent: 1, group: 34, session: 56, threads, start_time: "789".to_owned() };
            entry(Pid::from_raw(12).unwrap(), stat).is_some()
        };
        assert_eq!((lives(false, 1), lives(true, 1), lives(true, 2)), (true, false, true));
    }

    #[test]
    fn own_process_is_listed() {
        let own = rustix::process::getpid();
        assert!(all().unwrap().contains(&find(own).unwrap()));
        assert_eq!(variable(own, "PATH"), std::env::var("PATH").ok());
        assert_eq!(variable(own, "PAT"), None);
    }
}
