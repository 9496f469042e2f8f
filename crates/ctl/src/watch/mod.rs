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

use hastmon_cluster::view::Severity;
use hastmon_core::wire::request::ALL_RESOURCES;
use hastmon_host::history::reader::{EventFilter, HistoryReader};
use hastmon_host::os::thread::spawn;
use hastmon_host::os::{clock, sysexits};
use jiff::tz::TimeZone;
use tokio::io::{AsyncBufReadExt as _, AsyncRead, BufReader};
use tokio::select;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use self::model::{Now, WatchAction, WatchCommand, WatchEvent, WatchInput, WatchModel};
use self::terminal::Terminal;
use self::view::Theme;
use crate::client::status;
use crate::cluster;

/// The redraw interval when idle. Countdowns are shown to a tenth of a second.
const DRAW_INTERVAL: Duration = Duration::from_millis(200);
/// The polling interval for new events: responsive, yet cheap.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The retry delay when the history cannot be read.
const HISTORY_RETRY_DELAY: Duration = Duration::from_secs(2);
/// After a signal, the exit code is this plus the signal number, as in a shell.
const SIGNAL_EXIT_BASE: u8 = 128;
/// The signals that end the program, with their numbers.
const EXIT_SIGNALS: [(SignalKind, u8); 4] =
    [(SignalKind::hangup(), 1), (SignalKind::interrupt(), 2), (SignalKind::quit(), 3), (SignalKind::terminate(), 15)];

