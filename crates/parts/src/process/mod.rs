//! A foreground program as a part, for hosts without a service manager. It outlives the process that started it. Its
//! PID is kept in a state file until the next boot, and its descendants are identified by its control group, or by its
//! session and marks.
//!
//! - `launch`: the last steps before `exec`
//! - `record`: the state file, and finding the program's live processes
//! - `mark`: the marks that all its descendants inherit
//! - `lost`: finding the program when the state file is missing
//! - `output`: its log file
//! - `table`, `ps`: the host's process table

use std::io;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use crate::program::{now, pause};
#[cfg(target_os = "linux")]
use crate::watch::{Sign, Watch};
use crate::{Part, State, container};
pub use launch::launch;
use output::Output;
use record::{Place, Record};

mod launch;
mod lost;
mod mark;
mod output;
#[cfg(any(test, not(target_os = "linux")))]
mod ps;
mod record;
#[cfg(target_os = "linux")]
mod table;

#[cfg(not(target_os = "linux"))]
use ps as table;

/// A program that cannot work usually exits within this time. It is already running meanwhile, and only later parts
/// wait.
const FIRST_STEPS: Duration = Duration::from_millis(100);
/// The quarters of the stop time allowed for a graceful exit. The rest is for killing.
const ORDERLY_QUARTERS: u32 = 3;
/// The stop time divided by this is reserved for reporting the result.
const LAST_WORDS: u32 = 10;
/// The leftover processes of an earlier run exit within this time after SIGKILL, unless they hang in the kernel.
const CLEARING: Duration = Duration::from_secs(2);
/// The first polling interval while waiting for a process; later ones are longer.
const FIRST_PAUSE: Duration = Duration::from_millis(1);
/// The longest polling interval. Each poll may read the host's whole process table.
const LONGEST_PAUSE: Duration = Duration::from_millis(20);

/// The check interval. An exit is detected by a trigger, so checks are needed only to limit the size of the log file.
#[cfg(target_os = "linux")]
const KEEPS_ITS_FILE: Duration = Duration::from_secs(600);

/// A live process.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Entry {
    process: Pid,
    session: i32,
    /// The start time, in a system-specific unit. It distinguishes a later process that reuses the PID.
    began: String,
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
pub fn keep_room(owner: Owner<'_>) -> Result<(), String> {
    Output::of(owner).limit()
}

/// A program that stays in the foreground.
pub struct Process {
    words: Vec<String>,
    launcher: Launcher,
    place: Place,
    output: Output,
}

impl Process {
    /// `words`: the program's path and arguments.
    #[must_use]
    pub fn new(words: Vec<String>, owner: Owner<'_>, launcher: Launcher) -> Self {
        Self { words, launcher, place: Place::of(owner), output: Output::of(owner) }
    }

    /// The program's path, for messages.
    fn program(&self) -> &str {
        self.words.first().map_or("", String::as_str)
    }

    fn begin(&self) -> io::Result<Child> {
        let output = self.output.open()?;
        (self.launcher)()?
            .args(self.place.words())
            .args(&self.words)
            .current_dir("/")
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output)
            .spawn()
    }

    /// Waits until the program is recorded and its startup grace period is over. Returns its exit status if it has
    /// exited.
    fn first_steps(&self, child: &mut Child) -> io::Result<Option<ExitStatus>> {
        let (mut since, mut interval) = (None, FIRST_PAUSE);
        while since.is_none_or(|since| now() - since < FIRST_STEPS) {
            let status = child.try_wait()?;
            if status.is_some() {
                return Ok(status);
            }
            let is_on_record = || self.place.read().ok().flatten().is_some_and(|record| record.is_of(child.id()));
            if since.is_none() && is_on_record() {
                since = Some(now());
            }
            pause(interval);
            interval = (interval * 2).min(LONGEST_PAUSE);
        }
        Ok(None)
    }

    /// The error message for a program that exited right after its start, with its last output.
    fn why_ended(&self, status: ExitStatus, record: Option<&Record>, left: bool) -> String {
        let program = self.program();
        if left && status.success() {
            return format!(
                "{program} has gone into the background, where nobody sees whether it works: have it stay in the foreground \
                 (an option such as -f, -n, -D or --foreground)"
            );
        }
        let words = self.output.since(record.map_or(0, |record| record.printed_before));
        let words =
            if words.is_empty() { "it has said nothing".to_owned() } else { format!("its last words: {words}") };
        format!("{program} has ended right after its start ({status}); {words}; all of them: {}", self.output)
    }

    /// Signals the program's processes until they are gone or `until` is reached, and returns those still alive. A
    /// signal other than KILL goes to the main process first, so that it can stop the others.
    fn end(record: &Record, signal: Signal, until: Duration) -> Result<Vec<Pid>, String> {
        let mut told = Vec::new();
        let mut interval = FIRST_PAUSE;
        loop {
            let left = record.left()?;
            if left.is_empty() || now() >= until {
                return Ok(left);
            }
            if signal == Signal::KILL {
                record.kill(&left);
            } else {
                let first = left.iter().find(|process| record.main == **process);
                let next: Vec<Pid> = first.map_or_else(|| left.clone(), |first| vec![*first]);
                for process in next {
                    if !told.contains(&process) {
                        // The process may just have exited.
                        let _ = kill_process(process, signal);
                        told.push(process);
                    }
                }
            }
            pause(interval);
            interval = (interval * 2).min(LONGEST_PAUSE);
        }
    }

    fn kill_all(&self, record: &Record, until: Duration) -> Result<(), String> {
        let left = Self::end(record, Signal::KILL, until)?;
        let Some(process) = left.first() else {
            self.output.give_back();
            return self.place.forget(record);
        };
        Err(format!(
            "process {} of {} has not ended, though it was killed: see where it hangs: ps -o pid,stat,wchan,args -p {process}",
            table::name(*process),
            self.program()
        ))
    }
}

