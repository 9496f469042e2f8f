//! Runs an exec script for an operator: once, or through a test of its whole contract. The script is started as a
//! worker would start it.

mod replicating;

use std::fmt::Write as _;
use std::io;
use std::time::Duration;

use hastmon_core::config::{Part, Program, Resource};
use hastmon_core::hooks::failures::explain_status_code;
use hastmon_core::hooks::{Exit, Hook, SignalName, TERM_GRACE};
use hastmon_core::types::Role;
use hastmon_host::helper::parts::AFTER_TEST_RUN;
use hastmon_host::os::{clock, process};
use hastmon_host::script::{exit_of, group_of, prepare, printable, why_not_started};
use rustix::process::{Signal, kill_process_group};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::net::unix::pipe;

use crate::waiting::Wait;

/// An event name that no version of hastmon will use.
const UNKNOWN_EVENT: &str = "no-such-event";
/// The maximum output shown for one run, in bytes.
const MAX_OUTPUT: usize = 4096;
/// The environment variable that marks processes started by a test run. Its value is this process's PID.
const MARKER_VARIABLE: &str = "HASTMON_TRIAL";
/// A process that was asked to stop has usually exited after this time.
const EXIT_GRACE: Duration = Duration::from_millis(100);
/// How long to wait after a run for other processes to close its output.
const OUTPUT_TIMEOUT: Duration = Duration::from_millis(200);

/// The result of one script run.
#[derive(Debug)]
pub(crate) struct ScriptResult {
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

impl ScriptResult {
    fn exited_with(&self, code: i32) -> bool {
        !self.timed_out && self.exit == Exit::Code(code)
    }

