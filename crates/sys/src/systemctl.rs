//! Runs `systemctl`. The caller chooses the time limit, and words the error.

use std::ffi::OsStr;
use std::io;
use std::process::Command;
use std::time::Duration;

use crate::program::{self, RunOutput};

/// The name of the program.
pub const PROGRAM: &str = "systemctl";
/// The variables that keep the output of a system tool untranslated and free of colours.
pub const PLAIN_OUTPUT: [(&str, &str); 2] = [("LC_ALL", "C"), ("SYSTEMD_COLORS", "0")];

/// Runs the `systemctl` in this process's `PATH`, for no longer than `within`.
///
/// # Errors
/// If it cannot be started.
pub fn run(arguments: &[&str], within: Option<Duration>) -> io::Result<RunOutput> {
    program::run(&mut command(arguments), within)
}

/// Like [`run`], with `path` as the search path.
///
/// # Errors
/// If it cannot be started.
pub fn run_in(path: &OsStr, arguments: &[&str], within: Option<Duration>) -> io::Result<RunOutput> {
    program::run(command(arguments).env("PATH", path), within)
}

/// Like [`run`], for a command that must succeed. The error has `prefix` before the reason that systemctl gives.
pub fn require(prefix: &str, arguments: &[&str], within: Option<Duration>) -> Result<(), String> {
    let ran = run(arguments, within).map_err(|error| format!("cannot run systemctl: {error}"))?;
    if ran.succeeded() { Ok(()) } else { Err(format!("{prefix}{}", ran.reason())) }
}

/// Whether systemd is shutting the host down. Waits for its answer without a time limit.
pub fn is_host_stopping() -> bool {
    run(&["is-system-running"], None).is_ok_and(|ran| ran.output.trim() == "stopping")
}

fn command(arguments: &[&str]) -> Command {
    let mut command = Command::new(PROGRAM);
    // With this socket, systemctl would report its own exit status as that of the calling service.
    command.args(arguments).envs(PLAIN_OUTPUT).env_remove("NOTIFY_SOCKET");
    command
}
