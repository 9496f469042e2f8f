//! `hastmonctl watch`: a live view of all resources. `model` decides, `view` draws, and `terminal` sets up and restores
//! the terminal. This file has the event loop, which polls the daemon, reads the history, keys and signals, and
//! executes the model's actions.
//!
//! The loop never blocks: each request to the daemon runs in its own thread, because the daemon may hang.

mod model;
mod terminal;
mod view;

use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use hastmon_core::wire::request::ALL_RESOURCES;
use jiff::tz::TimeZone;
use tokio::io::{AsyncBufReadExt as _, AsyncRead, BufReader};
use tokio::select;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use self::model::{Command, Do, Event, Input, Model, Now};
use self::terminal::Terminal;
use self::view::Look;
use crate::ctl::client::status;
use crate::history::reader::{Reader, Wanted};
use crate::os::thread::spawn;
use crate::os::{clock, sysexits};

/// The redraw interval when idle. Countdowns are shown to a tenth of a second.
const DRAW_EVERY: Duration = Duration::from_millis(200);
/// The polling interval for new events: responsive, yet cheap.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// The retry delay when the history cannot be read.
const HISTORY_AGAIN: Duration = Duration::from_secs(2);
/// After a signal, the exit code is this plus the signal number, as in a shell.
const SIGNALLED: u8 = 128;
/// The signals that end the program, with their numbers.
const ENDING: [(SignalKind, u8); 4] =
    [(SignalKind::hangup(), 1), (SignalKind::interrupt(), 2), (SignalKind::quit(), 3), (SignalKind::terminate(), 15)];

/// The options of `hastmonctl watch`.
pub(crate) struct Watch {
    /// The resources to watch; empty means all.
    pub(crate) names: Vec<String>,
    /// The control socket of the daemon.
    pub(crate) control: PathBuf,
    /// The state directory, or why it is unknown.
    pub(crate) history: Result<PathBuf, String>,
    pub(crate) has_colours: bool,
}

/// Runs until the operator quits or a signal arrives, and returns the exit code.
///
/// # Errors
/// If a terminal operation or a system call fails.
pub(crate) fn watch(watch: Watch) -> io::Result<u8> {
    // Disable logging, which would corrupt the screen.
    let level = log::max_level();
    log::set_max_level(log::LevelFilter::Off);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let end = runtime.block_on(run(watch));
    // Do not wait for threads that are blocked on a key or on the daemon.
    runtime.shutdown_background();
    log::set_max_level(level);
    end
}

async fn run(watch: Watch) -> io::Result<u8> {
    let (sender, mut inputs) = unbounded_channel();
    let mut ending = ending()?;
    let mut continued = signal(SignalKind::from_raw(rustix::process::Signal::CONT.as_raw()))?;
    let mut terminal = Terminal::take()?;
    read_keys(sender.clone())?;
    match watch.history.clone() {
        Ok(directory) => follow(directory, sender.clone())?,
        Err(why) => drop(sender.send(Input::NoHistory(why))),
    }
    let look = Look { has_colours: watch.has_colours, zone: TimeZone::system() };
    let mut model = Model::new(now(), watch.names.clone());
    let mut tick = tokio::time::interval(DRAW_EVERY);
    loop {
        let now_drawn = now();
        terminal.draw(|frame| view::draw(&model, now_drawn, &look, frame))?;
        let next = model.ask_at().map(|at| at.since(now().at));
        select! {
            mut next = inputs.recv() => while let Some(input) = next {
                match model.on(now(), input) {
                    Some(Do::Quit) => return Ok(sysexits::OK),
                    Some(Do::Suspend) => terminal.suspend()?,
                    Some(Do::Redraw) => terminal.redraw()?,
                    Some(Do::Run(command)) => drop(tokio::spawn(carry_out(command, watch.control.clone(), sender.clone()))),
                    None => {}
                }
                // Handle all pending inputs before redrawing.
                next = inputs.try_recv().ok();
            },
            () = tokio::time::sleep(next.unwrap_or_default()), if next.is_some() => {
                model.on_asked(now());
                ask(&watch, sender.clone())?;
            }
            Some(number) = ending.recv() => return Ok(SIGNALLED.saturating_add(number)),
            _ = continued.recv() => terminal.take_again()?,
            _ = tick.tick() => {}
        }
    }
}

