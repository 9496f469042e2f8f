//! Keeps a busy host from looking dead: a higher priority for this process, or realtime scheduling with locked memory,
//! and a way to start processes without either. Missing permissions are reported as text.
//!
//! A new process inherits the scheduling of the thread that starts it. Only Linux has a flag against that, and it needs
//! unsafe code. Processes are therefore started by a thread that keeps normal scheduling, the [`Starter`]. Locked
//! memory is never inherited.

use std::io;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;

use rustix::mm::{MlockAllFlags, mlockall};
use rustix::process::{Resource, Rlimit, geteuid, getrlimit, setrlimit};
use thread_priority::{
    Error as PriorityError, RealtimeThreadSchedulePolicy, ThreadPriority, ThreadSchedulePolicy,
    set_thread_priority_and_policy, thread_native_id,
};
use tokio::process::{Child, Command};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

/// The stack size of the starter thread. Locking the memory makes all of it resident.
const STARTER_STACK: usize = 128 << 10;

/// Gives this thread and its future threads realtime scheduling, and locks the process's memory. The priority is the
/// lowest realtime one, so other realtime processes go first. Applies as much as is permitted.
///
/// # Errors
/// Says what is not permitted and how to permit it. The process continues without that part.
pub fn begin() -> Result<(), String> {
    match (schedule(), lock_memory()) {
        (Ok(()), Ok(())) => Ok(()),
        (Err(error), Ok(())) | (Ok(()), Err(error)) => Err(error),
        (Err(one), Err(other)) => Err(format!("{one}; {other}")),
    }
}

fn schedule() -> Result<(), String> {
    let policy = ThreadSchedulePolicy::Realtime(RealtimeThreadSchedulePolicy::RoundRobin);
    set_thread_priority_and_policy(thread_native_id(), ThreadPriority::Min, policy).map_err(|error| {
        let error = match error {
            PriorityError::OS(number) => io::Error::from_raw_os_error(number).to_string(),
            other => format!("{other:?}"),
        };
        format!(
            "no realtime scheduling: {error} (it takes root, CAP_SYS_NICE, or RLIMIT_RTPRIO of 1 or more: LimitRTPRIO=1, ulimit -r 1; \
             in a container the host must allow it)"
        )
    })
}

fn lock_memory() -> Result<(), String> {
    let hint = "(it takes root, or RLIMIT_MEMLOCK without a limit: LimitMEMLOCK=infinity, ulimit -l unlimited)";
    let limit = getrlimit(Resource::Memlock);
    if limit.current.is_some() && !geteuid().is_root() {
        // Lock only without a limit. With a limit, a later allocation would fail and kill the process.
        let raised = Rlimit { current: limit.maximum, ..limit };
        if limit.maximum.is_some() || setrlimit(Resource::Memlock, raised).is_err() {
            return Err(format!("memory is not locked: only a part of it may be {hint}"));
        }
    }
    lock_all().map_err(|error| format!("memory is not locked: {error} {hint}"))
}

/// Locks all current memory, and future memory once it is used.
#[cfg(target_os = "linux")]
fn lock_all() -> rustix::io::Result<()> {
    // Use two calls. A single one would also make merely reserved memory resident: the whole stack of every future
    // thread, and glibc's arenas.
    mlockall(MlockAllFlags::CURRENT)?;
    mlockall(MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT)
}

#[cfg(not(target_os = "linux"))]
fn lock_all() -> rustix::io::Result<()> {
    mlockall(MlockAllFlags::CURRENT | MlockAllFlags::FUTURE)
}

/// Keeps this program's code in memory for as long as this process lives. All processes of hastmon share those pages,
/// so none of them has to read its code from a disk when memory is short. Does nothing without the permission.
pub fn lock_program() {
    let _ = mlockall(MlockAllFlags::CURRENT);
}

/// Keeps the pages that this process uses from being swapped out, without making others resident. Does nothing without
/// the permission, or on systems that cannot do that.
pub fn lock_used_memory() {
    // A realtime process has locked its future memory too, and this call would undo that.
    #[cfg(target_os = "linux")]
    if !matches!(thread_priority::thread_schedule_policy(), Ok(ThreadSchedulePolicy::Realtime(_))) {
        let _ = mlockall(MlockAllFlags::CURRENT | MlockAllFlags::ONFAULT);
    }
}

/// The raised nice value. It leaves a few higher levels for the administrator.
#[cfg(target_os = "linux")]
const RAISED_NICE: i32 = -15;

/// The nice value that this process started with.
static NORMAL_NICE: std::sync::OnceLock<i32> = std::sync::OnceLock::new();