    /// Describes how the run ended. For `status`, this includes the meaning of the exit code.
    pub(crate) fn describe(&self) -> String {
        let took = self.took.as_secs_f64();
        let has_meaning = self.event == Hook::Status.name() && !self.is_of_parts;
        let meaning = |code| if has_meaning { explain_status_code(code) } else { None };
        match &self.exit {
            _ if self.timed_out => format!("timed out and was ended after {took:.2} s"),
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
pub(crate) fn run_script(resource: &Resource, node: &str, event: &str, limit: Duration) -> io::Result<ScriptResult> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let _wait = Wait::new(format!("{}: `{event}` has not ended, and may take {} s", resource.name, limit.as_secs()));
    runtime.block_on(run_script_async(resource, node, event, limit))
}

async fn run_script_async(resource: &Resource, node: &str, event: &str, limit: Duration) -> io::Result<ScriptResult> {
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
    command.env(MARKER_VARIABLE, std::process::id().to_string());
    command.arg(event).arg(&resource.name).stdout(writer.try_clone()?).stderr(writer);
    let began = clock::now();
    let ran = |exit| ScriptResult {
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
        tokio::time::timeout(OUTPUT_TIMEOUT, async { while is_open && read_some(&mut output, &mut text).await {} });
    let holds_output = drained.await.is_err();
    Ok(ScriptResult { timed_out, output: printable::text(&String::from_utf8_lossy(&text)), holds_output, ..ran })
}

/// Reads the available output. Returns whether more may follow.
async fn read_some(output: &mut (impl AsyncRead + Unpin), text: &mut Vec<u8>) -> bool {
    let mut chunk = [0; 1024];
    match output.read(&mut chunk).await {
        Ok(0) | Err(_) => false,
        Ok(count) => {
            let space = MAX_OUTPUT.saturating_sub(text.len());
            text.extend(chunk.iter().take(count.min(space)));
            true
        }
    }
}

/// The result of a contract test.
#[derive(Debug)]
pub(crate) struct ContractReport {
    /// A line for each run, with its output if it violates the contract.
    pub(crate) text: String,
    /// The number of violations.
    pub(crate) violations: u32,
}

/// Tests the script of a stopped resource against the hook contract.
///
/// # Errors
/// If the system cannot set up or wait for a run.
pub(crate) fn test_contract(resource: &Resource, node: &str) -> io::Result<ContractReport> {
    if let Some(Part::ReplicatedExec(path)) = resource.exec.replicated_part() {
        return replicating::test_contract(resource, path, node);
    }
    let mut test = TestRun { resource, node, report: ContractReport { text: String::new(), violations: 0 } };
    if !test.step("status", 1, "it must exit with 1 while the resource does not run")? {
        test.add_line("The resource was not started: it may be running, or its status is unclear.");
        return Ok(test.report);
    }
    let steps = [
        ("start", 0, "it must exit with 0 when the resource runs"),
        ("status", 0, "it must exit with 0 while the resource runs"),
        ("start", 0, "starting a running resource must change nothing and exit with 0"),
        ("status", 0, "it must still run after a second start"),
        ("stop", 0, "it must exit with 0 when nothing of the resource runs any more"),
        ("status", 1, "it must exit with 1 when the resource is stopped"),
        ("stop", 0, "stopping a stopped resource must exit with 0"),
        ("status", 1, "it must exit with 1 when the resource is stopped"),
    ];
    let kills = [
        ("start", 0, "it must exit with 0 when the resource runs"),
        (
            "kill",
            0,
            "it must exit with 0 when nothing of the resource runs any more: kill_timeout is set, so it must handle \
             this event",
        ),
        ("status", 1, "it must exit with 1 when the resource was killed"),
    ];
    let last = [(UNKNOWN_EVENT, 0, "it must exit with 0 for events that it does not know")];
    let kills = kills.into_iter().filter(|_| resource.promises_kill());
    for (event, code, rule) in steps.into_iter().chain(kills).chain(last) {
        test.step(event, code, rule)?;
    }
    if test.report.violations > 0 && !test.final_stop()? {
        test.add_line("ATTENTION: the resource may still run on this node.");
    }
    if matches!(resource.exec, Program::Parts(_)) {
        let left = run_script(resource, node, AFTER_TEST_RUN, resource.hook_timeout)?;
        left.output.lines().for_each(|line| test.add_line(&format!("LEFT    {line}")));
    }
    Ok(test.finish())
}

struct TestRun<'a> {
    resource: &'a Resource,
    node: &'a str,
    report: ContractReport,
}

/// A process that an earlier run of this test started and that is still running, as PID and command line.
fn left_running() -> Option<String> {
    let entry = [format!("{MARKER_VARIABLE}={}", std::process::id())];
    // Not every system exposes the environment of processes.
    let first = || process::marked(&entry, None).ok()?.into_iter().map(|found| found.process).next();
    first()?;
    crate::sleep(EXIT_GRACE);
    let process = first()?;
    let words = hastmon_sys::proc::text(process, "cmdline").replace('\0', " ");
    Some(format!("{process} ({})", words.trim_end()))
}

impl TestRun<'_> {
    fn add_line(&mut self, line: &str) {
        // Writing to a string cannot fail.
        let _ = writeln!(self.report.text, "{line}");
    }

    /// Adds the verdict.
    fn finish(mut self) -> ContractReport {
        let (what, s) = match self.resource.exec {
            Program::Script(_) => ("The script", "s"),
            Program::Parts(_) => ("The parts", ""),
        };
        let verdict = match self.report.violations {
            0 => format!("{what} keep{s} the contract."),
            1 => format!("{what} break{s} the contract in 1 place."),
            many => format!("{what} break{s} the contract in {many} places."),
        };
        self.add_line(&verdict);
        self.report
    }

    fn limit(&self, event: &str) -> Duration {
        match event {
            "position" => hastmon_part::replicated_script::POSITION_TIMEOUT,
            "start" | "promote" | "follow" => self.resource.start_timeout,
            "stop" | "demote" => self.resource.stop_timeout,
            "kill" => self.resource.stop_budget(),
            "status" => self.resource.status_timeout,
            _ => self.resource.hook_timeout,
        }
    }

    fn step(&mut self, event: &str, code: i32, rule: &str) -> io::Result<bool> {
        let ran = run_script(self.resource, self.node, event, self.limit(event))?;
        let passed = ran.exited_with(code);
        self.add_line(&format!("{}  {event}: {}", if passed { "ok    " } else { "BREAKS" }, ran.describe()));
        if !passed {
            self.report.violations += 1;
            self.add_line(&format!("        {rule}"));
            ran.output.lines().for_each(|line| self.add_line(&format!("        | {line}")));
        }
        if matches!(event, "start" | "promote") && ran.holds_output {
            self.report.violations += 1;
            self.add_line(&format!("BREAKS  {event}: a process that it left running holds its output open"));
            self.add_line(
                "        start that process with >/dev/null 2>&1 (or a log file), or it gets SIGPIPE when the worker \
                 exits",
            );
        }
        // The `kill` of a replicating script may leave a standby running.
        if (event == "stop" || (event == "kill" && self.resource.replication.is_none()))
            && passed
            && let Some(left) = left_running()
        {
            self.report.violations += 1;
            self.add_line(&format!("BREAKS  {event}: processes launched by start are still running: {left}"));
            self.add_line("        it must wait until they have exited: another node may start the resource at once");
        }
        Ok(passed)
    }

    /// Runs a final `stop`, because a faulty script may have left something running. Returns whether `status` then
    /// reports stopped.
    fn final_stop(&self) -> io::Result<bool> {
        run_script(self.resource, self.node, "stop", self.resource.stop_timeout)?;
        Ok(run_script(self.resource, self.node, "status", self.resource.status_timeout)?.exited_with(1))
    }
}
