//! Finds and signals the server's processes. Each backend has its own session and can outlive the postmaster, so they
//! are recognized by their working directory or their standard input. Unlike a control group, that also works without
//! root and for a server that hastmon did not start.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use hastmon_sys::proc;
use hastmon_sys::proc_stat::StatLine;
use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};

use super::control::Control;
use super::files;
use super::instance::Instance;
use super::side::Entry;
use super::wal::segment_start;

/// The phase of the postmaster, from postmaster.pid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Starting,
    Ready,
    Stopping,
}

/// The server's main process.
#[derive(Clone, Debug)]
pub(super) struct Postmaster {
    pub(super) pid: Pid,
    pub(super) port: Option<u16>,
    pub(super) socket: Option<PathBuf>,
    pub(super) phase: Phase,
    /// Something else has started the server, so it lacks hastmon's settings.
    pub(super) is_foreign: bool,
}

impl Postmaster {
    /// The running postmaster.
    pub(super) fn find(instance: &Instance) -> Option<Self> {
        Self::recorded(instance).filter(|postmaster| Server::of(instance).has(postmaster.pid))
    }

    fn recorded(instance: &Instance) -> Option<Self> {
        let text = files::text(&instance.data.join("postmaster.pid"));
        let line = |number| text.lines().nth(number).map(str::trim).filter(|line| !line.is_empty());
        let pid = parse_pid(line(0)?)?;
        let port = line(3).and_then(|port| port.parse().ok());
        let socket = line(4).zip(port).map(|(at, port)| instance.data.join(at).join(format!(".s.PGSQL.{port}")));
        let phase = match line(7) {
            Some("ready") => Phase::Ready,
            Some("stopping") => Phase::Stopping,
            _ => Phase::Starting,
        };
        Some(Self { pid, port, socket, phase, is_foreign: !links_to(pid, "fd/0", &instance.path(Entry::ServerInput)) })
    }

    pub(super) fn reload(&self) {
        signal(&[self.pid], Signal::HUP);
    }

    /// Whether the kernel shows the postmaster in the call with which it waits for connections. Some kernels hide that.
    pub(super) fn awaits_connections(&self) -> bool {
        let place = proc::text(self.pid, "wchan");
        ["select", "epoll", "ep_poll"].iter().any(|name| place.contains(name))
    }

    /// How often the postmaster has slept. Zero if the kernel does not say.
    pub(super) fn sleeps(&self) -> u64 {
        proc::sleeps(self.pid).unwrap_or_default()
    }

    /// Whether the newest child has set its title. A backend does that once it has read its client's first message.
    pub(super) fn has_started_newest_child(&self) -> bool {
        proc::children(self.pid).pop().is_some_and(|pid| proc::text(pid, "cmdline").starts_with("postgres: "))
    }

    /// Kills the postmaster and the children that the kernel lists for it.
    pub(super) fn kill(&self) {
        kill_with_children(self.pid);
    }

    /// Requests a fast shutdown.
    pub(super) fn shut_down(&self) {
        signal(&[self.pid], Signal::INT);
    }
}

/// Whether the server's processes, if there are any, may accept writes now or soon. Does not need their cooperation.
pub(super) fn may_write(instance: &Instance) -> bool {
    let postmaster = Postmaster::find(instance);
    if postmaster.is_none() && instance.path(Entry::Rebuilding).exists() {
        return false;
    }
    instance.path(Entry::Promoted).exists()
        || !instance.standby_signal().exists()
        || (postmaster.is_some_and(|postmaster| postmaster.phase == Phase::Ready)
            && Control::read(instance).is_some_and(Control::is_in_production))
}

/// All processes of the server.
pub(super) fn of_server(instance: &Instance) -> Result<Vec<Pid>, String> {
    Server::of(instance).processes()
}