/// Raises the priority of this thread and its future threads above normal processes. This has no effect on an idle
/// host.
///
/// # Errors
/// Fails if it is not permitted, or on systems where the priority applies to the whole process and would be inherited
/// by its children.
pub fn raise_priority() -> io::Result<()> {
    #[cfg(target_os = "linux")]
    {
        // On Linux this applies only to the calling thread.
        let usual = rustix::process::getpriority_process(None)?;
        if *NORMAL_NICE.get_or_init(|| usual) > RAISED_NICE {
            rustix::process::setpriority_process(None, RAISED_NICE)?;
        }
        Ok(())
    }
    #[cfg(not(target_os = "linux"))]
    Err(io::ErrorKind::Unsupported.into())
}

/// Restores the normal priority for this thread and everything that it starts, undoing [`raise_priority`].
pub fn restore_priority() {
    // Lowering the priority is always permitted.
    let _ = NORMAL_NICE.get().map(|usual| rustix::process::setpriority_process(None, *usual));
}

/// Gives this thread normal scheduling, undoing what it has inherited from [`begin`] and [`raise_priority`].
pub fn leave() {
    let is_realtime = matches!(thread_priority::thread_schedule_policy(), Ok(ThreadSchedulePolicy::Realtime(_)));
    // On other systems the library would also change the nice value of the whole process.
    if is_realtime && cfg!(target_os = "linux") {
        let normal = ThreadSchedulePolicy::Normal(thread_priority::NormalThreadSchedulePolicy::Other);
        // The policy is changed first. Only the nice value may be refused, and that is set below.
        let _ = set_thread_priority_and_policy(thread_native_id(), ThreadPriority::Max, normal);
    }
    restore_priority();
}

/// A thread with normal scheduling that starts processes.
#[derive(Debug)]
pub struct Starter {
    jobs: Sender<SpawnJob>,
}

#[derive(Debug)]
struct SpawnJob {
    command: Command,
    has_priority: bool,
    runtime: Handle,
    started: oneshot::Sender<io::Result<Child>>,
}

impl Starter {
    /// Starts the thread. Call it before [`begin`], in the same process.
    ///
    /// # Errors
    /// Fails if no thread can be started.
    pub fn new() -> io::Result<Self> {
        let (jobs, waiting) = channel();
        let thread = thread::Builder::new().name("starter".to_string()).stack_size(STARTER_STACK);
        thread.spawn(move || start_all(&waiting))?;
        Ok(Self { jobs })
    }

    /// Starts a process without blocking the loop. Do not cancel this, because the process starts anyway.
    ///
    /// # Errors
    /// As for [`Command::spawn`].
    pub async fn start(&self, command: Command) -> io::Result<Child> {
        self.submit(command, false).await
    }

    /// Like [`start`](Self::start), but the process gets a [raised priority](raise_priority) where that is permitted.
    ///
    /// # Errors
    /// As for [`Command::spawn`].
    pub async fn start_with_priority(&self, command: Command) -> io::Result<Child> {
        self.submit(command, true).await
    }

    async fn submit(&self, command: Command, has_priority: bool) -> io::Result<Child> {
        let (started, result) = oneshot::channel();
        let ended = || io::Error::other("the thread that starts processes has ended");
        self.jobs.send(SpawnJob { command, has_priority, runtime: Handle::current(), started }).map_err(|_| ended())?;
        result.await.map_err(|_| ended())?
    }
}