/// The options of `hastmonctl watch`.
pub(crate) struct WatchOptions {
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
pub(crate) fn watch(watch: WatchOptions) -> io::Result<u8> {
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

async fn run(watch: WatchOptions) -> io::Result<u8> {
    let (sender, mut inputs) = unbounded_channel();
    let mut signals = exit_signals()?;
    let mut continued = signal(SignalKind::from_raw(rustix::process::Signal::CONT.as_raw()))?;
    let mut terminal = Terminal::take()?;
    read_keys(sender.clone())?;
    poll_cluster(watch.control.clone(), sender.clone())?;
    match watch.history.clone() {
        Ok(directory) => follow(directory, sender.clone())?,
        Err(why) => drop(sender.send(WatchInput::NoHistory(why))),
    }
    let theme = Theme { has_colours: watch.has_colours, zone: TimeZone::system() };
    let mut model = WatchModel::new(now(), watch.names.clone());
    let mut tick = tokio::time::interval(DRAW_INTERVAL);
    loop {
        let now_drawn = now();
        terminal.draw(|frame| view::draw(&model, now_drawn, &theme, frame))?;
        let next = model.next_poll().map(|at| at.since(now().at));
        select! {
            mut next = inputs.recv() => while let Some(input) = next {
                match model.handle(now(), input) {
                    Some(WatchAction::Quit) => return Ok(sysexits::OK),
                    Some(WatchAction::Suspend) => terminal.suspend()?,
                    Some(WatchAction::Redraw) => terminal.redraw()?,
                    Some(WatchAction::Run(command)) => drop(tokio::spawn(run_command(command, watch.control.clone(), sender.clone()))),
                    None => {}
                }
                // Handle all pending inputs before redrawing.
                next = inputs.try_recv().ok();
            },
            () = tokio::time::sleep(next.unwrap_or_default()), if next.is_some() => {
                model.on_poll_started(now());
                poll_daemon(&watch, sender.clone())?;
            }
            Some(number) = signals.recv() => return Ok(SIGNAL_EXIT_BASE.saturating_add(number)),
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
fn exit_signals() -> io::Result<UnboundedReceiver<u8>> {
    let (sender, numbers) = unbounded_channel();
    for (kind, number) in EXIT_SIGNALS {
        let (mut signal, sender) = (signal(kind)?, sender.clone());
        tokio::spawn(async move { signal.recv().await.map(|()| sender.send(number)) });
    }
    Ok(numbers)
}

/// Queries the daemon in a thread, because it may hang.
fn poll_daemon(watch: &WatchOptions, sender: UnboundedSender<WatchInput>) -> io::Result<()> {
    let (control, names) = (watch.control.clone(), watch.names.clone());
    let names = if names.is_empty() { vec![ALL_RESOURCES.to_string()] } else { names };
    spawn("ask", move || drop(sender.send(WatchInput::TimedReply(status(&control, &names)))))
}

/// Asks for the view of the cluster in a thread of its own, because a node that is down delays it.
fn poll_cluster(control: PathBuf, sender: UnboundedSender<WatchInput>) -> io::Result<()> {
    let lines = move || match cluster::fetch(&control) {
        Ok(view) => cluster::lines(&view),
        Err(error) => vec![(Severity::Warning, error.to_string())],
    };
    spawn("cluster", move || {
        while sender.send(WatchInput::Cluster(lines())).is_ok() {
            crate::sleep(model::POLL_INTERVAL);
        }
    })
}

/// Reads keys in a thread, until the terminal or the receiver is gone.
fn read_keys(sender: UnboundedSender<WatchInput>) -> io::Result<()> {
    spawn("keys", move || while terminal::next().is_ok_and(|input| sender.send(input).is_ok()) {})
}

/// Follows the history in a thread, because the disk may be slow.
fn follow(directory: PathBuf, sender: UnboundedSender<WatchInput>) -> io::Result<()> {
    spawn("history", move || {
        let mut reported = None;
        loop {
            let Err(error) = follow_until_error(&directory, &sender) else { return };
            let why = format!("{}: {error}", directory.display());
            if reported.as_ref() != Some(&why) && sender.send(WatchInput::NoHistory(why.clone())).is_err() {
                return;
            }
            reported = Some(why);
            crate::sleep(HISTORY_RETRY_DELAY);
        }
    })
}

/// Sends new events until reading fails. Returns `Ok` when the receiver is gone.
fn follow_until_error(directory: &Path, sender: &UnboundedSender<WatchInput>) -> io::Result<()> {
    let last = u64::try_from(model::MAX_EVENTS).ok();
    let mut reader = HistoryReader::new(directory, EventFilter::default(), last)?;
    let mut is_start = true;
    loop {
        let mut events = Vec::new();
        let _ = reader.read(&mut |_, line| {
            events.push(WatchEvent {
                unix_ms: line.unix_ms,
                resource: line.resource.as_deref().map(str::to_string),
                level: line.level.to_string(),
                text: line.text.to_string(),
            });
            ControlFlow::Continue(())
        })?;
        if (is_start || !events.is_empty()) && sender.send(WatchInput::Events { is_start, events }).is_err() {
            return Ok(());
        }
        is_start = false;
        crate::sleep(POLL_INTERVAL);
    }
}

/// Runs the command in a separate hastmonctl process, exactly as the operator could have typed it. It continues if the
/// operator quits.
async fn run_command(command: WatchCommand, control: PathBuf, sender: UnboundedSender<WatchInput>) {
    let how = match output_of(&command, &control, &sender).await {
        Ok(status) if status.success() => String::new(),
        Ok(status) => status.to_string(),
        Err(error) => format!("{} cannot be run: {error}", command.text()),
    };
    let _ = sender.send(WatchInput::Ended(how));
}

async fn output_of(
    command: &WatchCommand,
    control: &Path,
    sender: &UnboundedSender<WatchInput>,
) -> io::Result<ExitStatus> {
    let mut child = tokio::process::Command::new(std::env::current_exe()?);
    child.arg("--control").arg(control).args(command.args());
    let mut child = child.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let (stdout, stderr) = (child.stdout.take(), child.stderr.take());
    tokio::join!(forward_lines(stdout, sender), forward_lines(stderr, sender));
    child.wait().await
}

async fn forward_lines(from: Option<impl AsyncRead + Unpin>, sender: &UnboundedSender<WatchInput>) {
    let Some(from) = from else { return };
    let mut lines = BufReader::new(from).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        let _ = sender.send(WatchInput::Printed(line));
    }
}