fn now() -> Now {
    let at = clock::now();
    Now { at, unix_ms: clock::unix_time_ms(at) }
}

/// A channel that receives the number of each termination signal.
fn ending() -> io::Result<UnboundedReceiver<u8>> {
    let (sender, numbers) = unbounded_channel();
    for (kind, number) in ENDING {
        let (mut signal, sender) = (signal(kind)?, sender.clone());
        tokio::spawn(async move { signal.recv().await.map(|()| sender.send(number)) });
    }
    Ok(numbers)
}

/// Queries the daemon in a thread, because it may hang.
fn ask(watch: &Watch, sender: UnboundedSender<Input>) -> io::Result<()> {
    let (control, names) = (watch.control.clone(), watch.names.clone());
    let names = if names.is_empty() { vec![ALL_RESOURCES.to_string()] } else { names };
    spawn("ask", move || drop(sender.send(Input::Answer(status(&control, &names)))))
}

/// Reads keys in a thread, until the terminal or the receiver is gone.
fn read_keys(sender: UnboundedSender<Input>) -> io::Result<()> {
    spawn("keys", move || while terminal::next().is_ok_and(|input| sender.send(input).is_ok()) {})
}

/// Follows the history in a thread, because the disk may be slow.
fn follow(directory: PathBuf, sender: UnboundedSender<Input>) -> io::Result<()> {
    spawn("history", move || {
        let mut told = None;
        loop {
            let Err(error) = follow_until_error(&directory, &sender) else { return };
            let why = format!("{}: {error}", directory.display());
            if told.as_ref() != Some(&why) && sender.send(Input::NoHistory(why.clone())).is_err() {
                return;
            }
            told = Some(why);
            crate::ctl::sleep(HISTORY_AGAIN);
        }
    })
}

/// Sends new events until reading fails. Returns `Ok` when the receiver is gone.
fn follow_until_error(directory: &Path, sender: &UnboundedSender<Input>) -> io::Result<()> {
    let last = u64::try_from(model::EVENTS_KEPT).ok();
    let mut reader = Reader::new(directory, Wanted::default(), last)?;
    let mut is_start = true;
    loop {
        let mut events = Vec::new();
        let _ = reader.read(&mut |_, line| {
            events.push(Event {
                unix_ms: line.unix_ms,
                resource: line.resource.as_deref().map(str::to_string),
                level: line.level.to_string(),
                text: line.text.to_string(),
            });
            ControlFlow::Continue(())
        })?;
        if (is_start || !events.is_empty()) && sender.send(Input::Events { is_start, events }).is_err() {
            return Ok(());
        }
        is_start = false;
        crate::ctl::sleep(LOOK_EVERY);
    }
}

/// Runs the command in a separate hastmonctl process, exactly as the operator could have typed it. It continues if the
/// operator quits.
async fn carry_out(command: Command, control: PathBuf, sender: UnboundedSender<Input>) {
    let how = match output_of(&command, &control, &sender).await {
        Ok(status) if status.success() => String::new(),
        Ok(status) => status.to_string(),
        Err(error) => format!("{} cannot be run: {error}", command.text()),
    };
    let _ = sender.send(Input::Ended(how));
}

async fn output_of(command: &Command, control: &Path, sender: &UnboundedSender<Input>) -> io::Result<ExitStatus> {
    let mut child = tokio::process::Command::new(std::env::current_exe()?);
    child.arg("--control").arg(control).args(command.words());
    let mut child = child.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let (stdout, stderr) = (child.stdout.take(), child.stderr.take());
    tokio::join!(pass_on(stdout, sender), pass_on(stderr, sender));
    child.wait().await
}

async fn pass_on(from: Option<impl AsyncRead + Unpin>, sender: &UnboundedSender<Input>) {
    let Some(from) = from else { return };
    let mut lines = BufReader::new(from).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        let _ = sender.send(Input::Printed(line));
    }
}
