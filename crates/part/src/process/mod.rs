//! A foreground program as a part, for hosts without a service manager. It outlives the process that started it. Its
//! PID is kept in a state file until the next boot, and its descendants are identified by its control group, or by its
//! session and marks.
//!
//! - `launch`: the last steps before `exec`
//! - `context`: its user, directory and environment
//! - `record`: the state file, and finding the program's live processes
//! - `mark`: the marks that all its descendants inherit
//! - `lost`: finding the program when the state file is missing
//! - `output`: its log file
//! - `server`: the same for the server of a replicating part, which runs as its own user
//! - `table`, `ps`: the host's process table

use std::io;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

pub use context::Context;
pub use hastmon_sys::account::Account;
use hastmon_sys::program::{now, sleep};
pub use launch::launch;
use output::LogFile;
use record::{ProcessRecord, RecordFile};
use rustix::process::{Pid, Signal, kill_process};
pub use server::Server;

use crate::footprint::Footprint;
#[cfg(target_os = "linux")]
use crate::watch::{Trigger, Watch};
use crate::{Part, PartState, container_client};

mod context;
pub mod launch;
mod mark;
mod output;
#[cfg(target_os = "linux")]
pub mod pidfile;
#[cfg(any(test, not(target_os = "linux")))]
mod ps;
mod record;
mod server;
#[cfg(target_os = "linux")]
mod table;
mod unrecorded;

#[cfg(not(target_os = "linux"))]
use ps as table;

/// A program that cannot work usually exits within this time. It is already running meanwhile, and only later parts
/// wait.
const STARTUP_GRACE: Duration = Duration::from_millis(100);
/// The quarters of the stop time allowed for a graceful exit. The rest is for killing.
const GRACEFUL_QUARTERS: u32 = 3;
/// The stop time divided by this is reserved for reporting the result.
const REPORT_DIVISOR: u32 = 10;
/// The leftover processes of an earlier run exit within this time after SIGKILL, unless they hang in the kernel.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(2);
/// The first polling interval while waiting for a process; later ones are longer.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(1);
/// The longest polling interval. Each poll may read the host's whole process table.
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The check interval. An exit is detected by a trigger, so checks are needed only to limit the size of the log file.
#[cfg(target_os = "linux")]
const LOG_CHECK_INTERVAL: Duration = Duration::from_secs(600);

/// A live process.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ProcessEntry {
    process: Pid,
    session: i32,
    /// The start time, in a system-specific unit. It distinguishes a later process that reuses the PID.
    start_time: String,
}

/// Builds a command that runs this executable again, so that it calls [`launch()`] with the arguments added to the
/// command.
pub type Launcher = fn() -> io::Result<Command>;

/// Identifies a program by its resource, node and position.
#[derive(Clone, Copy, Debug)]
pub struct Owner<'a> {
    /// The resource.
    pub resource: &'a str,
    /// This node. Several nodes may run on one host for testing.
    pub node: &'a str,
    /// The position among the resource's programs, from 1.
    pub number: usize,
}

/// Limits the size of a running program's log file and reserves disk space for further output. It is cheap and should
/// be called several times a minute, because the reserve is all that the program has if the file system fills up.
///
/// # Errors
/// If the program's output is being lost, or soon will be.
pub fn maintain_log(owner: Owner<'_>) -> Result<(), String> {
    LogFile::of(owner).limit()
}

/// A program that stays in the foreground.
pub struct Process {
    argv: Vec<String>,
    context: Context,
    launcher: Launcher,
    record_file: RecordFile,
    output: LogFile,
}

impl Process {
    /// `argv`: the program's path and arguments.
    #[must_use]
    pub fn new(argv: Vec<String>, owner: Owner<'_>, launcher: Launcher) -> Self {
        Self {
            argv,
            context: Context::default(),
            launcher,
            record_file: RecordFile::of(owner),
            output: LogFile::of(owner),
        }
    }

    /// Sets the user, directory and environment.
    #[must_use]
    pub fn with_context(self, context: Context) -> Self {
        Self { context, ..self }
    }

    /// The program's path, for messages.
    fn program(&self) -> &str {
        self.argv.first().map_or("the server", String::as_str)
    }

