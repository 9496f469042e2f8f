//! Runs an exec script for an operator: once, or through a test of its whole contract. The script is started as a
//! worker would start it.

use std::fmt::Write as _;
use std::io;
use std::time::Duration;

use hastmon_core::config::{Program, Resource};
use hastmon_core::failures::meaning;
use hastmon_core::hooks::{Exit, Hook, SignalName, TERM_GRACE};
use hastmon_core::types::Role;
use rustix::process::{Signal, kill_process_group};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::net::unix::pipe;

use crate::os::{clock, process};
use crate::parts::AFTER_TRIAL;
use crate::script::{exit_of, group_of, prepare, printable, why_not_started};

/// An event name that no version of hastmon will use.
const NO_EVENT: &str = "no-such-event";
/// The maximum output shown for one run, in bytes.
const MAX_OUTPUT: usize = 4096;
/// The environment variable that marks processes started by a test run. Its value is this process's PID.
const MARK: &str = "HASTMON_TRIAL";
/// A process that was told to stop has usually exited after this time.
const GONE_TIME: Duration = Duration::from_millis(100);
/// How long to wait after a run for other processes to close its output.
const OUTPUT_TIME: Duration = Duration::from_millis(200);

/// The result of one script run.
#[derive(Debug)]
pub(crate) struct Ran {
    event: String,
    /// The resource consists of parts, which explain their exit codes themselves.
    is_of_parts: bool,
    pub(crate) exit: Exit,
    /// The run exceeded its time limit and was terminated.
    pub(crate) timed_out: bool,
    pub(crate) took: Duration,
    /// The combined stdout and stderr.
    pub(crate) output: String,
    /// A process left behind by the run still holds its output open.
    pub(crate) holds_output: bool,
}

impl Ran {
    fn is(&self, code: i32) -> bool {
        !self.timed_out && self.exit == Exit::Code(code)
    }

    /// Describes how the run ended. For `status`, this includes the meaning of the exit code.
    pub(crate) fn how(&self) -> String {
        let took = self.took.as_secs_f64();
        let has_meaning = self.event == Hook::Status.name() && !self.is_of_parts;
        let meaning = |code| if has_meaning { meaning(code) } else { None };
        match &self.exit {
            _ if self.timed_out => format!("did not end in its time limit and was ended after {took:.2} s"),
            Exit::Code(code) => {
                let meaning = meaning(*code).map_or(String::new(), |meaning| format!(", {meaning}"));
                format!("exit {code} after {took:.2} s{meaning}")
            }
            Exit::Signal(signal) => format!("ended by {} after {took:.2} s", SignalName(*signal)),
            Exit::NotStarted(why) => format!("not started: {why}"),
        }
    }
}

/// Runs the script once.
///
/// # Errors
/// If the runtime, the pipe or the command cannot be set up, or waiting for the process fails.
pub(crate) fn call(resource: &Resource, node: &str, event: &str, limit: Duration) -> io::Result<Ran> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(call_once(resource, node, event, limit))
}

async fn call_once(resource: &Resource, node: &str, event: &str, limit: Duration) -> io::Result<Ran> {
    let is_of_parts = matches!(resource.exec, Program::Parts(_));
    let (reader, writer) = io::pipe()?;
    let mut output = pipe::Receiver::from_owned_fd(reader.into())?;
    let mut command = prepare(
        (&resource.exec, &resource.name, resource.inherit_locale),
        node,
        Role::Init,
        (event, limit),
        "hastmonctl tries the script",
    )?;
    command.env(MARK, std::process::id().to_string());
    command.arg(event).arg(&resource.name).stdout(writer.try_clone()?).stderr(writer);
    let began = clock::now();
    let ran = |exit| Ran {
        event: event.to_string(),
        is_of_parts,
        exit,
        timed_out: false,
        took: clock::now().since(began),
        output: String::new(),
        holds_output: false,
    };
    let spawned = command.spawn();
    // The command holds the write end of the pipe.
    drop(command);
    let mut child = match spawned {
        Ok(child) => child,
        Err(error) => return Ok(ran(Exit::NotStarted(why_not_started(&resource.exec.to_string(), &error)))),
    };
    let group = group_of(&child);
    let signal = |signal| group.into_iter().for_each(|group| _ = kill_process_group(group, signal));
    let mut text = Vec::new();
    let (mut timed_out, mut is_killed) = (false, false);
    let mut is_open = true;
    let status = loop {
        let left =
            (limit + if timed_out { TERM_GRACE } else { Duration::ZERO }).saturating_sub(clock::now().since(began));
        tokio::select! {
            status = child.wait() => break status?,
            more = read_some(&mut output, &mut text), if is_open => is_open = more,
            () = tokio::time::sleep(left), if !is_killed => {
                signal(if timed_out { Signal::KILL } else { Signal::TERM });
                is_killed = timed_out;
                timed_out = true;
            }
        }
    };
    let ran = ran(exit_of(status));
    if timed_out {
        // Kill the rest of the process group, which would otherwise overlap with the next run.
        signal(Signal::KILL);
    }
    let drained =
        tokio::time::timeout(OUTPUT_TIME, async { while is_open && read_some(&mut output, &mut text).await {} });
    let holds_output = drained.await.is_err();
    Ok(Ran { timed_out, output: printable::text(&String::from_utf8_lossy(&text)), holds_output, ..ran })
}

/// Reads the available output. Returns whether more may follow.
async fn read_some(output: &mut (impl AsyncRead + Unpin), text: &mut Vec<u8>) -> bool {
    let mut chunk = [0; 1024];
    match output.read(&mut chunk).await {
        Ok(0) | Err(_) => false,
        Ok(count) => {
            let room = MAX_OUTPUT.saturating_sub(text.len());
            text.extend(chunk.iter().take(count.min(room)));
            true
        }
    }
}

