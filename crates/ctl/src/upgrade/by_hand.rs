//! Upgrades a daemon that was started without a service manager: finds out how it was started and restarts it the same
//! way.
//!
//! This is done only when it is safe: the daemon can leave its resources running, daemonizes itself, and was given no
//! relative paths.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use hastmon_core::wire::reply::{AboutReply, Entry, ResourceStatus};
use hastmon_host::cli::{self, DaemonArgs};
use hastmon_host::config_file::shell_quote;
use hastmon_host::os::sysexits;
use hastmon_host::store;

use super::{LEGACY_STOPS, ResourceSnapshot, VERSION, leave, next_steps, refuse, restart};
use crate::client::{ControlError, about, print};
use crate::too_old::version_of;

/// The suffix that the kernel adds to the path of an executable that was replaced or removed.
const DELETED_SUFFIX: &[u8] = b" (deleted)";
/// The number of start attempts. The old daemon releases its locks before it exits, but the new one is retried if it
/// still finds one held.
const MAX_START_ATTEMPTS: u32 = 10;
/// The delay between start attempts. It is short, because the resources keep running only until their lease expires.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// How a daemon was started.
#[derive(Debug)]
struct Invocation {
    pid: u32,
    program: PathBuf,
    /// The executable has been replaced or removed since the start.
    is_replaced: bool,
    /// The command-line arguments, without the program name.
    argv: Vec<OsString>,
    args: DaemonArgs,
    /// The daemon's environment, which its scripts inherit.
    environment: Vec<(OsString, OsString)>,
}

/// What is known about the daemon on a control socket, from the daemon itself and from the system.
#[derive(Debug)]
pub(super) struct RunningDaemon {
    about: Option<AboutReply>,
    pid: Option<u32>,
    started: Option<Invocation>,
}

impl RunningDaemon {
    pub(super) fn at(control: &Path) -> Self {
        let about = about(control);
        let pid = about.as_ref().and_then(|about| store::used_by(Path::new(&about.statedir)));
        Self { about, pid, started: pid.and_then(|pid| Invocation::find(pid).ok()) }
    }

    /// The message to print if the daemon already runs the installed program.
    pub(super) fn already_upgraded(&self) -> Option<String> {
        let program = self.started.as_ref().filter(|started| !started.is_replaced)?.program.display();
        Some(format!("{program} is already running here: that file has not been replaced since hastmon was started"))
    }
}

/// Replaces the daemon, or prints the manual steps.
pub(super) fn replace(
    control: &Path,
    RunningDaemon { about, pid, started }: RunningDaemon,
    entries: &[Entry<ResourceStatus>],
    options: &str,
) -> Result<u8, ControlError> {
    let Some(about) = about else { return refuse(sysexits::OSERR, "the daemon does not answer. Repeat the command") };
    let Some(started) = started else {
        return refuse(sysexits::UNAVAILABLE, &manual_steps(pid, options, about.can_leave));
    };
    let why_not = started.why_other_version().or_else(|| started.why_by_hand(about.can_leave));
    if let Some(why) = why_not {
        return refuse(sysexits::UNAVAILABLE, &why);
    }
    let code = restart(control, "the system's log (facility daemon)", &ResourceSnapshot::all(entries), || {
        leave(control)?;
        started.start()
    })?;
    if code == sysexits::OK {
        print(&next_steps(entries))?;
    }
    Ok(code)
}

/// The manual steps for when the daemon's command line or PID cannot be found. `leaves`: it can leave its resources
/// running.
fn manual_steps(pid: Option<u32>, options: &str, leaves: bool) -> String {
    let shown = pid.map_or(String::new(), |pid| format!(" (ps -ww -o args= -p {pid})"));
    let steps = match leaves {
        true => format!("hastmonctl leave{options} && hastmon{options}"),
        false => format!("kill it, and wait until it has ended\n  hastmon{options}"),
    };
    format!(
        "the running hastmon was not started by a service manager, and its options cannot be read. Run this, adding \
         its options{shown}:\n  {steps}"
    )
}

impl Invocation {
    fn find(pid: u32) -> io::Result<Self> {
        let of = |name: &str| hastmon_sys::proc::path(pid, name);
        let program = std::fs::read_link(of("exe"))?;
        let replaced = program
            .as_os_str()
            .as_bytes()
            .strip_suffix(DELETED_SUFFIX)
            .map(|path| PathBuf::from(OsStr::from_bytes(path)));
        let words = split(&std::fs::read(of("cmdline"))?);
        let args = cli::parse_daemon(words.iter().cloned()).map_err(|exit| io::Error::other(exit.text))?;
        let environment = split(&std::fs::read(of("environ"))?).into_iter().filter_map(|variable| {
            let at = variable.as_bytes().iter().position(|byte| *byte == b'=')?;
            let (name, value) = variable.as_bytes().split_at_checked(at)?;
            Some((OsStr::from_bytes(name).to_owned(), OsStr::from_bytes(value.get(1..)?).to_owned()))
        });
        Ok(Self {
            pid,
            is_replaced: replaced.is_some(),
            program: replaced.unwrap_or(program),
            argv: words.into_iter().skip(1).collect(),
            args,
            environment: environment.collect(),
        })
    }

