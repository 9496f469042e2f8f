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

use super::{Seen, VERSION, next, refuse, restart, service};
use crate::cli::{self, DaemonArgs};
use crate::config_file::quoted;
use crate::ctl::client::{ControlError, about, print, process_at};
use crate::ctl::leave;
use crate::os::sysexits;
use crate::store;

/// The suffix that the kernel adds to the path of an executable that was replaced or removed.
const REPLACED: &[u8] = b" (deleted)";
/// The number of start attempts. The old daemon releases its locks before it exits, but the new one is retried if it
/// still finds one held.
const MOST_TRIES: u32 = 10;
/// The delay between start attempts. It is short, because the resources keep running only until their lease expires.
const PAUSE: Duration = Duration::from_millis(200);

/// How a daemon was started.
#[derive(Debug)]
struct Started {
    pid: u32,
    program: PathBuf,
    /// The executable has been replaced or removed since the start.
    is_replaced: bool,
    /// The command-line arguments, without the program name.
    words: Vec<OsString>,
    args: DaemonArgs,
    /// The daemon's environment, which its scripts inherit.
    environment: Vec<(OsString, OsString)>,
}

/// What is known about the daemon on a control socket, from the daemon itself and from the system.
#[derive(Debug)]
pub(super) struct Found {
    about: Option<AboutReply>,
    pid: Option<u32>,
    started: Option<Started>,
}

impl Found {
    pub(super) fn at(control: &Path) -> Self {
        let about = about(control);
        let pid =
            about.as_ref().map_or_else(|| process_at(control), |about| store::used_by(Path::new(&about.statedir)));
        Self { about, pid, started: pid.and_then(|pid| Started::find(pid).ok()) }
    }

    /// The message to print if the daemon already runs the installed program. A daemon that does not answer `About` is
    /// an older one.
    pub(super) fn in_force(&self) -> Option<String> {
        let program =
            self.started.as_ref().filter(|started| self.about.is_some() && !started.is_replaced)?.program.display();
        Some(format!("{program} is in force here already: nothing was installed there since hastmon was started"))
    }
}

/// Replaces the daemon, or prints the manual steps.
pub(super) fn replace(
    control: &Path,
    Found { about, pid, started }: Found,
    entries: &[Entry<ResourceStatus>],
    options: &str,
) -> Result<u8, ControlError> {
    let Some(started) = started else {
        return refuse(sysexits::UNAVAILABLE, &unknown(pid, options, about.is_some_and(|about| about.leaves)));
    };
    let why_not = started.why_other_version().or_else(|| started.why_by_hand(about.as_ref()));
    if let Some(why) = why_not {
        return refuse(sysexits::UNAVAILABLE, &why);
    }
    let code = restart(control, "the system's log (facility daemon)", &Seen::all(entries), || {
        if !leave::end(control).map_err(io::Error::other)? {
            return Err(io::Error::other("it is being stopped already"));
        }
        started.start()
    })?;
    if code == sysexits::OK {
        print(&next(entries))?;
    }
    Ok(code)
}

/// The manual steps for when the daemon's command line or PID cannot be found. `leaves`: it can leave its resources
/// running.
fn unknown(pid: Option<u32>, options: &str, leaves: bool) -> String {
    let shown = pid.map_or(String::new(), |pid| format!(" (ps -ww -o args= -p {pid})"));
    let steps = match leaves {
        true => format!("hastmonctl leave{options} && hastmon{options}"),
        false => format!(
            "hastmonctl pause all{options}\n  kill it, and wait until it has ended\n  hastmon{options}\n  hastmonctl resume all{options}"
        ),
    };
    format!(
        "no service manager has started the hastmon that runs here, and its options cannot be read. With those that it has{shown}:\n  {steps}"
    )
}

