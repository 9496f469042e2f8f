//! Runs a service manager program with a deadline and captures its output.

use std::env;
use std::ffi::{OsStr, OsString};
use std::process::{Command, ExitStatus};
use std::time::Duration;

use crate::program::{self, PATH};
pub(super) use crate::program::{now, pause};

/// The quarters of the stop time allowed for a graceful exit. The rest is for killing.
const ORDERLY_QUARTERS: u32 = 3;
/// The stop time divided by this is reserved twice: for the final check, and for reporting the result.
const LAST_WORDS: u32 = 20;

/// The three deadlines of a stop, on the clock of `now`: for the graceful exit, for killing, and for the final check.
pub(super) fn moments(within: Duration) -> [Duration; 3] {
    let began = now();
    let last_look = began + within - within / LAST_WORDS;
    [began + within / 4 * ORDERLY_QUARTERS, last_look - within / LAST_WORDS, last_look]
}

/// A program's exit status with its combined stdout and stderr.
pub(super) struct Said {
    pub(super) status: ExitStatus,
    pub(super) text: String,
}

impl Said {
    /// The first line, without its full stop. Later lines only say where to read more.
    pub(super) fn first_line(&self) -> &str {
        self.text.lines().map(str::trim).find(|line| !line.is_empty()).unwrap_or_default().trim_end_matches('.')
    }
}

/// The search path for programs: this process's `PATH`, then the standard directories.
pub(super) fn search_path() -> OsString {
    let mut path = env::var_os("PATH").unwrap_or_default();
    if !path.is_empty() {
        path.push(":");
    }
    path.push(PATH);
    path
}

/// Runs a program to completion, or kills it at the deadline `until` on the clock of `now`.
///
/// # Errors
/// If it cannot be started or times out.
pub(super) fn run(path: &OsStr, program: &str, args: &[&str], until: Option<Duration>) -> Result<Said, String> {
    let mut command = Command::new(program);
    command.args(args).env("PATH", path).env("LC_ALL", "C").env("SYSTEMD_COLORS", "0");
    let ended = program::run(&mut command, until.map(|until| until.saturating_sub(now())))
        .map_err(|error| format!("{program} cannot be started: {error}"))?;
    let late = || {
        // Leave out the options, which only clutter the message.
        let words: Vec<&str> = args.iter().copied().filter(|word| !word.starts_with('-')).collect();
        format!("\"{program} {}\" has not ended in time", words.join(" "))
    };
    Ok(Said { status: ended.status.ok_or_else(late)?, text: ended.output + &ended.errors })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str, limit: Duration) -> Result<Said, String> {
        run(&search_path(), "sh", &["-c", script], Some(now() + limit))
    }

    #[test]
    fn what_a_program_says_on_both_outputs_is_heard_and_its_end_seen() {
        let said = shell("echo one.; echo two >&2; exit 3", Duration::from_secs(20)).unwrap();
        assert_eq!((said.status.code(), said.text.as_str(), said.first_line()), (Some(3), "one.\ntwo\n", "one"));
    }

    #[test]
    fn a_program_that_hangs_is_killed_whether_it_has_closed_its_outputs_or_not() {
        for script in ["exec sleep 60", "exec sleep 60 >/dev/null 2>&1"] {
            let began = now();
            let error = shell(script, Duration::from_millis(200)).err().unwrap();
            assert!(error.contains("has not ended in time"), "{error}");
            assert!(now() - began < Duration::from_secs(20));
        }
    }

    #[test]
    fn a_program_that_does_not_exist_is_named() {
        let error = run(&search_path(), "no-such-program", &[], None).err().unwrap();
        assert!(error.starts_with("no-such-program cannot be started: "), "{error}");
    }
}
