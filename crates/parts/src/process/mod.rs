//! A program that stays in the foreground, for hosts without a service manager. It outlives whoever has started it: which process it is stands in a
//! file until the next boot, and what belongs to it is known by its control group, or by its session and its marks.
//!
//! - `launch`: the last steps before it is the program
//! - `record`: which process it is, and what of it lives
//! - `mark`: what all that it starts inherits
//! - `lost`: what lives of it when that is not on record
//! - `output`: where it prints to
//! - `table`, `ps`: the processes of a host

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

/// A program that cannot work ends within this time, as a rule. It works meanwhile, and nobody but the parts behind it waits.
const FIRST_STEPS: Duration = Duration::from_millis(100);
/// Of the time to stop, in quarters, what it has to end by itself. The rest is for killing it.
const ORDERLY_QUARTERS: u32 = 3;
/// Of the time to stop, one part in so many is for the call to say what it has seen.
const LAST_WORDS: u32 = 10;
/// What an earlier program has left is gone so soon after it was killed, or hangs in the kernel.
const CLEARING: Duration = Duration::from_secs(2);
/// The first pause between two looks at what is to end; the next are longer.
const FIRST_PAUSE: Duration = Duration::from_millis(1);
/// No pause is longer: each may read what all processes of the host are.
const LONGEST_PAUSE: Duration = Duration::from_millis(20);

/// Its end is seen. All that it has to be looked at for is that its file does not grow without end.
#[cfg(target_os = "linux")]
const KEEPS_ITS_FILE: Duration = Duration::from_secs(600);

/// A process that lives.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Entry {
    process: Pid,
    session: i32,
    /// When it began, in whatever unit: another one that gets its number later has another beginning.
    began: String,
}

/// Starts this program again, so that it calls [`launch()`] with the words that are added to the command.
pub type Launcher = fn() -> io::Result<Command>;

/// Whose program it is.
#[derive(Clone, Copy, Debug)]
pub struct Owner<'a> {
    /// The resource.
    pub resource: &'a str,
    /// This node: several may be on one host, to try them.
    pub node: &'a str,
    /// Which of the programs of the resource, from 1.
    pub number: usize,
}

/// Keeps the file within bounds to which a program prints that runs, and room there for what it prints next. Cheap, and to be called
/// several times a minute: what is kept is all that it has when others fill the file system.
///
/// # Errors
/// What it prints is lost, or soon will be.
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
    /// `words`: its path and its arguments.
    #[must_use]
    pub fn new(words: Vec<String>, owner: Owner<'_>, launcher: Launcher) -> Self {
        Self { words, launcher, place: Place::of(owner), output: Output::of(owner) }
    }

    /// Its name in messages.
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

    /// Waits until it is on record and has taken its first steps; how it has ended, if it has.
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

    /// Why it does not run, with what it has said last.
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

    /// Ends what is left of it: its first process first, so that it can see to the others. What still lives at that moment.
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
                        // It may just have ended.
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
    /// What is wrong with programs is looked at where scripts are.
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
            // It would be in the way of the new one.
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
            // As a script says it: the log has it.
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

    /// Keeps what it prints within bounds, too, and the record.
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
            // Nobody else starts it.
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
        // It is nobody's child: how it has ended is known to the system alone.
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

/// Whether the process of this number lives.
#[cfg(target_os = "linux")]
pub(crate) fn is_alive(process: Pid) -> bool {
    table::find(process).is_some()
}

/// How long after the boot a process has begun.
#[cfg(target_os = "linux")]
pub(crate) fn began(process: Pid) -> Option<Duration> {
    /// Parts of a second in which Linux tells it, on every machine.
    const PARTS: u32 = 100;
    let ticks: u64 = table::find(process)?.began.parse().ok()?;
    Some(Duration::from_secs(ticks) / PARTS)
}

/// The name of one of several programs: the first has none of its own.
fn numbered(name: &str, number: usize) -> String {
    if number > 1 { format!("{name}-{number}") } else { name.to_owned() }
}
