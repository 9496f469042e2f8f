//! Process utilities: this program's executable, the descriptor limit, signals, capabilities, and finding processes by
//! a mark in their environment.

use std::io;
use std::path::PathBuf;

#[cfg(target_os = "linux")]
use hastmon_sys::proc;
use rustix::io::Errno;
#[cfg(target_os = "linux")]
use rustix::process::getpid;
use rustix::process::{
    Pid, Resource, Signal, getrlimit, kill_process, kill_process_group, setrlimit, test_kill_process_group,
};
use tokio::signal::unix::{SignalKind, signal};

/// The executable of this process, for starting it again as a background daemon or a helper.
///
/// On Linux this is `/proc/self/exe`, which stays this very program even if an upgrade has replaced or removed the
/// file. The new process is named `exe` until it calls [`crate::os::title::set_short_name`].
///
/// # Errors
/// Fails if `/proc` is not mounted.
#[cfg(target_os = "linux")]
pub fn self_program() -> io::Result<PathBuf> {
    let program = PathBuf::from("/proc/self/exe");
    // Do not follow the link, because its target may be gone.
    std::fs::symlink_metadata(&program)?;
    Ok(program)
}

/// The executable of this process, for starting it again as a background daemon or a helper.
///
/// On FreeBSD this is the path that the kernel knows. After an upgrade it is the new program.
///
/// # Errors
/// Fails if the kernel no longer knows a path for it.
#[cfg(not(target_os = "linux"))]
pub fn self_program() -> io::Result<PathBuf> {
    std::env::current_exe()
}

/// The limit on open descriptors before and after raising it. `None` means no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DescriptorLimit {
    /// The soft limit that this process was started with. A worker goes back to it ([`set_descriptor_limit`]), so that
    /// hooks and the services that they start have the limit that the administrator gave: some programs size their
    /// tables by it.
    pub inherited: Option<u64>,
    /// The soft limit now.
    pub now: Option<u64>,
}

/// Raises the limit on open descriptors of this process as far as it is allowed to. The main daemon calls it once at
/// its start.
///
/// # Errors
/// The system refuses; the limit is what it was.
pub fn raise_descriptor_limit() -> io::Result<DescriptorLimit> {
    let inherited = getrlimit(Resource::Nofile).current;
    set_descriptor_limit(None)?;
    Ok(DescriptorLimit { inherited, now: getrlimit(Resource::Nofile).current })
}

/// Sets the soft limit on open descriptors of this process, at most to the hard limit. `None` is "as many as the hard
/// limit allows".
///
/// # Errors
/// The system refuses; the limit is what it was.
pub fn set_descriptor_limit(soft: Option<u64>) -> io::Result<()> {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = match (soft, limit.maximum) {
        (Some(soft), Some(hard)) => Some(soft.min(hard)),
        (soft, hard) => soft.or(hard),
    };
    Ok(setrlimit(Resource::Nofile, limit)?)
}

/// Whether the runtime learns of a child's exit through a pidfd and needs no SIGCHLD. This works since Linux 5.10,
/// unless a filter forbids it.
#[must_use]
pub fn has_pidfd() -> bool {
    #[cfg(target_os = "linux")]
    return rustix::process::pidfd_open(rustix::process::getpid(), rustix::process::PidfdFlags::NONBLOCK).is_ok();
    #[cfg(not(target_os = "linux"))]
    false
}

/// The highest signal below the real-time signals, some of which the C library reserves.
#[cfg(target_os = "linux")]
const LAST_SIGNAL: i32 = 31;

/// Makes child processes start with the default action for every signal, whatever this process inherited (`nohup`, or a
/// shell's `&`). Hooks and services rely on that, and a process that ignores CHLD never learns of a child's exit.
/// Ignored signals still have no effect in this process, except CHLD. PIPE is left to the runtime, which ignores it and
/// resets it for children. Call it once, inside the runtime.
pub fn default_signals_for_children() {
    for number in ignored_signals().chain([SignalKind::child().as_raw_value()]) {
        // Installing any handler is enough, because only "ignored" is inherited. Best effort.
        let _ = signal(SignalKind::from_raw(number));
    }
}

#[cfg(target_os = "linux")]
fn ignored_signals() -> impl Iterator<Item = i32> {
    let mask = proc::bits("thread-self", "SigIgn").unwrap_or(0);
    (1..=LAST_SIGNAL)
        .filter(move |number| mask >> (number - 1) & 1 == 1 && *number != SignalKind::pipe().as_raw_value())
}