/// All processes of the server, unless it is a standby.
pub(super) fn writers(instance: &Instance) -> Result<Vec<Pid>, String> {
    if !may_write(instance) {
        return Ok(Vec::new());
    }
    let all = of_server(instance)?;
    // The server may have ended and been started as a standby during the search.
    Ok(if may_write(instance) { all } else { Vec::new() })
}

/// The processes that have this file as their standard input.
pub(super) fn reading(input: &Path) -> Result<Vec<Pid>, String> {
    matching(|pid| links_to(pid, "fd/0", input) && is_on_this_host(pid))
}

pub(super) fn signal(processes: &[Pid], signal: Signal) {
    // A process may just have exited.
    processes.iter().for_each(|pid| _ = kill_process(*pid, signal));
}

/// Those of these numbers that are processes of the server.
pub(super) fn among(instance: &Instance, pids: &[i32]) -> Vec<Pid> {
    pids.iter().filter_map(|pid| Pid::from_raw((*pid).max(0))).filter(|pid| Server::of(instance).has(*pid)).collect()
}

/// The server's process of one kind, and the rest of its title.
pub(super) fn titled(instance: &Instance, kind: &str) -> Option<(Pid, String)> {
    of_server(instance)
        .ok()?
        .into_iter()
        .find_map(|pid| Some((pid, proc::text(pid, "cmdline").split_once(&format!(": {kind} "))?.1.to_owned())))
}

/// Whether the title of a backend shows a wait for a lock.
pub(super) fn waits_for_lock(pid: Pid) -> bool {
    proc::text(pid, "cmdline").trim_end_matches([' ', '\0']).ends_with(" waiting")
}

/// Whether a process has a WAL file open.
pub(super) fn reads_wal(pid: Pid) -> bool {
    let mut open = proc::descriptors(pid).flat_map(|(_, link)| link.read_link());
    open.any(|path| segment_start(files::name(&path), 1).is_some())
}

/// The WAL segment that recovery has reached, from the title of the startup process.
pub(super) fn recovering_segment(instance: &Instance) -> Option<String> {
    titled(instance, "startup")?.1.split([' ', '\0']).find(|word| segment_start(word, 1).is_some()).map(str::to_owned)
}

/// Removes the lock files of a dead server whose PID is still in use, for example by its unreaped postmaster.
/// PostgreSQL would take that process for a running server. It also refuses a lock file that a power loss has left
/// without a PID. Call this only when [`of_server`] finds nothing.
pub(super) fn remove_stale_locks(instance: &Instance) -> Result<(), String> {
    let own_lock = instance.data.join("postmaster.pid");
    if names_no_process(files::text(&own_lock).as_bytes()) {
        return files::remove(&own_lock);
    }
    let Some(old) = Postmaster::recorded(instance).filter(|old| proc::path(old.pid, "").exists()) else {
        return Ok(());
    };
    let is_hidden = fs::read_link(proc::path(old.pid, "cwd")).is_err_and(|why| why.kind() != ErrorKind::NotFound);
    if is_hidden && is_postgres(old.pid) && !proc::text(old.pid, "cmdline").is_empty() {
        return Ok(());
    }
    let socket_lock = old.socket.map(|socket| PathBuf::from(format!("{}.lock", socket.display())));
    let is_stale = |lock: &PathBuf| files::text(lock).lines().next().and_then(parse_pid) == Some(old.pid);
    let locks = socket_lock.into_iter().chain([own_lock]);
    locks.filter(is_stale).try_for_each(|lock| files::remove(&lock))
}

/// Whether the content of a lock file lacks a PID.
fn names_no_process(lock: &[u8]) -> bool {
    owner_of(lock).is_none()
}

/// Whether PostgreSQL would refuse to replace this lock file although no server has it: the file lacks a PID, or names
/// a process that has exited and is not reaped.
pub(super) fn is_abandoned(lock: &[u8]) -> bool {
    owner_of(lock).is_none_or(|pid| proc::status(pid, "State").is_some_and(|state| state.starts_with('Z')))
}