    fn command(&self) -> io::Result<Command> {
        let output = self.output.open()?;
        let mut command = (self.launcher)()?;
        command
            .args(self.record_file.to_args())
            .args(&self.argv)
            .envs(self.context.variables())
            .current_dir("/")
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output);
        Ok(command)
    }

    /// Waits until the program is recorded and its startup grace period is over. Returns its exit status if it has
    /// exited.
    fn wait_for_startup(&self, child: &mut Child) -> io::Result<Option<ExitStatus>> {
        let (mut since, mut interval) = (None, MIN_POLL_INTERVAL);
        while since.is_none_or(|since| now() - since < STARTUP_GRACE) {
            let status = child.try_wait()?;
            if status.is_some() {
                return Ok(status);
            }
            let is_on_record = || self.record_file.read().ok().flatten().is_some_and(|record| record.is_of(child.id()));
            if since.is_none() && is_on_record() {
                since = Some(now());
            }
            sleep(interval);
            interval = (interval * 2).min(MAX_POLL_INTERVAL);
        }
        Ok(None)
    }

    /// The error message for a program that exited right after its start, with its last output.
    fn why_ended(&self, status: ExitStatus, record: Option<&ProcessRecord>, left: bool) -> String {
        let program = self.program();
        if left && status.success() {
            return format!(
                "{program} has gone into the background, where it cannot be monitored: keep it in the foreground \
                 (an option such as -f, -n, -D or --foreground)"
            );
        }
        let last_output = self.output.since(record.map_or(0, |record| record.printed_before));
        let last_output =
            if last_output.is_empty() { "no output".to_owned() } else { format!("last output: {last_output}") };
        format!("{program} exited right after its start ({status}); {last_output}; full log: {}", self.output)
    }

    /// Signals the program's processes until they are gone or `until` is reached, and returns those still alive. A
    /// signal other than KILL goes to the main process first, so that it can stop the others.
    fn signal_until_gone(record: &ProcessRecord, signal: Signal, until: Duration) -> Result<Vec<Pid>, String> {
        let mut signalled = Vec::new();
        let mut interval = MIN_POLL_INTERVAL;
        loop {
            let left = record.live_processes()?;
            if left.is_empty() || now() >= until {
                return Ok(left);
            }
            if signal == Signal::KILL {
                record.kill(&left);
            } else {
                let first = left.iter().find(|process| record.main == **process);
                let next: Vec<Pid> = first.map_or_else(|| left.clone(), |first| vec![*first]);
                for process in next {
                    if !signalled.contains(&process) {
                        // The process may just have exited.
                        let _ = kill_process(process, signal);
                        signalled.push(process);
                    }
                }
            }
            sleep(interval);
            interval = (interval * 2).min(MAX_POLL_INTERVAL);
        }
    }

    fn kill_all(&self, record: &ProcessRecord, until: Duration) -> Result<(), String> {
        // Without control groups, the search for the descendants may outlast the time limit on a busy host.
        if record.runs() {
            record.kill(&[record.main]);
        }
        let left = Self::signal_until_gone(record, Signal::KILL, until)?;
        let Some(process) = left.first() else {
            self.output.release_reserve();
            return self.record_file.mark_stopped(record);
        };
        Err(format!(
            "process {} of {} still runs after SIGKILL; to see where it hangs, run: ps -o pid,stat,wchan,args -p {process}",
            table::name(*process),
            self.program()
        ))
    }
}

impl Part for Process {
    /// The program file is checked elsewhere, together with scripts.
    fn check(&self) -> Result<(), String> {
        self.context.identity().map(drop)
    }

    fn warning(&self) -> Option<String> {
        let Some(client) = container_client::detached_client(&self.argv.join(" ")) else {
            return self.context.missing_directory();
        };
        Some(format!(
            "the container keeps running when {client} is killed, and may then run on two nodes: use a unit with \
             ExecStop={client} stop NAME, or an exec script"
        ))
    }

    fn start(&self) -> Result<(), String> {
        if let Some(record) = self.record_file.find()? {
            if record.runs() {
                return Ok(());
            }
            // Leftover processes would interfere with the new instance.
            self.kill_all(&record, now() + CLEANUP_TIMEOUT)?;
        }
        let not_started = |error: io::Error| format!("{} cannot be started: {error}", self.program());
        let mut child = self.command().and_then(|mut command| command.spawn()).map_err(not_started)?;
        let Some(status) = self.wait_for_startup(&mut child).map_err(not_started)? else { return Ok(()) };
        let record = self.record_file.read()?.filter(|record| record.is_of(child.id()));
        let left = record.as_ref().map_or(Ok(Vec::new()), ProcessRecord::live_processes)?;
        let why = self.why_ended(status, record.as_ref(), !left.is_empty());
        record.map_or(Ok(()), |record| self.kill_all(&record, now() + CLEANUP_TIMEOUT))?;
        Err(why)
    }

