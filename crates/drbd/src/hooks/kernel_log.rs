//! Watches a DRBD device through the kernel's log, so that `status` need not run at each heartbeat.
//!
//! DRBD logs each change of its role. A file system that shuts down or turns read-only logs an error, and sends no other
//! event. Only the level of a message is read, and `status` finds out what has happened.

use std::os::fd::OwnedFd;
use std::time::Duration;

use hastmon_part::watch::{Trigger, Watch};
use rustix::fs::{Mode, OFlags, SeekFrom};
use rustix::io::Errno;

/// The check interval while no trigger fires. A fault of any part that causes no event is still reported within 15 s.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The longest message that any kernel returns. A read with a smaller buffer fails.
const MAX_MESSAGE_BYTES: usize = 8192;
/// The most messages that are read at once, so that a flood cannot delay the worker. A reconnection logs about 30.
const MAX_MESSAGES: usize = 128;

/// Watches a device that was seen as primary (`runs`) or not. `has_same_role` must not wait or run a program.
pub(super) fn watch(runs: bool, has_same_role: impl Fn() -> bool + 'static) -> Watch {
    match open() {
        Ok(log) => watch_log(log, runs, has_same_role),
        Err(_) => Watch::default(),
    }
}

fn open() -> Result<OwnedFd, Errno> {
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC | OFlags::NOCTTY;
    let log = rustix::fs::open("/dev/kmsg", flags, Mode::empty())?;
    rustix::fs::seek(&log, SeekFrom::End(0))?;
    Ok(log)
}

fn watch_log(log: OwnedFd, runs: bool, has_same_role: impl Fn() -> bool + 'static) -> Watch {
    if !has_same_role() {
        return Watch::default();
    }
    let trigger = Trigger::readable(log, move |log| is_harmless(log, runs) && has_same_role());
    Watch { triggers: vec![trigger], check_interval: CHECK_INTERVAL }
}

/// Reads the new messages, and returns whether all were read and none calls for a check. A standby ignores errors: it
/// has mounted nothing, and DRBD logs some just before a takeover, which a check would delay.
fn is_harmless(log: &OwnedFd, runs: bool) -> bool {
    let mut message = [0_u8; MAX_MESSAGE_BYTES];
    for _ in 0..MAX_MESSAGES {
        match rustix::io::read(log, &mut message) {
            Err(Errno::AGAIN) => return true,
            // The kernel reports overwritten messages as an error.
            Ok(0) | Err(_) => return false,
            // A message begins with its syslog priority. The kernel's own errors have 0 to 3.
            Ok(_) if runs && matches!(message, [b'0'..=b'3', b',', ..]) => return false,
            Ok(_) => {}
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::fs::File;
    use std::os::unix::net::UnixDatagram;
    use std::rc::Rc;

    use super::*;

    const SHUTDOWN: &str = "1,447,302129152,-;EXT4-fs (drbd0): shut down requested (1)\n";
    const ABORT: &str = "3,448,302131035,-;Aborting journal on device drbd0-8.\n";
    const ROLE: &str = "6,450,303970471,-;block drbd0: role( Primary -> Secondary ) \n";
    const FROM_A_PROGRAM: &str = "30,451,303980290,-;systemd[1]: Started a unit.\n";

    fn fires(runs: bool, messages: &[&str], changes_role: bool) -> bool {
        let (kernel, log) = UnixDatagram::pair().unwrap();
        log.set_nonblocking(true).unwrap();
        let has_same_role = Rc::new(Cell::new(true));
        let seen = Rc::clone(&has_same_role);
        let mut watch = watch_log(log.into(), runs, move || seen.get());
        assert_eq!(watch.check_interval, CHECK_INTERVAL);
        let (log, _, is_unchanged) = watch.triggers.pop().unwrap().into_parts();
        assert!(is_unchanged(&log));
        for message in messages {
            kernel.send(message.as_bytes()).unwrap();
        }
        has_same_role.set(!changes_role);
        !is_unchanged(&log)
    }

    #[test]
    fn only_a_role_change_of_this_device_causes_a_check() {
        for runs in [true, false] {
            assert!(fires(runs, &[ROLE], true));
            assert!(!fires(runs, &[ROLE, FROM_A_PROGRAM], false));
        }
    }

    #[test]
    fn kernel_error_causes_a_check_on_the_primary_only() {
        for error in [SHUTDOWN, ABORT] {
            assert!(fires(true, &[FROM_A_PROGRAM, error], false));
            assert!(!fires(false, &[error], false));
        }
    }

    #[test]
    fn flood_broken_log_or_uncertain_role_spares_no_check() {
        let log = |path: &str| OwnedFd::from(File::open(path).unwrap());
        for path in ["/dev/zero", "/dev/null", "/"] {
            assert!(!is_harmless(&log(path), false), "{path}");
        }
        assert_eq!(watch_log(log("/dev/null"), false, || false).check_interval, Duration::ZERO);
    }
}
