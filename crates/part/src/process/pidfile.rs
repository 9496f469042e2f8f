//! Watches the process named in a service's PID file, so that its exit is noticed whoever started it.

use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use hastmon_sys::files;
use rustix::process::{Pid, PidfdFlags, pidfd_open};

use crate::process::{is_alive, start_time_of};
use crate::watch::{Trigger, WATCHED_CHECK_INTERVAL, Watch};

/// The tolerance when comparing start times. The kernel rounds them, and the clock may have been set since.
const SLACK: Duration = Duration::from_secs(2);

/// Watches the process that a PID file names. A process newer than the file has only reused the PID and is ignored.
#[must_use]
pub fn watch(path: &Path) -> Watch {
    open_process(path).map_or_else(Watch::default, |(process, descriptor)| {
        let trigger = Trigger::readable(descriptor, move |_| is_alive(process));
        Watch { triggers: vec![trigger], check_interval: WATCHED_CHECK_INTERVAL }
    })
}

fn open_process(path: &Path) -> Option<(Pid, std::os::fd::OwnedFd)> {
    let number: u32 = files::read_text(path).ok()?.split_whitespace().next()?.parse().ok()?;
    let process = Pid::from_raw(number.try_into().ok()?)?;
    let descriptor = pidfd_open(process, PidfdFlags::NONBLOCK).ok()?;
    let written = fs::metadata(path).and_then(|file| file.modified()).ok()?;
    (boot_time()? + start_time_of(process)? <= written + SLACK).then_some((process, descriptor))
}

/// The wall-clock time at which this host booted.
fn boot_time() -> Option<SystemTime> {
    let text = fs::read_to_string("/proc/stat").ok()?;
    let seconds = text.lines().find_map(|line| line.strip_prefix("btime "))?;
    Some(UNIX_EPOCH + Duration::from_secs(seconds.trim().parse().ok()?))
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn fifo_and_negative_number_are_ignored() {
        let directory = tempfile::tempdir().unwrap();
        let [fifo, negative] = ["fifo", "negative"].map(|name| directory.path().join(name));
        rustix::fs::mkfifoat(rustix::fs::CWD, &fifo, rustix::fs::Mode::RWXU).unwrap();
        fs::write(&negative, "-1").unwrap();
        assert!(watch(&fifo).triggers.is_empty() && watch(&negative).triggers.is_empty());
    }

    #[test]
    fn exit_is_detected_and_reused_pid_is_not_watched() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("pid");
        assert!(watch(&path).triggers.is_empty());
        let mut service = Command::new("sleep").arg("1000").spawn().unwrap();
        fs::write(&path, format!("{}\n", service.id())).unwrap();
        let (process, _, is_unchanged) = watch(&path).triggers.into_iter().next().unwrap().into_parts();
        assert!(is_unchanged(&process));
        // Simulate the stale file of a service that exited long ago.
        let file = fs::File::options().write(true).open(&path).unwrap();
        file.set_modified(SystemTime::now() - Duration::from_secs(3600)).unwrap();
        assert!(watch(&path).triggers.is_empty());
        service.kill().unwrap();
        service.wait().unwrap();
        assert!(!is_unchanged(&process));
    }
}
