//! Watches the process named in a service's PID file, so that its exit is noticed whoever started it.

use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::process::{Pid, PidfdFlags, pidfd_open};

use crate::process::{began, is_alive};
use crate::watch::{ENOUGH_FOR, Sign, Watch};

/// The tolerance when comparing start times. The kernel rounds them, and the clock may have been set since.
const SLACK: Duration = Duration::from_secs(2);

/// Watches the process that a PID file names. A process newer than the file has only reused the PID and is ignored.
#[must_use]
pub fn watch(path: &Path) -> Watch {
    named(path).map_or_else(Watch::default, |(process, descriptor)| {
        let sign = Sign::readable(descriptor, move |_| is_alive(process));
        Watch { signs: vec![sign], enough_for: ENOUGH_FOR }
    })
}

fn named(path: &Path) -> Option<(Pid, std::os::fd::OwnedFd)> {
    let process = Pid::from_raw(fs::read_to_string(path).ok()?.split_whitespace().next()?.parse().ok()?)?;
    let descriptor = pidfd_open(process, PidfdFlags::NONBLOCK).ok()?;
    let written = fs::metadata(path).and_then(|file| file.modified()).ok()?;
    (booted()? + began(process)? <= written + SLACK).then_some((process, descriptor))
}

/// The wall-clock time at which this host booted.
fn booted() -> Option<SystemTime> {
    let text = fs::read_to_string("/proc/stat").ok()?;
    let seconds = text.lines().find_map(|line| line.strip_prefix("btime "))?;
    Some(UNIX_EPOCH + Duration::from_secs(seconds.trim().parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[test]
    fn the_end_of_the_process_that_a_file_names_is_seen_and_one_that_only_has_its_number_is_not_watched() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("pid");
        assert!(watch(&path).signs.is_empty());
        let mut service = Command::new("sleep").arg("1000").spawn().unwrap();
        fs::write(&path, format!("{}\n", service.id())).unwrap();
        let (process, _, holds) = watch(&path).signs.into_iter().next().unwrap().into_parts();
        assert!(holds(&process));
        // Simulate the stale file of a service that exited long ago.
        let file = fs::File::options().write(true).open(&path).unwrap();
        file.set_modified(SystemTime::now() - Duration::from_secs(3600)).unwrap();
        assert!(watch(&path).signs.is_empty());
        service.kill().unwrap();
        service.wait().unwrap();
        assert!(!holds(&process));
    }
}
