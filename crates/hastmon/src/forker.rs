//! The process that the workers of a node come from: it starts once, and forks them. So they share what a program has in memory when it has
//! started, which is a good part of what a worker takes. It does what the main daemon asks, one thing after the other, and decides nothing.
//!
//! It has one thread at a fork, and a worker has nothing from it but what `guardian::prepare` leaves. When the main daemon is gone it
//! ends. Where no service manager does so, it starts a daemon that has died once more before. It kills a daemon that hangs (`daemon/pulse.rs`).

use std::ffi::OsString;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{ExitCode, ExitStatus};
use std::thread;
use std::time::Duration;

use fork::{Fork, fork};
use hastmon_core::event::Event;
use hastmon_core::hooks::Exit;
use hastmon_core::time::{Instant, Told, look_after};
use rustix::process::{Pid, Signal, WaitOptions, getppid, kill_process, setpgid, waitpid};
use serde::{Deserialize, Serialize};

use crate::guardian;
use crate::ipc::{BlockingChannel, take_stdin};
use crate::os::title::{self, Title};
use crate::os::{background, clock, log, sysexits};
use crate::script::exit_of;

/// The title of this process, exactly, which nothing else has.
pub const TITLE: &str = "hastmon workers";

/// A daemon that is so late with its sign of life is killed.
pub(crate) const LONGEST_SILENCE: Duration = Duration::from_secs(1);
/// That time is waited in so many steps, and not read from the clock: a time in which this process has stood still too counts as one step.
const SILENCE_STEPS: u32 = 10;

/// What the main daemon asks. Each question is answered before the next one.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ToForker {
    /// Start a worker with this title; its end of the channel to the main daemon comes with this packet.
    /// Answer: [`Started`].
    Start(String),
    /// How has this worker ended? One that has is forgotten with the answer, and its number may be another's from then on.
    /// Answer: [`Ended`].
    HowEnded(i32),
    /// A sign of life, and when the next one is due. There is no answer.
    Alive(Option<Instant>),
    /// The main daemon ends in order. There is no answer.
    Farewell,
}

/// The number of a worker's process, or why there is none.
pub(crate) type Started = Result<i32, String>;

/// How a worker has ended; `None` while it lives.
pub(crate) type Ended = Option<Exit>;

/// Runs this process as a forker, to its end; in each child as a worker, to its end. The main daemon is at the other end of standard input.
pub fn main() -> ExitCode {
    title::set_short_name();
    // The pidfile comes first, the room for the title last.
    let pidfile = PathBuf::from(std::env::args_os().nth(1).unwrap_or_default());
    let mut again: Vec<OsString> = std::env::args_os().skip(2).collect();
    again.pop();
    let began = clock::now();
    match serve() {
        Ok(End::Worker(channel)) => guardian::main(channel),
        // Whoever has started it says so in the log.
        Ok(End::DaemonDied) if again.is_empty() => {
            guardian::alone::note(&pidfile, &Event::DaemonDied);
            ExitCode::SUCCESS
        }
        Ok(End::Farewell) => ExitCode::SUCCESS,
        Ok(end @ (End::DaemonDied | End::DaemonHung)) => follow(&end, &pidfile, &again, clock::now().since(began)),
        Err(error) => {
            eprintln!("hastmon: no more workers can be started: {error}");
            ExitCode::from(sysexits::TEMPFAIL)
        }
    }
}

/// What a forker needs to start the main daemon again: the early deaths so far, its directory and its arguments. Nothing: somebody else does that.
///
/// # Errors
/// The directory is gone.
pub(crate) fn start_again(is_in_foreground: bool) -> io::Result<Vec<OsString>> {
    // Of systemd, whatever the unit says of its type.
    if is_in_foreground || std::env::var_os("INVOCATION_ID").is_some() {
        return Ok(Vec::new());
    }
    let deaths = std::env::var_os(background::DEATHS).unwrap_or_else(|| "0".into());
    Ok([deaths, std::env::current_dir()?.into_os_string()].into_iter().chain(std::env::args_os()).collect())
}

/// A daemon that dies sooner than this after its start may do so again and again.
const SHORT_LIFE: Duration = Duration::from_secs(10);
/// So many of those in a row are followed at once, because nobody renews the leases meanwhile,
const FOLLOWED_AT_ONCE: u32 = 5;
/// and further ones after this time.
const PAUSE: Duration = Duration::from_secs(1);
/// One that does not start is tried again after this time,
const NEXT_TRY: Duration = Duration::from_secs(5);
/// so often: after that its configuration, its disk or its addresses are for somebody to look at.
const MOST_TRIES: u32 = 12;

