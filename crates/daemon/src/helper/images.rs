//! The helper process that keeps the container images of one resource on this node, sends them, and rehearses a start.
//! Its input is goals, and its output is reports, each as a line of JSON. The daemon logs its error output.

use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode, Stdio};
use std::sync::mpsc;

use hastmon_host::helper::parts::named;
use hastmon_host::os::process::self_program;
use hastmon_host::os::{sysexits, thread, title};
use hastmon_services::images::{self, Event, Goal, Report};
use rustix::process::{Signal, getpid, kill_process_group};

/// The title of this process, which selects it.
pub const TITLE: &str = "hastmon images";

/// The command that starts the helper. The resource's name is only for ps(1).
pub(crate) fn command(resource: &str) -> io::Result<Command> {
    let mut command = Command::new(self_program()?);
    command.arg0(TITLE).arg(resource).stdout(Stdio::piped()).stderr(Stdio::piped()).process_group(0);
    Ok(command)
}

/// Runs until the resource is removed, or the daemon closes the input.
pub fn main() -> ExitCode {
    title::set_short_name();
    let Err(error) = run() else { return ExitCode::SUCCESS };
    eprintln!("{TITLE}: {error}");
    ExitCode::from(sysexits::USAGE)
}

fn run() -> io::Result<()> {
    let (channel, (sender, events)) = (super::streams::channel()?, mpsc::channel());
    let goals = mpsc::Sender::clone(&sender);
    thread::spawn("goals", move || {
        for goal in io::stdin().lines().map_while(|line| serde_json::from_str(&line.ok()?).ok()) {
            let _ = goals.send(Event::Goal(goal));
        }
        // The next daemon starts its own helper, which must not meet this one's programs.
        let _ = kill_process_group(getpid(), Signal::KILL);
    })?;
    let parts = |goal: &Goal| named(&goal.parts, &goal.node, std::slice::from_ref(&goal.resource)).unwrap_or_default();
    let mut last = Report::default();
    let mut send = |report: &Report| {
        if *report != last {
            last.clone_from(report);
            // Without a daemon, the input ends too.
            let _ = writeln!(io::stdout(), "{}", serde_json::to_string(report).unwrap_or_default());
        }
    };
    images::run(&channel, (sender, events), &parts, &mut send)
}