    /// The command line, quoted for a shell.
    fn command(&self) -> String {
        let words = self.argv.iter().map(|word| format!(" {}", shell_quote(&word.to_string_lossy())));
        shell_quote(&self.program.to_string_lossy()) + &words.collect::<String>()
    }

    /// An error message if the restart would run a different version than this program's.
    fn why_other_version(&self) -> Option<String> {
        let program = self.program.display();
        match version_of(&self.program) {
            Ok(version) if version == VERSION => None,
            Ok(version) => Some(format!("{program} is hastmon {version}; this hastmonctl is {VERSION}")),
            Err(error) => Some(format!("{program} cannot be run: {error}")),
        }
    }

    /// Why the daemon must be restarted manually, with the commands to run.
    fn why_by_hand(&self, can_leave: bool) -> Option<String> {
        let (pid, command) = (self.pid, self.command());
        let given = [self.args.common.config.as_deref(), self.args.statedir.as_deref(), Some(&self.args.pidfile)];
        if !can_leave {
            return Some(format!("{LEGACY_STOPS}:\n  kill {pid}     and wait until it has ended\n  {command}"));
        }
        if self.args.foreground {
            return Some(format!(
                "hastmon runs in the foreground, so whatever started it must restart it. Its resources keep running \
                 until their lease expires:\n  hastmonctl leave\n  {command}     unless it is restarted automatically"
            ));
        }
        given.into_iter().flatten().any(Path::is_relative).then(|| {
            format!(
                "hastmon was started with a relative path, and its working directory is no longer known. Run in that \
                 directory:\n  hastmonctl leave && {command}"
            )
        })
    }

    /// Starts the daemon with its previous arguments and environment, and waits until it is ready.
    fn start(&self) -> io::Result<()> {
        for _ in 0..MAX_START_ATTEMPTS {
            let mut command = Command::new(&self.program);
            command.args(&self.argv).env_clear().envs(self.environment.iter().cloned());
            let status = command.current_dir("/").stdin(Stdio::null()).status()?;
            match status.code() {
                Some(0) => return Ok(()),
                Some(code) if code == i32::from(sysexits::TEMPFAIL) => crate::sleep(RETRY_DELAY),
                _ => return Err(io::Error::other(format!("{} has failed: {status}", self.command()))),
            }
        }
        Err(io::Error::other("another hastmon runs in its place"))
    }
}

/// Splits NUL-terminated strings.
fn split(bytes: &[u8]) -> Vec<OsString> {
    let bytes = bytes.strip_suffix(b"\0").unwrap_or(bytes);
    bytes.split(|byte| *byte == 0).map(|word| OsString::from_vec(word.to_vec())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn started(line: &str) -> Invocation {
        let words = split(line.replace(' ', "\0").as_bytes());
        Invocation {
            pid: 17,
            program: "/opt/my programs/hastmon".into(),
            is_replaced: true,
            args: cli::parse_daemon(words.iter().cloned()).unwrap(),
            argv: words.into_iter().skip(1).collect(),
            environment: Vec::new(),
        }
    }

    #[test]
    fn unsafe_restart_is_explained_with_the_original_command() {
        let why = |line: &str, can_leave| started(line).why_by_hand(can_leave);
        assert_eq!(why("hastmon -c /x -P /p", true), None);
        let typed = "'/opt/my programs/hastmon'";
        for (line, can_leave, parts) in [
            ("hastmon -F -n a", true, ["hastmonctl leave\n", " -F -n a"]),
            ("hastmon -c x", true, ["Run in that directory", " -c x"]),
            ("hastmon --legacy-peers", false, ["kill 17", " --legacy-peers"]),
        ] {
            let message = why(line, can_leave).unwrap();
            assert!(parts.iter().all(|part| message.contains(part)) && message.contains(typed), "{line}: {message}");
        }
        assert!(manual_steps(Some(17), " -n a", true).ends_with("-p 17):\n  hastmonctl leave -n a && hastmon -n a"));
        assert!(!manual_steps(None, " -n a", false).contains("leave"));
    }
}