/// The daemon is dead: starts the next one, unless the service manager does.
fn follow(end: &End, pidfile: &Path, again: &[OsString], lived: Duration) -> ExitCode {
    log::init(0);
    // In the background nobody reads what it prints.
    let _ = log::to_place_of_loop(again.is_empty());
    tell(pidfile, if matches!(end, End::DaemonHung) { &Event::DaemonHung } else { &Event::DaemonDied });
    let code = if again.is_empty() { sysexits::OK } else { try_to_start(pidfile, again, lived) };
    log::flush();
    ExitCode::from(code)
}

#[expect(clippy::disallowed_methods, reason = "nobody asks this process for anything any more")]
fn try_to_start(pidfile: &Path, again: &[OsString], lived: Duration) -> u8 {
    let [deaths, directory, name, args @ ..] = again else { return sysexits::SOFTWARE };
    let before: u32 = deaths.to_str().and_then(|deaths| deaths.parse().ok()).unwrap_or_default();
    let deaths = if lived < SHORT_LIFE { before.saturating_add(1) } else { 0 };
    if deaths > FOLLOWED_AT_ONCE {
        ::log::error!("hastmon has died {} after its start; it is started again in {PAUSE:?}", Told(lived));
        thread::sleep(PAUSE);
    }
    if let Err(error) = std::env::set_current_dir(directory) {
        ::log::warn!("the directory in which hastmon was started is gone: {error}");
    }
    for _ in 0..MOST_TRIES {
        match background::start(name, args.iter().cloned(), Some(deaths)) {
            // Or somebody else has been quicker.
            sysexits::OK | sysexits::TEMPFAIL => return sysexits::OK,
            code => tell(pidfile, &Event::DaemonNotStarted { code }),
        }
        thread::sleep(NEXT_TRY);
    }
    ::log::error!("hastmon is not tried any more");
    sysexits::TEMPFAIL
}

/// In the log now, and in the history when the next daemon is there.
fn tell(pidfile: &Path, event: &Event) {
    guardian::alone::note(pidfile, event);
    crate::log_event(None, event);
}

/// Why a forker forks no more.
enum End {
    /// This process is a child, and a worker with this channel.
    Worker(OwnedFd),
    DaemonDied,
    /// And was killed by this process.
    DaemonHung,
    Farewell,
}

/// Does what it is asked until the main daemon is gone. In a child it returns at once.
fn serve() -> io::Result<End> {
    let title = Title::find();
    title.set(TITLE);
    let daemon = BlockingChannel::new(take_stdin()?);
    guardian::prepare();
    let (parent, mut sign_due) = (getppid(), None);
    loop {
        if sign_due.is_some_and(|due| hangs(&daemon, due)) && kill(&daemon, parent) {
            return Ok(End::DaemonHung);
        }
        let Some((question, mut with)) = daemon.receive()? else { break };
        let answered = match question {
            ToForker::Start(name) => {
                let channel = with.pop().ok_or(io::ErrorKind::InvalidData)?;
                let started: Started = match fork() {
                    Ok(Fork::Parent(process)) => Ok(process),
                    Ok(Fork::Child) => {
                        // A group of its own: ^C on the terminal is for the main daemon, which stops the resources in order.
                        setpgid(None, None)?;
                        title.set(&name);
                        return Ok(End::Worker(channel));
                    }
                    Err(error) => Err(error.to_string()),
                };
                daemon.send(&started)
            }
            ToForker::HowEnded(process) => daemon.send(&how_ended(process)?),
            ToForker::Alive(next) => {
                sign_due = next;
                continue;
            }
            ToForker::Farewell => return Ok(End::Farewell),
        };
        if answered.is_err() {
            // The main daemon is gone.
            break;
        }
    }
    Ok(End::DaemonDied)
}

/// Waits until the daemon says something or is gone, or else until it is too late for that: true.
fn hangs(daemon: &BlockingChannel, due: Instant) -> bool {
    while clock::now() < due {
        if !daemon.is_silent_for(look_after(due.since(clock::now()))) {
            return false;
        }
    }
    (0..SILENCE_STEPS).all(|_| daemon.is_silent_for(LONGEST_SILENCE / SILENCE_STEPS))
}

/// Kills the daemon, and waits until it is gone. False: it is not the parent of this process any more.
fn kill(daemon: &BlockingChannel, parent: Option<Pid>) -> bool {
    let is_killed = parent.is_some_and(|pid| getppid() == parent && kill_process(pid, Signal::KILL).is_ok());
    while is_killed && matches!(daemon.receive::<ToForker>(), Ok(Some(_))) {}
    is_killed
}

fn how_ended(process: i32) -> io::Result<Ended> {
    // Without a number it would be any worker.
    let process = Pid::from_raw(process).ok_or(io::ErrorKind::InvalidData)?;
    Ok(waitpid(Some(process), WaitOptions::NOHANG)?.map(|(_, status)| exit_of(ExitStatus::from_raw(status.as_raw()))))
}
