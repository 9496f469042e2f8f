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
    try_both(|| std::fs::write(TRIGGER, "b"), || Ok(reboot(RebootCommand::Restart)?))
}

/// Tries both methods, because a trigger that accepts the write may still do nothing, for example in a container.
#[cfg(target_os = "linux")]
fn try_both(trigger: impl FnOnce() -> io::Result<()>, call: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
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
    fn trigger_is_tried_before_the_system_call() {
        let order = RefCell::new(Vec::new());
        let note = |what| {
            order.borrow_mut().push(what);
            Ok(())
        };
        try_both(|| note("trigger"), || note("call")).unwrap();
        assert_eq!(order.into_inner(), ["trigger", "call"]);
    }

    #[test]
    fn system_call_is_the_fallback_and_both_failures_are_reported() {
        let refused = |kind: io::ErrorKind| move || Err(io::Error::from(kind));
        assert!(try_both(refused(io::ErrorKind::NotFound), || Ok(())).is_ok());
        let text = try_both(refused(io::ErrorKind::NotFound), refused(io::ErrorKind::PermissionDenied))
            .unwrap_err()
            .to_string();
        assert!(
            text.contains("sysrq-trigger: entity not found") && text.contains("reboot: permission denied"),
            "{text}"
        );
    }
}
