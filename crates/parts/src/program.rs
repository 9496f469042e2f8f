//! Runs a program to completion and captures its output. Processes that it leaves behind may keep that output open, and
//! are not waited for.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use rustix::event::{Timespec, poll};
use rustix::fs::{MemfdFlags, OFlags, SealFlags, fcntl_add_seals, fcntl_setfl, memfd_create};
use rustix::time::{ClockId, clock_gettime};

use crate::VARIABLE;

/// The search path for system programs, independent of the daemon's environment.
pub(crate) const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// The output limit, above which older output is discarded, because it is kept in memory. The largest agent metadata is
/// a tenth of this.
const MOST_OUTPUT: u64 = 1 << 20;
/// The longest polling interval for a running program. The first intervals are much shorter, because most programs take
/// milliseconds.
const LONGEST_PAUSE: Duration = Duration::from_millis(50);
/// The number of output lines quoted in an error: enough for the reason, yet still one log line.
const LINES_TOLD: usize = 4;
/// The number of output characters quoted in an error, for programs that print long lines.
const CHARACTERS_TOLD: usize = 600;

/// The result of running a program.
pub(crate) struct Ended {
    /// `None` if the program timed out. It was then killed, but not waited for.
    pub(crate) status: Option<ExitStatus>,
    /// The standard output.
    pub(crate) output: String,
    /// The standard error.
    pub(crate) errors: String,
}

impl Ended {
    pub(crate) fn succeeded(&self) -> bool {
        self.status.is_some_and(|status| status.success())
    }

    /// The failure reason for an error message: the last lines of standard error, or else of standard output.
    pub(crate) fn words(&self) -> String {
        let words = last_lines(&self.errors);
        let words = if words.is_empty() { last_lines(&self.output) } else { words };
        let silent = || self.status.map_or_else(|| "it has said nothing".to_owned(), |status| status.to_string());
        if words.is_empty() { silent() } else { words }
    }
}

/// Runs a command without input, in the caller's process group, for no longer than `within`.
///
/// # Errors
/// If it cannot be started, or its output cannot be captured.
pub(crate) fn run(command: &mut Command, within: Option<Duration>) -> io::Result<Ended> {
    let (mut output, mut errors) = (Printed::new()?, Printed::new()?);
    let start = now();
    command.env_remove(VARIABLE);
    let mut child = command.stdin(Stdio::null()).stdout(output.writer()?).stderr(errors.writer()?).spawn()?;
    let mut interval = Duration::from_millis(1);
    let status = loop {
        if let Some(status) = child.try_wait()? {
            break Some(status);
        }
        if within.is_some_and(|within| now().saturating_sub(start) >= within) {
            // Do not wait: the process may be in an uninterruptible system call, and dies when that returns.
            let _ = child.kill();
            break None;
        }
        output.limit()?;
        errors.limit()?;
        pause(interval);
        interval = (interval * 2).min(LONGEST_PAUSE);
    };
    Ok(Ended { status, output: output.read()?, errors: errors.read()? })
}

/// The monotonic time, for measuring durations.
pub(crate) fn now() -> Duration {
    Duration::try_from(clock_gettime(ClockId::Monotonic)).unwrap_or_default()
}

/// Sleeps. A signal may end the sleep early.
pub(crate) fn pause(time: Duration) {
    let _ = poll(&mut [], Timespec::try_from(time).ok().as_ref());
}

/// The last lines joined into one, without control characters and without a final full stop.
pub(crate) fn last_lines(text: &str) -> String {
    let lines: Vec<_> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    let told = lines.get(lines.len().saturating_sub(LINES_TOLD)..).unwrap_or_default().join("; ");
    let told: String = told.chars().filter(|character| !character.is_control()).collect();
    let skipped = told.chars().count().saturating_sub(CHARACTERS_TOLD);
    let end: String = told.chars().skip(skipped).collect();
    format!("{}{}", if skipped > 0 { "..." } else { "" }, end.trim_end_matches('.'))
}

/// Captures a program's output in a memory file instead of a pipe. A service left behind may keep it open for ever: a
/// pipe would never reach end of file, and closing it would kill the service at its next write.
struct Printed(File);

impl Printed {
    fn new() -> io::Result<Self> {
        let file = memfd_create(c"output", MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING)?;
        fcntl_setfl(&file, OFlags::APPEND)?;
        Ok(Self(file.into()))
    }

    fn writer(&self) -> io::Result<Stdio> {
        self.0.try_clone().map(Stdio::from)
    }

    /// Discards the output if it exceeds the limit.
    fn limit(&self) -> io::Result<()> {
        if self.0.metadata()?.len() > MOST_OUTPUT { self.0.set_len(0) } else { Ok(()) }
    }

    fn read(&mut self) -> io::Result<String> {
        // Seal the file so that it uses no more memory. A service that keeps writing gets an error, which services
        // ignore.
        let _ = fcntl_add_seals(&self.0, SealFlags::GROW | SealFlags::WRITE);
        let length = self.0.metadata()?.len();
        self.0.seek(SeekFrom::Start(length.saturating_sub(MOST_OUTPUT)))?;
        let mut bytes = Vec::new();
        self.0.by_ref().take(MOST_OUTPUT).read_to_end(&mut bytes)?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str) -> Ended {
        run(Command::new("sh").args(["-c", script]), Some(Duration::from_secs(20))).unwrap()
    }

    #[test]
    fn a_program_that_says_too_much_is_heard_out_and_its_last_words_are_kept() {
        let ended = shell("yes | head -c 3000000; echo the end");
        assert!(ended.succeeded() && ended.output.ends_with("the end\n"));
        assert!(ended.output.len() <= usize::try_from(MOST_OUTPUT).unwrap());
    }

    #[test]
    fn what_this_process_was_told_of_its_parts_is_told_to_no_other() {
        let mut command = Command::new("env");
        let ended = run(command.env(VARIABLE, "a secret"), None).unwrap();
        assert!(ended.succeeded() && ended.output.contains("PATH=") && !ended.output.contains(VARIABLE));
    }

    #[test]
    fn a_service_that_is_left_behind_with_the_output_delays_nobody() {
        let start = now();
        assert_eq!(shell("sleep 3 & echo started").output, "started\n");
        assert!(now() - start < Duration::from_secs(3));
    }
}
