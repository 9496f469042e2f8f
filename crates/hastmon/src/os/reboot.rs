//! Reboots this host at once, even if its disks hang and no process can be started. It is used when a resource cannot
//! be stopped, usually because of a hanging disk. Nothing is synced first, and no program is run where the kernel can
//! be asked directly.

use std::io;

/// The SysRq trigger of Linux. Writing "b" reboots without syncing or unmounting. Not all kernels have it.
#[cfg(target_os = "linux")]
const TRIGGER: &str = "/proc/sysrq-trigger";

/// Reboots this host. Returns only on failure.
///
/// # Errors
/// Fails if rebooting is not permitted or not supported. The error lists every reason.
#[cfg(target_os = "linux")]
pub fn now() -> io::Result<()> {
    use rustix::system::{RebootCommand, reboot};
    by(|| std::fs::write(TRIGGER, "b"), || Ok(reboot(RebootCommand::Restart)?))
}

/// Tries both methods, because a trigger that accepts the write may still do nothing, for example in a container.
#[cfg(target_os = "linux")]
fn by(trigger: impl FnOnce() -> io::Result<()>, call: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    let first = trigger();
    call().map_err(|second| {
        let first = first.map_or_else(|error| error.to_string(), |()| "it did nothing".to_string());
        io::Error::new(second.kind(), format!("{TRIGGER}: {first}; the system call reboot: {second}"))
    })
}

/// Reboots this host by running `reboot` without syncing. FreeBSD has no safe system call for it.
///
/// # Errors
/// Fails if `reboot` cannot be started.
#[cfg(not(target_os = "linux"))]
pub fn now() -> io::Result<()> {
    let mut command = std::process::Command::new("reboot");
    command.arg("-qn").stdin(std::process::Stdio::null()).spawn().map(drop)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;
    use std::cell::RefCell;

    #[test]
    fn the_trigger_comes_first_and_the_call_follows_when_nothing_has_happened() {
        let order = RefCell::new(Vec::new());
        let note = |what| {
            order.borrow_mut().push(what);
            Ok(())
        };
        by(|| note("trigger"), || note("call")).unwrap();
        assert_eq!(order.into_inner(), ["trigger", "call"]);
    }

    #[test]
    fn without_a_trigger_the_call_is_made_and_when_both_fail_both_reasons_are_told() {
        let refused = |kind: io::ErrorKind| move || Err(io::Error::from(kind));
        assert!(by(refused(io::ErrorKind::NotFound), || Ok(())).is_ok());
        let told =
            by(refused(io::ErrorKind::NotFound), refused(io::ErrorKind::PermissionDenied)).unwrap_err().to_string();
        assert!(
            told.contains("sysrq-trigger: entity not found") && told.contains("reboot: permission denied"),
            "{told}"
        );
    }
}