/// FreeBSD does not report this without special privileges. Hooks there inherit the signal settings that the daemon was
/// started with.
#[cfg(not(target_os = "linux"))]
fn ignored_signals() -> impl Iterator<Item = i32> {
    std::iter::empty()
}

/// Sends a signal to a process group. Returns `false` if that is not permitted. Any other failure means that the group
/// is already gone.
pub fn signal_group(group: Pid, signal: Signal) -> bool {
    kill_process_group(group, signal) != Err(Errno::PERM)
}

/// Like `signal_group`, for one process.
pub fn signal_process(process: Pid, signal: Signal) -> bool {
    kill_process(process, signal) != Err(Errno::PERM)
}

/// The explanation when hastmon may not kill the processes of its scripts.
pub const NOT_PERMITTED_TO_KILL: &str =
    "Operation not permitted: hastmon lacks the capability CAP_KILL; grant it in the container or unit";

/// The capabilities that scripts need, above all for file systems and addresses, in numerical order (capabilities(7)).
#[cfg(target_os = "linux")]
const NEEDED: [(u32, &str); 8] = [
    (0, "CAP_CHOWN"),
    (1, "CAP_DAC_OVERRIDE"),
    (5, "CAP_KILL"),
    (7, "CAP_SETUID"),
    (10, "CAP_NET_BIND_SERVICE"),
    (12, "CAP_NET_ADMIN"),
    (13, "CAP_NET_RAW"),
    (21, "CAP_SYS_ADMIN"),
];

/// The capabilities that scripts need but that this process, and thus its children, lack.
#[cfg(target_os = "linux")]
pub fn missing_capabilities() -> Vec<&'static str> {
    let Some(mask) = proc::bits("thread-self", "CapEff") else { return Vec::new() };
    NEEDED.into_iter().filter(|(number, _)| mask >> number & 1 == 0).map(|(_, name)| name).collect()
}

/// FreeBSD has no capabilities: root may do everything, unless a jail forbids it.
#[cfg(not(target_os = "linux"))]
pub const fn missing_capabilities() -> Vec<&'static str> {
    Vec::new()
}

/// The session of this process, as the kernel numbers it; 0 when its first process is outside of this container.
///
/// # Errors
/// `/proc` cannot be read.
#[cfg(target_os = "linux")]
pub fn session() -> io::Result<i32> {
    proc::stat("self")?.map(|stat| stat.session).ok_or_else(|| io::ErrorKind::Unsupported.into())
}

/// Whether a process group has a member that is not a zombie. Zombies stay until their parent or init reaps them, which
/// may be slow.
#[cfg(target_os = "linux")]
pub fn is_group_alive(group: Pid) -> bool {
    let is_alive = |process: Pid| {
        let stat = proc::stat(process).ok().flatten();
        stat.is_some_and(|stat| stat.group == group.as_raw_pid() && !stat.is_zombie)
    };
    // A group that may not be signalled counts as alive too.
    test_kill_process_group(group) != Err(Errno::SRCH)
        && proc::all().is_ok_and(|mut all| all.any(|process| process.is_ok_and(is_alive)))
}

/// Whether a child of this process runs the same program or has just exited. In the latter case, its children have not
/// been reparented and its exit is still to be reported.
#[cfg(target_os = "linux")]
pub fn has_children_of_this_program() -> bool {
    let Some(own) = proc::link("self", "exe") else { return false };
    let is_child =
        |process: Pid| proc::stat(process).ok().flatten().is_some_and(|stat| stat.parent == getpid().as_raw_pid());
    let is_meant = |process: Pid| {
        // An exiting process no longer has an executable.
        std::fs::read_link(proc::path(process, "exe"))
            .map_or_else(|error| error.kind() == io::ErrorKind::NotFound, |program| program == own)
    };
    proc::all().into_iter().flatten().flatten().any(|process| is_child(process) && is_meant(process))
}

/// Always `false`: hastmon is never the init process on FreeBSD, and nothing else calls this.
#[cfg(not(target_os = "linux"))]
pub fn has_children_of_this_program() -> bool {
    false
}

