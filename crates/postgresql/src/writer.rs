//! Ends a writable server without reading its disk, which may hang. A note under /run identifies its processes.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hastmon_part::names::{file_name, run_directory};
use hastmon_sys::account::Account;
use hastmon_sys::files::{Replace, replace_file};
use hastmon_sys::poll;
use hastmon_sys::program::now;
use rustix::process::{Pid, Signal};
use serde::{Deserialize, Serialize};

use super::instance::Instance;
use super::processes::{self, Postmaster, Server};

/// The longest wait for killed processes to exit. Those that remain are stuck in the kernel.
const EXIT_WAIT: Duration = Duration::from_millis(100);
/// The polling interval during that wait, which delays a failover.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A server that was promoted or seen writable. Later versions read this note.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Writer {
    postmaster: i32,
    gid: u32,
    server: Server,
}

impl Writer {
    /// The running server. Reads the data directory.
    pub(super) fn find(instance: &Instance) -> Option<Self> {
        Some(Self {
            postmaster: Postmaster::find(instance)?.pid.as_raw_pid(),
            gid: instance.account.gid,
            server: Server::of(instance),
        })
    }

    /// Applies `test` to the server that was noted for the configured data directory. It runs as the server's user,
    /// because root in a container may not see that user's processes.
    pub(super) fn is_noted_and(directory: &Path, test: impl FnOnce(&Self) -> bool + Send) -> bool {
        Self::noted(directory).is_some_and(|writer| {
            let (name, groups, home, shell) = Default::default();
            let account = Account { uid: writer.server.uid, gid: writer.gid, name, groups, home, shell };
            account.act(|| Ok(test(&writer))) == Ok(true)
        })
    }

    pub(super) fn has_note(directory: &Path) -> bool {
        Self::noted(directory).is_some()
    }

    fn noted(directory: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(path(directory)).ok()?).ok()
    }

    /// Errors are ignored: without the note, the server is found through its data directory.
    pub(super) fn note(&self, directory: &Path) {
        if Self::noted(directory).as_ref() != Some(self)
            && let Ok(text) = serde_json::to_vec(self)
        {
            let path = path(directory);
            let _ = path.parent().map(fs::create_dir_all);
            let _ = replace_file(&path, text, Replace::UNSYNCED);
        }
    }

    pub(super) fn forget(directory: &Path) {
        let _ = fs::remove_file(path(directory));
    }

    /// Whether no process of the server can run again. A killed process may still complete a write, but only to this
    /// node's own copy, and it acknowledges nothing.
    pub(super) fn has_ended(&self) -> bool {
        self.live_postmaster().is_none()
            && self.server.processes().is_ok_and(|all| all.into_iter().all(processes::is_killed))
    }

    /// Whether the server has ended, but some of its processes have not exited.
    pub(super) fn is_stuck(&self) -> bool {
        self.has_ended() && self.server.processes().is_ok_and(|all| !all.is_empty())
    }

    /// Kills the server, and returns whether it has ended. A server with another postmaster may be a standby, and is
    /// left alone.
    pub(super) fn kill(&self, within: Duration) -> bool {
        let until = now() + EXIT_WAIT.min(within / 4);
        if let Some(postmaster) = self.live_postmaster() {
            processes::kill_with_children(postmaster);
            let Ok(left) = self.server.processes() else { return false };
            processes::signal(&left, Signal::KILL);
            poll::until(until, POLL_INTERVAL, || !left.iter().any(|pid| self.server.has(*pid)));
        }
        self.has_ended()
    }

    /// Kills the server without waiting, and returns whether it was running. A backend that is missed exits as
    /// soon as it waits for anything, and `kill` searches for it.
    #[cfg(target_os = "linux")]
    pub(super) fn cut_off(&self) -> bool {
        self.live_postmaster().map(processes::kill_with_children).is_some()
    }

    fn live_postmaster(&self) -> Option<Pid> {
        Pid::from_raw(self.postmaster.max(0)).filter(|pid| self.server.has(*pid) && !processes::is_killed(*pid))
    }
}

fn path(directory: &Path) -> PathBuf {
    run_directory().join("hastmon").join(format!("postgresql-{}", file_name(&directory.to_string_lossy())))
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;
    use std::process::Command;

    use super::*;

    #[test]
    fn note_has_the_released_format() {
        let text =
            r#"{"postmaster":1234,"gid":109,"server":{"uid":105,"data":"/d","input":"/d.hastmon/server.input"}}"#;
        assert_eq!(serde_json::to_string(&serde_json::from_str::<Writer>(text).unwrap()).unwrap(), text);
    }

    #[test]
    fn only_the_noted_server_is_killed_and_its_directory_is_not_needed() {
        let input = tempfile::NamedTempFile::new().unwrap();
        let spawn = |()| Command::new("sleep").arg("600").stdin(input.reopen().unwrap()).spawn().unwrap();
        let children = [(); 2].map(spawn);
        let writer = |postmaster: u32| -> Writer {
            let uid = rustix::process::geteuid().as_raw();
            let server = serde_json::json!({ "uid": uid, "data": "/nonexistent", "input": input.path() });
            serde_json::from_value(serde_json::json!({ "postmaster": postmaster, "gid": 0, "server": server })).unwrap()
        };
        assert!(!writer(std::process::id()).kill(EXIT_WAIT));
        assert!(!writer(children[0].id()).has_ended());
        assert!(writer(children[0].id()).kill(EXIT_WAIT));
        for mut child in children {
            assert!(processes::is_killed(Pid::from_child(&child)));
            assert_eq!(child.wait().unwrap().signal(), Some(9));
        }
    }
}