fn start_all(waiting: &Receiver<SpawnJob>) {
    restore_priority();
    for SpawnJob { mut command, has_priority, runtime, started } in waiting {
        let is_raised = has_priority && raise_priority().is_ok();
        let _entered = runtime.enter();
        super::service::VARIABLES.iter().for_each(|name| _ = command.env_remove(name));
        let _ = started.send(command.env_remove(super::background::DEATHS).spawn());
        if is_raised {
            restore_priority();
        }
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;
    use std::ffi::OsStr;
    use std::fs;
    use std::os::unix::fs::PermissionsExt;
    use std::path::Path;
    use std::process::{Command as StdCommand, Output, Stdio};

    /// Runs a test of `helper_process` in its own process, through `wrapper`.
    fn child(wrapper: &[&str], program: &Path, test: &str) -> (Output, String) {
        let mut args = wrapper.iter().map(OsStr::new).chain([program.as_os_str()]);
        let mut command = StdCommand::new(args.next().unwrap());
        command.args(args).args([
            "--ignored",
            "--nocapture",
            "--exact",
            &format!("os::realtime::tests::helper_process::{test}"),
        ]);
        let output = command.output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
        let text = text.into_owned();
        (output, text)
    }

    /// A field of a thread's stat file, counted from 1.
    fn field(stat: &str, number: usize) -> i32 {
        let stat = fs::read_to_string(stat).unwrap();
        // 3 is the first one after the name.
        stat.rsplit_once(") ").unwrap().1.split(' ').nth(number - 3).unwrap().parse().unwrap()
    }

    /// The scheduling policy of a thread: 0 is the normal one, and 2 is `SCHED_RR`.
    fn policy(stat: &str) -> i32 {
        field(stat, 41)
    }

    /// The nice value of a thread.
    fn nice(stat: &str) -> i32 {
        field(stat, 19)
    }

    fn locked_kb() -> u64 {
        let status = fs::read_to_string("/proc/self/status").unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("VmLck:")).unwrap();
        line.trim().trim_end_matches(" kB").parse().unwrap()
    }

    #[test]
    fn realtime_is_applied_and_not_inherited_by_children() {
        let (output, text) = child(&[], &std::env::current_exe().unwrap(), "begins_and_starts_a_process");
        if text.contains("not permitted here") {
            hastmon_testing::skip(&text);
            return;
        }
        assert!(output.status.success() && text.contains("1 passed"), "{text}");
    }

    #[test]
    fn raised_priority_is_not_inherited_by_children() {
        let before = nice("/proc/thread-self/stat");
        let (after, child) = thread::spawn(|| {
            let permitted = raise_priority();
            let starter = Starter::new().unwrap();
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                let mut command = Command::new("cat");
                command.stdin(Stdio::piped()).stdout(Stdio::null());
                let mut child = starter.start(command).await.unwrap();
                let of_child = nice(&format!("/proc/{}/stat", child.id().unwrap()));
                drop(child.stdin.take());
                assert!(child.wait().await.unwrap().success());
                (permitted.map(|()| nice("/proc/thread-self/stat")), of_child)
            })
        })
        .join()
        .unwrap();
        match after {
            Ok(after) => assert_eq!(after, RAISED_NICE.min(before)),
            Err(error) => assert!(!geteuid().is_root(), "{error}"),
        }
        assert_eq!((child, nice("/proc/thread-self/stat")), (before, before));
    }

    #[test]
    fn missing_permissions_are_reported_with_their_remedy() {
        if !geteuid().is_root() || StdCommand::new("setpriv").arg("--version").output().is_err() {
            hastmon_testing::skip("it takes root, and setpriv, to take the permission away");
            return;
        }
        // Copy the program to where an unprivileged user may run it.
        let directory = tempfile::tempdir().unwrap();
        fs::set_permissions(directory.path(), PermissionsExt::from_mode(0o755)).unwrap();
        let program = directory.path().join("test");
        fs::copy(std::env::current_exe().unwrap(), &program).unwrap();
        let wrapper = ["prlimit", "--rtprio=0", "--memlock=8388608", "setpriv", "--reuid=65534", "--clear-groups"];
        let (output, text) = child(&wrapper, &program, "says_what_is_not_permitted");
        assert!(output.status.success() && text.contains("1 passed"), "{text}");
        for word in ["no realtime scheduling: ", "CAP_SYS_NICE", "RLIMIT_RTPRIO", "not locked: ", "RLIMIT_MEMLOCK"] {
            assert!(text.contains(word), "{word}: {text}");
        }
    }

    mod helper_process {
        use super::*;

        #[test]
        #[ignore = "other tests start this process"]
        fn begins_and_starts_a_process() {
            let starter = Starter::new().unwrap();
            if let Err(error) = begin() {
                println!("not permitted here: {error}");
                return;
            }
            assert_eq!(policy("/proc/thread-self/stat"), 2);
            assert!(locked_kb() > 0);
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                let mut command = Command::new("cat");
                command.stdin(Stdio::piped()).stdout(Stdio::null());
                let mut child = starter.start(command).await.unwrap();
                assert_eq!(policy(&format!("/proc/{}/stat", child.id().unwrap())), 0);
                drop(child.stdin.take());
                assert!(child.wait().await.unwrap().success());
                let missing = starter.start(Command::new("/no/such/program")).await.unwrap_err();
                assert_eq!(missing.kind(), io::ErrorKind::NotFound);
            });
        }

        #[test]
        #[ignore = "other tests start this process"]
        fn says_what_is_not_permitted() {
            println!("{}", begin().unwrap_err());
            assert_eq!(policy("/proc/thread-self/stat"), 0);
            assert_eq!(locked_kb(), 0);
        }
    }
}
