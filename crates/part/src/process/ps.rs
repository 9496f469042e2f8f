//! The process table from ps(1). FreeBSD offers no other source without unsafe code.

use std::io;
use std::process::Command;

use hastmon_sys::program::{PATH, run};
use rustix::process::Pid;

use super::ProcessEntry;

/// The process with this PID; `None` if it has exited.
pub(super) fn find(process: Pid) -> Option<ProcessEntry> {
    ps(&["-p", &process.to_string()]).ok()?.pop()
}

/// All live processes.
///
/// # Errors
/// If `ps` cannot be started.
pub(super) fn all() -> io::Result<Vec<ProcessEntry>> {
    ps(&["-ax"])
}

/// The process as named in messages: only its PID.
#[cfg(not(target_os = "linux"))]
pub(super) fn name(process: Pid) -> String {
    process.to_string()
}

/// Always `None`: the environment of a process is not visible, so processes that have left the session are not found.
#[cfg(not(target_os = "linux"))]
pub(super) const fn variable(_: Pid, _: &str) -> Option<String> {
    None
}

fn ps(which: &[&str]) -> io::Result<Vec<ProcessEntry>> {
    let mut command = Command::new("ps");
    command.args(which).args(["-o", "pid=", "-o", "sid=", "-o", "state=", "-o", "lstart="]);
    let result = run(command.env("PATH", PATH).env("LC_ALL", "C"), None)?;
    Ok(result.output.lines().filter_map(parse).collect())
}

/// Parses `PID SESSION STATE START`, where the start time has several words.
fn parse(line: &str) -> Option<ProcessEntry> {
    let mut words = line.split_whitespace();
    let process = Pid::from_raw(words.next()?.parse().ok()?)?;
    let session = words.next()?.parse().ok()?;
    let has_ended = words.next()?.starts_with('Z');
    (!has_ended).then(|| ProcessEntry { process, session, start_time: words.collect::<Vec<_>>().join("_") })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_process_is_listed_with_its_start_time() {
        let own = rustix::process::getpid();
        let found = find(own).unwrap();
        assert!(!found.start_time.is_empty());
        assert!(all().unwrap().contains(&found));
        assert_eq!(parse("12 12 Z Mon Dec 21 09:00:00 2026"), None);
    }
}
