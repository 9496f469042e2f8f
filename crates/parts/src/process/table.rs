//! The process table on Linux.

use std::io;

use rustix::process::Pid;

use super::Entry;
pub(super) use crate::proc::name;
use crate::proc::{self, Stat};

/// The process with this PID; `None` if it has exited.
pub(super) fn find(process: Pid) -> Option<Entry> {
    entry(process, proc::stat(process).ok()??)
}

/// All live processes.
///
/// # Errors
/// If /proc cannot be read.
pub(super) fn all() -> io::Result<Vec<Entry>> {
    proc::all()?.filter_map(|process| process.map(find).transpose()).collect()
}

/// The value of an environment variable of a process.
pub(super) fn variable(process: Pid, name: &str) -> Option<String> {
    let environment = proc::read(process, "environ").ok()??;
    let mut values = environment.split(|byte| *byte == 0).filter_map(|entry| entry.strip_prefix(name.as_bytes()));
    let value = values.find_map(|rest| rest.strip_prefix(b"="))?;
    Some(String::from_utf8_lossy(value).into_owned())
}

fn entry(process: Pid, stat: Stat) -> Option<Entry> {
    // The main thread may exit before the others.
    let lives = !stat.has_ended || stat.threads > 1;
    lives.then_some(Entry { process, session: stat.session, began: stat.began })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_lives_until_its_last_thread_has_ended() {
        let lives = |has_ended: bool, threads: u32| {
            let stat = Stat { has_ended, parent: 1, group: 34, session: 56, threads, began: "789".to_owned() };
            entry(Pid::from_raw(12).unwrap(), stat).is_some()
        };
        assert_eq!((lives(false, 1), lives(true, 1), lives(true, 2)), (true, false, true));
    }

    #[test]
    fn this_process_is_among_them() {
        let own = rustix::process::getpid();
        assert!(all().unwrap().contains(&find(own).unwrap()));
        assert_eq!(variable(own, "PATH"), std::env::var("PATH").ok());
        assert_eq!(variable(own, "PAT"), None);
    }
}
