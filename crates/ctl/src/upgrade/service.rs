//! Queries this host's service manager about the daemon: what is running, what would be started, and how to restart it.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::time::Duration;

use hastmon_host::os::clock;
use hastmon_host::store::file_name::beside;
use hastmon_host::store::note;
use hastmon_sys::systemctl;

/// This directory exists if systemd is process 1 (sd_booted(3)).
pub(crate) const SYSTEMD: &str = "/run/systemd/system";
/// The rc.d script of FreeBSD.
const RC_SCRIPT: &str = "/usr/local/etc/rc.d/hastmon";
/// The program that the rc.d script starts.
const RC_PROGRAM: &str = "/usr/local/sbin/hastmon";
const UNIT: &str = "hastmon.service";
/// The longest wait until the service manager notices that the daemon has exited.
const EXIT_NOTICE_TIME: Duration = Duration::from_secs(2);
/// The interval of that wait is short, because the resources keep running only until their lease expires.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The hastmon service of systemd or rc.d.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Service {
    /// The command that starts the service.
    start: &'static str,
    /// The command that restarts the service.
    pub(super) restart: &'static [&'static str],
    /// Where to find the service's log.
    pub(super) log: &'static str,
    /// The program that the service starts.
    pub(super) program: PathBuf,
    /// The unit file or rc.d script.
    pub(super) defined_in: PathBuf,
    /// The PID of the main process, if it is running and known.
    pub(super) pid: Option<u32>,
    /// The service is running.
    pub(super) is_active: bool,
    /// The service runs `hastmonctl leave` on restart.
    pub(super) leaves: bool,
    /// The service manager ends all processes of the service with the daemon.
    pub(super) kills_workers: bool,
    /// The service manager starts a daemon again that has exited without an error.
    pub(super) restarts_after_exit: bool,
}

/// The text that shows that a unit or script uses `leave`.
const LEAVE_COMMAND: &str = "hastmonctl leave";

impl Service {
    /// Queries the service manager. Returns `None` if there is no hastmon service.
    ///
    /// # Errors
    /// If the service manager cannot be queried.
    pub(super) fn find() -> io::Result<Option<Self>> {
        if Path::new(SYSTEMD).exists() {
            let properties = "--property=ActiveState,MainPID,FragmentPath,ExecStart,ExecStop,KillMode,Restart";
            let shown = systemctl::run(&["show", properties, UNIT], None)?;
            if !shown.succeeded() {
                return Err(io::Error::other(shown.errors.trim().to_string()));
            }
            return Ok(Self::from_properties(&shown.output));
        }
        if !Path::new(RC_SCRIPT).exists() {
            return Ok(None);
        }
        Ok(Some(Self {
            start: "service hastmon start",
            restart: &["service", "hastmon", "restart"],
            log: "/var/log/messages",
            program: RC_PROGRAM.into(),
            defined_in: RC_SCRIPT.into(),
            pid: None,
            is_active: Command::new("service").args(["hastmon", "status"]).output()?.status.success(),
            leaves: std::fs::read_to_string(RC_SCRIPT)?.contains(LEAVE_COMMAND),
            kills_workers: false,
            restarts_after_exit: false,
        }))
    }

    /// Parses the output of `systemctl show`. A unit that does not exist has no file, which gives `None`.
    fn from_properties(text: &str) -> Option<Self> {
        let property = |name: &str| text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
        let program = property("ExecStart")?.split_once("path=")?.1;
        Some(Self {
            start: "systemctl start hastmon",
            restart: &["systemctl", "restart", UNIT],
            log: "journalctl -eu hastmon",
            program: program.split(" ;").next()?.into(),
            defined_in: property("FragmentPath").filter(|path| !path.is_empty())?.into(),
            pid: property("MainPID").and_then(|pid| pid.parse().ok()).filter(|pid| *pid != 0),
            is_active: matches!(property("ActiveState"), Some("active" | "reloading")),
            leaves: property("ExecStop").is_some_and(|stop| stop.contains(LEAVE_COMMAND)),
            kills_workers: matches!(property("KillMode"), Some("control-group" | "mixed")),
            restarts_after_exit: matches!(property("Restart"), Some("always" | "on-success")),
        })
    }

