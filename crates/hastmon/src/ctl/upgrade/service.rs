//! The daemon as the service manager of this host knows it: what it runs, what it would start, and how it is started again. Decides nothing.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use crate::file_name::beside;
use crate::note;

/// There is systemd as process 1 (sd_booted(3)).
pub(crate) const SYSTEMD: &str = "/run/systemd/system";
/// The rc.d script of FreeBSD.
const RC_SCRIPT: &str = "/usr/local/etc/rc.d/hastmon";
/// What that script starts.
const RC_PROGRAM: &str = "/usr/local/sbin/hastmon";
const UNIT: &str = "hastmon.service";

/// The service.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Service {
    /// What starts it.
    start: &'static str,
    /// What starts it again.
    pub(super) restart: &'static [&'static str],
    /// Where its errors are.
    pub(super) log: &'static str,
    /// What it starts.
    pub(super) program: PathBuf,
    /// The file that says so.
    pub(super) defined_in: PathBuf,
    /// The main process, when it runs and that is known.
    pub(super) pid: Option<u32>,
    /// It is up.
    pub(super) is_active: bool,
    /// At a restart it has the daemon leave.
    pub(super) leaves: bool,
}

/// What a unit or script says that does so.
const LEAVES: &str = "hastmonctl leave";

impl Service {
    /// Asks the service manager; `None`: there is no service of this name.
    ///
    /// # Errors
    /// It does not answer.
    pub(super) fn find() -> io::Result<Option<Self>> {
        if Path::new(SYSTEMD).exists() {
            let properties = "--property=ActiveState,MainPID,FragmentPath,ExecStart,ExecStop";
            let output = Command::new("systemctl").args(["show", properties, UNIT]).output()?;
            if !output.status.success() {
                return Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_string()));
            }
            return Ok(Self::from_properties(&String::from_utf8_lossy(&output.stdout)));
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
            leaves: std::fs::read_to_string(RC_SCRIPT)?.contains(LEAVES),
        }))
    }

    /// What `systemctl show` says. Of a unit that there is not, it knows no file.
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
            leaves: property("ExecStop").is_some_and(|stop| stop.contains(LEAVES)),
        })
    }

    /// Whether the process that runs is the program that would be started now, and not one that was replaced since; `None`: not known.
    pub(super) fn runs_installed(&self) -> Option<bool> {
        // The kernel marks a file that has been replaced or removed.
        let runs = std::fs::read_link(format!("/proc/{}/exe", self.pid?)).ok()?;
        Some(runs == std::fs::canonicalize(&self.program).ok()?)
    }

    /// Starts it again, and waits until it is ready.
    ///
    /// # Errors
    /// It is not.
    pub(super) fn restart(&self) -> io::Result<()> {
        let Some((program, args)) = self.restart.split_first() else { return Ok(()) };
        let status = Command::new(program).args(args).status()?;
        if status.success() { Ok(()) } else { Err(io::Error::other(format!("{} failed", self.restart.join(" ")))) }
    }
}

/// The version of a `hastmon`.
///
/// # Errors
/// The program cannot be run.
pub(super) fn version_of(program: &Path) -> io::Result<String> {
    let output = Command::new(program).arg("--version").output()?;
    let text = String::from_utf8_lossy(&output.stdout);
    text.trim().strip_prefix("hastmon ").map(str::to_string).ok_or_else(|| io::ErrorKind::InvalidData.into())
}

/// What to type to start the daemon here. A daemon that is started beside its service is unknown to the service manager, which is asked once.
/// `options`: what it needs where it is another one than that of the service.
/// `control`: its control socket, beside which the last one has noted its other options.
pub(crate) fn how_to_start(options: &str, control: &Path) -> String {
    static FOUND: OnceLock<Option<&str>> = OnceLock::new();
    let service = options.is_empty().then(|| *FOUND.get_or_init(|| Some(Service::find().ok()??.start))).flatten();
    let (noted, _) = note::read(&beside(control, "options")).unwrap_or_default();
    service.map_or_else(|| format!("hastmon{options}{noted}"), str::to_string)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_systemd_says_of_a_unit_is_understood() {
        let text = "ExecStart={ path=/usr/sbin/hastmon ; argv[]=/usr/sbin/hastmon -F ; ignore_errors=no ; pid=17 ; status=0/0 }\n\
                    ActiveState=active\nMainPID=17\nFragmentPath=/lib/systemd/system/hastmon.service\n";
        let service = Service::from_properties(text).unwrap();
        assert_eq!(
            (service.program.to_str(), service.pid, service.is_active),
            (Some("/usr/sbin/hastmon"), Some(17), true)
        );
        assert_eq!(service.start, "systemctl start hastmon");
        assert_eq!(service.defined_in.to_str(), Some("/lib/systemd/system/hastmon.service"));
        assert_eq!(Service::from_properties("ActiveState=inactive\nMainPID=0\nFragmentPath=\n"), None);
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn a_program_that_was_replaced_is_told_from_the_installed_one() {
        let directory = tempfile::tempdir().unwrap();
        let program = directory.path().join("sleep");
        let sleep = ["/usr/bin/sleep", "/bin/sleep"].into_iter().find(|path| Path::new(path).exists()).unwrap();
        // By another process: the child of a test beside this one would hold it open for writing, and it could not be run.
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