impl Started {
    fn find(pid: u32) -> io::Result<Self> {
        let of = |name: &str| PathBuf::from(format!("/proc/{pid}/{name}"));
        let program = std::fs::read_link(of("exe"))?;
        let replaced =
            program.as_os_str().as_bytes().strip_suffix(REPLACED).map(|path| PathBuf::from(OsStr::from_bytes(path)));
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
            words: words.into_iter().skip(1).collect(),
            args,
            environment: environment.collect(),
        })
    }

    /// The command line, quoted for a shell.
    fn command(&self) -> String {
        let words = self.words.iter().map(|word| format!(" {}", quoted(&word.to_string_lossy())));
        quoted(&self.program.to_string_lossy()) + &words.collect::<String>()
    }

    /// An error message if the restart would run a different version than this program's.
    fn why_other_version(&self) -> Option<String> {
        let program = self.program.display();
        match service::version_of(&self.program) {
            Ok(version) if version == VERSION => None,
            Ok(version) => Some(format!("{program} is hastmon {version}; this hastmonctl is {VERSION}")),
            Err(error) => Some(format!("{program} cannot be run: {error}")),
        }
    }

    /// Why the daemon must be restarted manually, with the commands to run.
    fn why_by_hand(&self, about: Option<&AboutReply>) -> Option<String> {
        let (pid, command) = (self.pid, self.command());
        let leaves = about.is_some_and(|about| about.leaves);
        let given = [self.args.common.config.as_deref(), self.args.statedir.as_deref(), Some(&self.args.pidfile)];
        if !leaves && self.args.legacy_peers {
            return Some(format!(
                "with --legacy-peers what runs here is stopped with hastmon, and another node may start it:\n  \
                 kill {pid}     and wait until it has ended\n  {command}"
            ));
        }
        if !leaves {
            return Some(format!(
                "the hastmon that runs here can be replaced during a pause alone, and no service manager has started it:\n  \
                 hastmonctl pause all\n  kill {pid}     and wait until it has ended\n  {command}\n  hastmonctl resume all"
            ));
        }
        if self.args.foreground {
            return Some(format!(
                "hastmon runs in the foreground, and whoever has started it starts it again. What runs here goes on for the length of its lease:\n  \
                 hastmonctl leave\n  {command}     unless that is done by itself"
            ));
        }
        given.into_iter().flatten().any(Path::is_relative).then(|| {
            format!(
                "a path that hastmon was started with is relative to a directory that is not known any more. In that directory:\n  \
                 hastmonctl leave && {command}"
            )
        })
    }

    /// Starts the daemon with its previous arguments and environment, and waits until it is ready.
    fn start(&self) -> io::Result<()> {
        for _ in 0..MOST_TRIES {
            let mut command = Command::new(&self.program);
            command.args(&self.words).env_clear().envs(self.environment.iter().cloned());
            let status = command.current_dir("/").stdin(Stdio::null()).status()?;
            match status.code() {
                Some(0) => return Ok(()),
                Some(code) if code == i32::from(sysexits::TEMPFAIL) => crate::ctl::sleep(PAUSE),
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

    fn started(line: &str) -> Started {
        let words = split(line.replace(' ', "\0").as_bytes());
        Started {
            pid: 17,
            program: "/opt/my programs/hastmon".into(),
            is_replaced: true,
            args: cli::parse_daemon(words.iter().cloned()).unwrap(),
            words: words.into_iter().skip(1).collect(),
            environment: Vec::new(),
        }
    }

    #[test]
    fn what_cannot_be_done_safely_is_told_with_the_command_that_was_typed() {
        let about = |leaves| AboutReply { statedir: "/s".into(), leaves, runs: None };
        let why = |line: &str, leaves| started(line).why_by_hand(Some(&about(leaves)));
        assert_eq!(why("hastmon -c /x -P /p", true), None);
        let typed = "'/opt/my programs/hastmon'";
        for (line, leaves, parts) in [
            ("hastmon -F -n a", true, ["hastmonctl leave\n", " -F -n a"]),
            ("hastmon -c x", true, ["In that directory", " -c x"]),
            ("hastmon -c /x", false, ["kill 17", " -c /x\n  hastmonctl resume all"]),
            ("hastmon --legacy-peers", false, ["kill 17", " --legacy-peers"]),
        ] {
            let told = why(line, leaves).unwrap();
            assert!(parts.iter().all(|part| told.contains(part)) && told.contains(typed), "{line}: {told}");
        }
        assert!(unknown(Some(17), " -n a", true).ends_with("-p 17):\n  hastmonctl leave -n a && hastmon -n a"));
        let of_an_old_one = unknown(None, " -n a", false);
        assert!(of_an_old_one.contains("pause all -n a\n") && !of_an_old_one.contains("leave"), "{of_an_old_one}");
    }
}