    /// Whether the running process is the program that would be started now, and has not been replaced since. `None` if
    /// unknown.
    pub(super) fn runs_installed(&self) -> Option<bool> {
        // The kernel changes the link target if the file has been replaced or removed.
        let runs = hastmon_sys::proc::link(self.pid?, "exe")?;
        Some(runs == std::fs::canonicalize(&self.program).ok()?)
    }

    /// Restarts the service and waits until it is ready.
    ///
    /// # Errors
    /// If the restart command fails.
    pub(super) fn restart(&self) -> io::Result<()> {
        run(self.restart)
    }

    /// Starts the service whose daemon has just exited. A `start` does nothing until the service manager has noticed the
    /// exit.
    pub(super) fn start_after_exit(&self) -> io::Result<()> {
        let until = clock::now() + EXIT_NOTICE_TIME;
        while clock::now() < until && Self::find()?.is_some_and(|now| now.is_active && now.pid == self.pid) {
            crate::sleep(EXIT_POLL_INTERVAL);
        }
        run(&Vec::from_iter(self.start.split(' ')))
    }
}

fn run(words: &[&str]) -> io::Result<()> {
    let Some((program, args)) = words.split_first() else { return Ok(()) };
    let status = Command::new(program).args(args).status()?;
    if status.success() { Ok(()) } else { Err(io::Error::other(format!("{} failed", words.join(" ")))) }
}

/// The command that starts the daemon here. The service is preferred, because the service manager would not know a
/// daemon started by hand; it is queried only once. `options`: the options needed if this is not the service's daemon.
/// `control`: the control socket, next to which the last daemon saved its other options.
pub(crate) fn how_to_start(options: &str, control: &Path) -> String {
    static FOUND: OnceLock<Option<&str>> = OnceLock::new();
    let service = options.is_empty().then(|| *FOUND.get_or_init(|| Some(Service::find().ok()??.start))).flatten();
    let (saved, _) = note::read(&beside(control, "options")).unwrap_or_default();
    service.map_or_else(|| format!("hastmon{options}{saved}"), str::to_string)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn systemctl_show_output_is_parsed() {
        let text = "ExecStart={ path=/usr/sbin/hastmon ; argv[]=/usr/sbin/hastmon -F ; ignore_errors=no ; pid=17 ; status=0/0 }\n\
                    ActiveState=active\nMainPID=17\nFragmentPath=/lib/systemd/system/hastmon.service\n";
        let service = Service::from_properties(text).unwrap();
        assert_eq!(
            (service.program.to_str(), service.pid, service.is_active),
            (Some("/usr/sbin/hastmon"), Some(17), true)
        );
        assert_eq!(service.start, "systemctl start hastmon");
        let kills = |mode| Service::from_properties(&format!("{text}KillMode={mode}\n")).unwrap().kills_workers;
        assert_eq!(["process", "control-group", "mixed"].map(kills), [false, true, true]);
        let restarts = |when| Service::from_properties(&format!("{text}Restart={when}\n")).unwrap().restarts_after_exit;
        assert_eq!(["on-failure", "always", "on-success"].map(restarts), [false, true, true]);
        assert_eq!(service.defined_in.to_str(), Some("/lib/systemd/system/hastmon.service"));
        assert_eq!(Service::from_properties("ActiveState=inactive\nMainPID=0\nFragmentPath=\n"), None);
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn replaced_program_is_distinguished_from_the_installed_one() {
        let directory = tempfile::tempdir().unwrap();
        let program = directory.path().join("sleep");
        let sleep = ["/usr/bin/sleep", "/bin/sleep"].into_iter().find(|path| Path::new(path).exists()).unwrap();
        // Copy in another process: otherwise a concurrent test's child could hold the file open for writing, and it
        // could not be executed.
        assert!(Command::new("cp").arg(sleep).arg(&program).status().unwrap().success());
        let mut child = Command::new(&program).arg("1000").spawn().unwrap();
        let service = Service {
            pid: Some(child.id()),
            program: program.clone(),
            ..Service::from_properties("ExecStart={ path=/x ; }\nFragmentPath=/y\n").unwrap()
        };
        assert_eq!(service.runs_installed(), Some(true));
        let new = directory.path().join("new");
        std::fs::copy(sleep, &new).unwrap();
        std::fs::rename(&new, &program).unwrap();
        assert_eq!(service.runs_installed(), Some(false));
        child.kill().unwrap();
        child.wait().unwrap();
        assert_eq!(service.runs_installed(), None);
    }
}
