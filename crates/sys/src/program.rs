//! Finds a program, runs it to completion and captures its output. Processes that it leaves behind may keep that output
//! open, and are not waited for.

use std::env;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use rustix::event::{Timespec, poll};
use rustix::fs::{MemfdFlags, OFlags, SealFlags, fcntl_add_seals, fcntl_setfl, memfd_create};
use rustix::time::{ClockId, clock_gettime};

/// The environment variable that passes the request, with the parts, to the helper process. It may hold secrets, so it
/// is removed for every program started for a part.
pub const PARTS_VARIABLE: &str = "HASTMON_PARTS";
/// The search path for system programs, independent of the daemon's environment.
pub const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// The output limit, above which older output is discarded, because it is kept in memory. The largest agent metadata is
/// a tenth of this.
const MAX_OUTPUT: u64 = 1 << 20;
/// The longest polling interval for a running program. The first intervals are much shorter, because most programs take
/// milliseconds.
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The number of output lines quoted in an error: enough for the reason, yet still one log line.
const MAX_QUOTED_LINES: usize = 4;
/// The number of output characters quoted in an error, for programs that print long lines.
const MAX_QUOTED_CHARS: usize = 600;

/// The result of running a program.
pub struct RunOutput {
    /// `None` if the program timed out. It was then killed, but not waited for.
    pub status: Option<ExitStatus>,
    /// The standard output.
    pub output: String,
    /// The standard error.
    pub errors: String,
}

impl RunOutput {
    /// Whether the program has exited with status 0.
    pub fn succeeded(&self) -> bool {
        self.status.is_some_and(|status| status.success())
    }

    /// The failure reason for an error message: the last lines of standard error, or else of standard output.
    pub fn reason(&self) -> String {
        let tail = last_lines(&self.errors);
        let tail = if tail.is_empty() { last_lines(&self.output) } else { tail };
        let silent = || self.status.map_or_else(|| "it has not ended in time".to_owned(), |status| status.to_string());
        if tail.is_empty() { silent() } else { tail }
    }
}

/// A search path with this process's `PATH` first, and then `directories`. A daemon's `PATH` may be short or unset.
pub fn own_path_then(directories: &str) -> OsString {
    let mut path = env::var_os("PATH").unwrap_or_default();
    if !path.is_empty() {
        path.push(":");
    }
    path.push(directories);
    path
}

/// The first file named `program` in the directories of a search path that `accepts` agrees to.
pub fn find(path: impl AsRef<OsStr>, program: &str, accepts: impl Fn(&Path) -> bool) -> Option<PathBuf> {
    for directory in env::split_paths(&path) {
        let file = directory.join(program);
        if accepts(&file) {
            return Some(file);
        }
    }
    None
}

/// Runs a command without input, in the caller's process group, for no longer than `within`.
///
/// # Errors
/// If it cannot be started, or its output cannot be captured.
pub fn run(command: &mut Command, within: Option<Duration>) -> io::Result<RunOutput> {
    let (mut output, mut errors) = (OutputCapture::new()?, OutputCapture::new()?);
    let start = now();
    command.env_remove(PARTS_VARIABLE);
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
        sleep(interval);
        interval = (interval * 2).min(MAX_POLL_INTERVAL);
    };
    Ok(RunOutput { status, output: output.read()?, errors: errors.read()? })
}

/// The monotonic time, for measuring durations.
pub fn now() -> Duration {
    Duration::try_from(clock_gettime(ClockId::Monotonic)).unwrap_or_default()
}

/// Sleeps. A signal may end the sleep early.
pub fn sleep(time: Duration) {
    let _ = poll(&mut [], Timespec::try_from(time).ok().as_ref());
}

/// The last lines joined into one, without control characters and without a final full stop.
pub fn last_lines(text: &str) -> String {
    let lines: Vec<_> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    let joined = lines.get(lines.len().saturating_sub(MAX_QUOTED_LINES)..).unwrap_or_default().join("; ");
    let joined: String = joined.chars().filter(|character| !character.is_control()).collect();
    let skipped = joined.chars().count().saturating_sub(MAX_QUOTED_CHARS);
    let end: String = joined.chars().skip(skipped).collect();
    format!("{}{}", if skipped > 0 { "..." } else { "" }, end.trim_end_matches('.'))
}

/// Captures a program's output in a memory file instead of a pipe. A service left behind may keep it open for ever: a
/// pipe would never reach end of file, and closing it would kill the service at its next write.
struct OutputCapture(File);

impl OutputCapture {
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
        if self.0.metadata()?.len() > MAX_OUTPUT { self.0.set_len(0) } else { Ok(()) }
    }

    fn read(&mut self) -> io::Result<String> {
        // Seal the file so that it uses no more memory. A service that keeps writing gets an error, which services
        // ignore.
        let _ = fcntl_add_seals(&self.0, SealFlags::GROW | SealFlags::WRITE);
        let length = self.0.metadata()?.len();
        self.0.seek(SeekFrom::Start(length.saturating_sub(MAX_OUTPUT)))?;
        let mut bytes = Vec::new();
        self.0.by_ref().take(MAX_OUTPUT).read_to_end(&mut bytes)?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str) -> RunOutput {
        run(Command::new("sh").args(["-c", script]), Some(Duration::from_secs(20))).unwrap()
    }

    #[test]
    fn oversized_output_is_drained_and_its_end_is_kept() {
        let result = shell("yes | head -c 3000000; echo the end");
        assert!(result.succeeded() && result.output.ends_with("the end\n"));
        assert!(result.output.len() <= usize::try_from(MAX_OUTPUT).unwrap());
    }

    #[test]
    fn parts_variable_is_not_passed_to_children() {
        let mut command = Command::new("env");
        let result = run(command.env(PARTS_VARIABLE, "a secret"), None).unwrap();
        assert!(result.succeeded() && result.output.contains("PATH=") && !result.output.contains(PARTS_VARIABLE));
    }

    #[test]
    fn background_service_holding_the_output_causes_no_delay() {
        let result = shell("sleep 3600 & echo $!");
        assert!(result.succeeded());
        assert!(shell(&format!("kill {}", result.output)).succeeded(), "the service still runs");
    }
}