/// The PID in a lock file. That of a server in single-user mode is negative.
fn owner_of(lock: &[u8]) -> Option<Pid> {
    parse_pid(String::from_utf8_lossy(lock).lines().next()?.trim().trim_start_matches('-'))
}

fn matching(wanted: impl Fn(Pid) -> bool) -> Result<Vec<Pid>, String> {
    let all = proc::all().map_err(files::cannot("read", Path::new("/proc")))?;
    Ok(all.flatten().filter(|pid| wanted(*pid)).collect())
}

/// The marks by which a server's processes are recognized without reading its disk.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Server {
    pub(super) uid: u32,
    data: PathBuf,
    input: PathBuf,
}

impl Server {
    pub(super) fn of(instance: &Instance) -> Self {
        Self { uid: instance.account.uid, data: instance.data.clone(), input: instance.path(Entry::ServerInput) }
    }

    pub(super) fn has(&self, pid: Pid) -> bool {
        fs::metadata(proc::path(pid, "")).is_ok_and(|process| process.uid() == self.uid)
            && (links_to(pid, "fd/0", &self.input) || (links_to(pid, "cwd", &self.data) && is_postgres(pid)))
            && is_on_this_host(pid)
    }

    pub(super) fn processes(&self) -> Result<Vec<Pid>, String> {
        matching(|pid| self.has(pid))
    }
}

pub(super) fn kill_with_children(pid: Pid) {
    let children = proc::children(pid);
    signal(&[pid], Signal::KILL);
    signal(&children, Signal::KILL);
}

/// Whether a process has exited or has a pending SIGKILL. It then never leaves the kernel again.
pub(super) fn is_killed(pid: Pid) -> bool {
    let pending = proc::bits(pid, "ShdPnd");
    pending.is_some_and(|mask| mask & (1 << (Signal::KILL.as_raw() - 1)) != 0) || !proc::path(pid, "").exists()
}

/// Whether a process, which may be a zombie, has waited for a child. The kernel then adds the child's page faults to it.
pub(super) fn has_reaped_a_child(pid: Pid) -> bool {
    let text = proc::text(pid, "stat");
    let Some(stat) = StatLine::parse(text.as_bytes()) else { return false };
    stat.child_faults().is_some_and(|faults| faults != 0)
}

/// A process in a container may have the same paths and user. A sandboxed unit differs only in its mounts.
fn is_on_this_host(pid: Pid) -> bool {
    shares_namespace(pid, "ns/pid") && (shares_namespace(pid, "ns/mnt") || shares_namespace(pid, "ns/net"))
}

fn shares_namespace(pid: Pid, link: &str) -> bool {
    proc::link(pid, link) == proc::link("thread-self", link)
}

fn is_postgres(pid: Pid) -> bool {
    matches!(proc::text(pid, "comm").trim_end(), "postgres" | "postmaster")
}

/// Compares names only, because the disk may hang.
fn links_to(pid: Pid, link: &str, path: &Path) -> bool {
    proc::link(pid, link)
        .is_some_and(|target| target.to_string_lossy().trim_end_matches(" (deleted)") == path.to_string_lossy())
}

fn parse_pid(text: &str) -> Option<Pid> {
    text.parse().ok().filter(|pid| *pid > 0).and_then(Pid::from_raw)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use rustix::process::{WaitId, WaitIdOptions, waitid};

    use super::*;

    #[test]
    fn lock_is_abandoned_once_its_process_has_exited_even_if_nobody_reaps_it() {
        let mut server = std::process::Command::new("sleep").arg("600").spawn().unwrap();
        let lock = format!("{}\n/data\n", server.id());
        assert!(!is_abandoned(lock.as_bytes()) && is_abandoned(&[0; 8]));
        server.kill().unwrap();
        waitid(WaitId::Pid(Pid::from_child(&server)), WaitIdOptions::EXITED | WaitIdOptions::NOWAIT).unwrap();
        assert!(is_abandoned(lock.as_bytes()));
        server.wait().unwrap();
    }
}
