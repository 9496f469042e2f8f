//! Runs a service manager program with a deadline and captures its output.

use std::ffi::{OsStr, OsString};
use std::io;
use std::process::{Command, ExitStatus};
use std::time::Duration;

use hastmon_sys::program::{self, PATH, RunOutput};
pub use hastmon_sys::program::{now, sleep};
use hastmon_sys::systemctl::{self, PLAIN_OUTPUT};

/// The quarters of the stop time allowed for a graceful exit. The rest is for killing.
const GRACEFUL_QUARTERS: u32 = 3;
/// The stop time divided by this is reserved twice: for the final check, and for reporting the result.
const RESERVE_DIVISOR: u32 = 20;

/// Whether systemd runs this host. Only its units are guarded against starts by others.
#[must_use]
pub fn has_systemd() -> bool {
    cfg!(target_os = "linux") && crate::names::run_directory().join("systemd/system").is_dir()
}

/// The three deadlines of a stop, on the clock of `now`: for the graceful exit, for killing, and for the final check.
pub fn stop_deadlines(within: Duration) -> [Duration; 3] {
    let began = now();
    let last_check = began + within - within / RESERVE_DIVISOR;
    [began + within / 4 * GRACEFUL_QUARTERS, last_check - within / RESERVE_DIVISOR, last_check]
}

/// A program's exit status with its combined stdout and stderr.
pub struct CommandOutput {
    /// The exit status.
    pub status: ExitStatus,
    /// The output, followed by the errors.
    pub text: String,
}

impl CommandOutput {
    /// The first line, without its full stop. Later lines only say where to read more.
    pub fn first_line(&self) -> &str {
        self.text.lines().map(str::trim).find(|line| !line.is_empty()).unwrap_or_default().trim_end_matches('.')
    }
}

/// The search path for programs: this process's `PATH`, then the standard directories.
pub fn search_path() -> OsString {
    program::own_path_then(PATH)
}

/// Runs a program to completion, or kills it at the deadline `until` on the clock of `now`.
///
/// # Errors
/// If it cannot be started or times out.
pub fn run(path: &OsStr, program: &str, args: &[&str], until: Option<Duration>) -> Result<CommandOutput, String> {
    let mut command = Command::new(program);
    command.args(args).env("PATH", path).envs(PLAIN_OUTPUT);
    combine(program, args, program::run(&mut command, time_left(until)))
}

/// Like [`run`], for `systemctl`.
pub fn run_systemctl(path: &OsStr, args: &[&str], until: Option<Duration>) -> Result<CommandOutput, String> {
    combine(systemctl::PROGRAM, args, systemctl::run_in(path, args, time_left(until)))
}

fn time_left(until: Option<Duration>) -> Option<Duration> {
    Some(until?.saturating_sub(now()))
}

fn combine(program: &str, args: &[&str], result: io::Result<RunOutput>) -> Result<CommandOutput, String> {
    let result = result.map_err(|error| format!("{program} cannot be started: {error}"))?;
    let late = || {
        // Leave out the options, which only clutter the message.
        let words: Vec<&str> = args.iter().copied().filter(|word| !word.starts_with('-')).collect();
        format!("\"{program} {}\" timed out", words.join(" "))
    };
    Ok(CommandOutput { status: result.status.ok_or_else(late)?, text: result.output + &result.errors })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str, limit: Duration) -> Result<CommandOutput, String> {
        run(&search_path(), "sh", &["-c", script], Some(now() + limit))
    }

    #[test]
    fn both_outputs_and_the_exit_status_are_captured() {
        let output = shell("echo one.; echo two >&2; exit 3", Duration::from_secs(20)).unwrap();
        assert_eq!((output.status.code(), output.text.as_str(), output.first_line()), (Some(3), "one.\ntwo\n", "one"));
    }

    #[test]
    fn hanging_program_is_killed_even_with_closed_outputs() {
        for script in ["exec sleep 3600", "exec sleep 3600 >/dev/null 2>&1"] {
            let error = shell(script, Duration::from_millis(200)).err().unwrap();
            assert!(error.contains("timed out"), "{error}");
        }
    }

    #[test]
    fn deadlines_of_a_stop_leave_time_to_kill_to_check_and_to_report() {
        let (before, deadlines, after) = (now(), stop_deadlines(Duration::from_secs(80)), now());
        let began = deadlines[0] - Duration::from_secs(60);
        assert!((before..=after).contains(&began));
        assert_eq!(deadlines.map(|deadline| deadline - began), [60, 72, 76].map(Duration::from_secs));
    }

    #[test]
    fn missing_program_is_named_in_the_error() {
        let error = run(&search_path(), "no-such-program", &[], None).err().unwrap();
        assert!(error.starts_with("no-such-program cannot be started: "), "{error}");
    }
}