/// A process with one of our marks in its environment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MarkedProcess {
    /// The process ID.
    pub process: Pid,
    /// The process group ID. `None` if the group's leader is outside this PID namespace.
    pub group: Option<Pid>,
}

/// The live processes whose environment has one of these entries (`NAME=value`), optionally only in one session. May
/// hang on a hung process.
///
/// # Errors
/// Fails if `/proc` cannot be read, including for lack of memory or descriptors. Such processes may then exist without
/// being found.
#[cfg(target_os = "linux")]
pub fn marked(entries: &[String], session: Option<i32>) -> io::Result<Vec<MarkedProcess>> {
    let is_wanted = |have: &[u8]| entries.iter().any(|entry| have == entry.as_bytes());
    let mut found = Vec::new();
    for process in proc::all()? {
        let process = process?;
        let stat = proc::stat(process)?.filter(|stat| session.is_none_or(|session| session == stat.session));
        let Some(group) = stat.map(|stat| Pid::from_raw(stat.group)) else { continue };
        let environment = proc::read(process, "environ")?.unwrap_or_default();
        if environment.split(|byte| *byte == 0).any(is_wanted) {
            found.push(MarkedProcess { process, group });
        }
    }
    Ok(found)
}

/// Whether a process group has a member left.
#[cfg(not(target_os = "linux"))]
pub fn is_group_alive(group: Pid) -> bool {
    test_kill_process_group(group) != Err(Errno::SRCH)
}

/// The session of this process.
///
/// # Errors
/// None that could happen.
#[cfg(not(target_os = "linux"))]
pub fn session() -> io::Result<i32> {
    Ok(rustix::process::getsid(None)?.as_raw_nonzero().get())
}

/// The living processes whose environment has one of these entries (`NAME=value`): all, or those of one session.
///
/// # Errors
/// [`io::ErrorKind::Unsupported`]: FreeBSD shows the environment of a process only through an interface that needs
/// unsafe code.
#[cfg(not(target_os = "linux"))]
pub fn marked(_entries: &[String], _session: Option<i32>) -> io::Result<Vec<MarkedProcess>> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_program_can_be_started_again() {
        let output = std::process::Command::new(self_program().unwrap()).arg("--list").output().unwrap();
        assert!(output.status.success());
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn processes_are_found_by_a_mark_in_their_environment() {
        use std::os::unix::process::CommandExt;
        let session = session().unwrap();
        // Include our pid, so that leftovers of a failed earlier run do not match.
        let ours = std::process::id();
        let mark = format!("A_MARK_OF_OURS=1-{ours}");
        let mut command = std::process::Command::new("sleep");
        let mut child =
            command.arg("1000").env("A_MARK_OF_OURS", format!("1-{ours}")).process_group(0).spawn().unwrap();
        let found = |entry: &str, session: i32| marked(&[entry.to_string()], Some(session)).unwrap();
        let pid = Pid::from_raw(child.id().cast_signed()).unwrap();
        // `spawn` returns a moment before the kernel shows the child's environment.
        while found(&mark, session).is_empty() {
            assert!(child.try_wait().unwrap().is_none());
            std::thread::yield_now();
        }
        assert_eq!(found(&mark, session), [MarkedProcess { process: pid, group: Some(pid) }]);
        assert_eq!(marked(&["ANOTHER=1".to_string(), mark.clone()], None).unwrap().len(), 1);
        assert!(found("A_MARK_OF_OURS=1-", session).is_empty());
        assert!(found(&mark, session + 1).is_empty());
        assert!(is_group_alive(pid));
        child.kill().unwrap();
        while proc::stat(pid).unwrap().is_some_and(|stat| !stat.is_zombie) {
            std::thread::yield_now();
        }
        assert!(!is_group_alive(pid), "what has ended does nothing more, though nobody has taken note");
        child.wait().unwrap();
        assert!(!is_group_alive(pid));
        assert!(found(&mark, session).is_empty(), "what has ended does not count");
    }

    #[test]
    fn descriptor_limit_is_raised_and_restored() {
        let hard = getrlimit(Resource::Nofile).maximum;
        let limit = raise_descriptor_limit().unwrap();
        assert_eq!(limit.now, hard);
        set_descriptor_limit(limit.inherited).unwrap();
        assert_eq!(getrlimit(Resource::Nofile).current, limit.inherited);
        assert_eq!(getrlimit(Resource::Nofile).maximum, hard, "the hard limit stays");
    }
}