impl Part for Process {
    /// The program file is checked elsewhere, together with scripts.
    fn check(&self) -> Result<(), String> {
        Ok(())
    }

    fn doubt(&self) -> Option<String> {
        let client = container::runs_by(&self.words.join(" "))?;
        Some(format!(
            "{client} runs the container apart from itself, so it goes on when {client} is killed, and may run on two nodes: use a unit with \
             ExecStop={client} stop NAME, or an exec script"
        ))
    }

    fn start(&self) -> Result<(), String> {
        if let Some(record) = self.place.find()? {
            if record.runs() {
                return Ok(());
            }
            // Leftover processes would interfere with the new instance.
            self.kill_all(&record, now() + CLEARING)?;
        }
        let not_started = |error: io::Error| format!("{} cannot be started: {error}", self.program());
        let mut child = self.begin().map_err(not_started)?;
        let Some(status) = self.first_steps(&mut child).map_err(not_started)? else { return Ok(()) };
        let record = self.place.read()?.filter(|record| record.is_of(child.id()));
        let left = record.as_ref().map_or(Ok(Vec::new()), Record::left)?;
        let why = self.why_ended(status, record.as_ref(), !left.is_empty());
        record.map_or(Ok(()), |record| self.kill_all(&record, now() + CLEARING))?;
        Err(why)
    }

    fn stop(&self, within: Duration) -> Result<(), String> {
        let began = now();
        let Some(record) = self.place.find()? else { return Ok(()) };
        let orderly = within / 4 * ORDERLY_QUARTERS;
        if let Some(process) = Self::end(&record, Signal::TERM, began + orderly)?.first() {
            // Print to stderr like a script, so that the message reaches the log.
            eprintln!(
                "{} has not ended {:.1} s after the signal TERM, and is KILLED: if it needs longer, raise stop_timeout",
                table::name(*process),
                orderly.as_secs_f64()
            );
        }
        self.kill_all(&record, began + within - within / LAST_WORDS)
    }

    fn kill(&self, within: Duration) -> Result<(), String> {
        let Some(record) = self.place.find()? else { return Ok(()) };
        self.kill_all(&record, now() + within - within / LAST_WORDS)
    }

    /// Also limits the log file and restores a missing record.
    fn status(&self) -> State {
        let record = match self.place.find() {
            Ok(Some(record)) => record,
            Ok(None) => return State::Stopped,
            Err(why) => return State::Unclear(why),
        };
        if record.runs() {
            return self.output.limit().map_or_else(State::Troubled, |()| State::Runs);
        }
        match record.left() {
            Ok(left) => left.first().map_or(State::Stopped, |process| {
                State::Unclear(format!(
                    "{} has ended, but its process {} still runs",
                    self.program(),
                    table::name(*process)
                ))
            }),
            Err(why) => State::Unclear(why),
        }
    }

    #[cfg(target_os = "linux")]
    fn watch(&self, runs: bool) -> Watch {
        if !runs {
            // Nothing else starts the program, so there is nothing to watch.
            return Watch { signs: Vec::new(), enough_for: KEEPS_ITS_FILE };
        }
        let found = self.place.read().ok().flatten().and_then(|record| Some((record.watch()?, record)));
        let Some((descriptor, record)) = found else { return Watch::default() };
        Watch { signs: vec![Sign::readable(descriptor, move |_| record.runs())], enough_for: KEEPS_ITS_FILE }
    }

    fn last_words(&self) -> Option<String> {
        let record = self.place.read().ok()??;
        let words = self.output.since(record.printed_before);
        let program = self.program();
        // The program is not our child, so its exit status is not available.
        Some(if words.is_empty() {
            format!(
                "{program} has ended, and has said nothing in {}: the kernel may have killed it, when memory was short: journalctl -k, or dmesg",
                self.output
            )
        } else {
            format!("{program} has ended; its last words: {words}; all of them: {}", self.output)
        })
    }
}

/// Whether a process with this PID is alive.
#[cfg(target_os = "linux")]
pub(crate) fn is_alive(process: Pid) -> bool {
    table::find(process).is_some()
}

/// The start time of a process, since boot.
#[cfg(target_os = "linux")]
pub(crate) fn began(process: Pid) -> Option<Duration> {
    /// Clock ticks per second in /proc, the same on every Linux machine.
    const PARTS: u32 = 100;
    let ticks: u64 = table::find(process)?.began.parse().ok()?;
    Some(Duration::from_secs(ticks) / PARTS)
}

/// Appends the number to a name, except for the first program.
fn numbered(name: &str, number: usize) -> String {
    if number > 1 { format!("{name}-{number}") } else { name.to_owned() }
}