    fn footprint(&self) -> Footprint {
        let record = self.record_file.read().ok().flatten();
        let processes = record.and_then(|record| record.live_processes().ok()).unwrap_or_default();
        Footprint { processes, ..Footprint::default() }
    }

    fn is_server(&self) -> bool {
        true
    }

    fn stop(&self, within: Duration) -> Result<(), String> {
        let began = now();
        let Some(record) = self.record_file.find()? else { return Ok(()) };
        let graceful = within / 4 * GRACEFUL_QUARTERS;
        if let Some(process) = Self::signal_until_gone(&record, Signal::TERM, began + graceful)?.first() {
            // Print to stderr like a script, so that the message reaches the log.
            eprintln!(
                "{} did not exit within {:.1} s of SIGTERM and is KILLED: if it needs longer, raise stop_timeout",
                table::name(*process),
                graceful.as_secs_f64()
            );
        }
        self.kill_all(&record, began + within - within / REPORT_DIVISOR)
    }

    fn kill(&self, within: Duration) -> Result<(), String> {
        let Some(record) = self.record_file.find()? else { return Ok(()) };
        self.kill_all(&record, now() + within - within / REPORT_DIVISOR)
    }

    /// Other systems need a program to identify the process.
    #[cfg(target_os = "linux")]
    fn cut_off(&self, _is_late: bool) {
        if let Ok(Some(record)) = self.record_file.read()
            && record.runs()
        {
            // Without a control group, the search for other descendants is left to the hook.
            let _ = rustix::process::kill_process_group(record.main, Signal::KILL);
            record.kill(&[record.main]);
        }
    }

    /// Also limits the log file and restores a missing record.
    fn status(&self) -> PartState {
        let record = match self.record_file.find() {
            Ok(Some(record)) => record,
            Ok(None) => return PartState::Stopped,
            Err(why) => return PartState::Unclear(why),
        };
        if record.runs() {
            return self.output.limit().map_or_else(PartState::Degraded, |()| PartState::Running);
        }
        match record.live_processes() {
            Ok(left) => left.first().map_or(PartState::Stopped, |process| {
                PartState::Unclear(format!(
                    "{} has exited, but its process {} still runs",
                    self.program(),
                    table::name(*process)
                ))
            }),
            Err(why) => PartState::Unclear(why),
        }
    }

    #[cfg(target_os = "linux")]
    fn watch(&self, runs: bool) -> Watch {
        if !runs {
            // Nothing else starts the program, so there is nothing to watch.
            return Watch { triggers: Vec::new(), check_interval: LOG_CHECK_INTERVAL };
        }
        let found = self.record_file.read().ok().flatten().and_then(|record| Some((record.watch()?, record)));
        let Some((descriptor, record)) = found else { return Watch::default() };
        Watch {
            triggers: vec![Trigger::readable(descriptor, move |_| record.runs())],
            check_interval: LOG_CHECK_INTERVAL,
        }
    }

    fn exit_reason(&self) -> Option<String> {
        let record = self.record_file.read().ok()??;
        let last_output = self.output.since(record.printed_before);
        let program = self.program();
        // The program is not our child, so its exit status is not available.
        Some(if last_output.is_empty() {
            format!(
                "{program} exited and wrote nothing to {}; the kernel may have killed it for lack of memory: see journalctl -k, or dmesg",
                self.output
            )
        } else {
            format!("{program} exited; last output: {last_output}; full log: {}", self.output)
        })
    }
}

/// Whether a process with this PID is alive.
#[cfg(target_os = "linux")]
pub fn is_alive(process: Pid) -> bool {
    table::find(process).is_some()
}

/// The start time of a process, since boot.
#[cfg(target_os = "linux")]
pub(crate) fn start_time_of(process: Pid) -> Option<Duration> {
    /// Clock ticks per second in /proc, the same on every Linux machine.
    const TICKS_PER_SECOND: u32 = 100;
    let ticks: u64 = table::find(process)?.start_time.parse().ok()?;
    Some(Duration::from_secs(ticks) / TICKS_PER_SECOND)
}

/// Appends the number to a name, except for the first program.
fn numbered(name: &str, number: usize) -> String {
    if number > 1 { format!("{name}-{number}") } else { name.to_owned() }
}