/// The result of a contract test.
#[derive(Debug)]
pub(crate) struct Contract {
    /// A line for each run, with its output if it violates the contract.
    pub(crate) text: String,
    /// The number of violations.
    pub(crate) breaks: u32,
}

/// Tests the script of a stopped resource against the hook contract.
///
/// # Errors
/// If the system cannot set up or wait for a run.
pub(crate) fn contract(resource: &Resource, node: &str) -> io::Result<Contract> {
    let mut trial = Trial { resource, node, found: Contract { text: String::new(), breaks: 0 } };
    if !trial.step("status", 1, "it must exit with 1 while the resource does not run")? {
        trial.say("It was not started: it may run, or its status does not tell.");
        return Ok(trial.found);
    }
    let steps = [
        ("start", 0, "it must exit with 0 when the resource runs"),
        ("status", 0, "it must exit with 0 while the resource runs"),
        ("start", 0, "a start of what runs already must change nothing and exit with 0"),
        ("status", 0, "it must still run after a second start"),
        ("stop", 0, "it must exit with 0 when nothing of the resource runs any more"),
        ("status", 1, "it must exit with 1 when the resource is stopped"),
        ("stop", 0, "a stop of what does not run must exit with 0"),
        ("status", 1, "it must exit with 1 when the resource is stopped"),
    ];
    let kills = [
        ("start", 0, "it must exit with 0 when the resource runs"),
        (
            "kill",
            0,
            "it must exit with 0 when nothing of the resource runs any more: kill_timeout says that it knows this event",
        ),
        ("status", 1, "it must exit with 1 when the resource was killed"),
    ];
    let last = [(NO_EVENT, 0, "it must exit with 0 for events that it does not know")];
    let kills = kills.into_iter().filter(|_| resource.promises_kill());
    for (event, code, must) in steps.into_iter().chain(kills).chain(last) {
        trial.step(event, code, must)?;
    }
    if trial.found.breaks > 0 && !trial.last_status()? {
        trial.say("ATTENTION: the resource may still run on this node.");
    }
    if matches!(resource.exec, Program::Parts(_)) {
        let left = call(resource, node, AFTER_TRIAL, resource.hook_timeout)?;
        left.output.lines().for_each(|line| trial.say(&format!("LEFT    {line}")));
    }
    let (what, s) = match resource.exec {
        Program::Script(_) => ("The script", "s"),
        Program::Parts(_) => ("The parts", ""),
    };
    let verdict = match trial.found.breaks {
        0 => format!("{what} keep{s} the contract."),
        1 => format!("{what} break{s} the contract in 1 place."),
        many => format!("{what} break{s} the contract in {many} places."),
    };
    trial.say(&verdict);
    Ok(trial.found)
}

struct Trial<'a> {
    resource: &'a Resource,
    node: &'a str,
    found: Contract,
}

/// A process that an earlier run of this test started and that is still running, as PID and command line.
fn left_running() -> Option<String> {
    let entry = [format!("{MARK}={}", std::process::id())];
    // Not every system exposes the environment of processes.
    let first = || process::marked(&entry, None).ok()?.into_iter().map(|found| found.process).next();
    first()?;
    crate::ctl::sleep(GONE_TIME);
    let process = first()?;
    let words = std::fs::read(format!("/proc/{process}/cmdline")).unwrap_or_default();
    let words: Vec<_> = words.split(|byte| *byte == 0).map(String::from_utf8_lossy).collect();
    Some(format!("{process} ({})", words.join(" ").trim_end()))
}

impl Trial<'_> {
    fn say(&mut self, line: &str) {
        // Writing to a string cannot fail.
        let _ = writeln!(self.found.text, "{line}");
    }

    fn limit(&self, event: &str) -> Duration {
        match event {
            "start" => self.resource.start_timeout,
            "stop" => self.resource.stop_timeout,
            "kill" => self.resource.last_budget(),
            "status" => self.resource.status_timeout,
            _ => self.resource.hook_timeout,
        }
    }

    fn step(&mut self, event: &str, code: i32, must: &str) -> io::Result<bool> {
        let ran = call(self.resource, self.node, event, self.limit(event))?;
        let is_kept = ran.is(code);
        self.say(&format!("{}  {event}: {}", if is_kept { "ok    " } else { "BREAKS" }, ran.how()));
        if !is_kept {
            self.found.breaks += 1;
            self.say(&format!("        {must}"));
            ran.output.lines().for_each(|line| self.say(&format!("        | {line}")));
        }
        if event == "start" && ran.holds_output {
            self.found.breaks += 1;
            self.say("BREAKS  start: what it has left running holds its output open");
            self.say("        begin it with >/dev/null 2>&1 (or a log): it would die of SIGPIPE with the worker");
        }
        if matches!(event, "stop" | "kill")
            && is_kept
            && let Some(left) = left_running()
        {
            self.found.breaks += 1;
            self.say(&format!("BREAKS  {event}: it has left running what start has begun: {left}"));
            self.say("        it must wait until that has ended: another node may start the resource at once");
        }
        Ok(is_kept)
    }

    /// Runs a final `stop`, because a faulty script may have left something running. Returns whether `status` then
    /// reports stopped.
    fn last_status(&self) -> io::Result<bool> {
        call(self.resource, self.node, "stop", self.resource.stop_timeout)?;
        Ok(call(self.resource, self.node, "status", self.resource.status_timeout)?.is(1))
    }
}
