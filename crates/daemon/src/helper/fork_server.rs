//! The fork server: it starts once and forks all workers of a node. The workers thus share the memory of a freshly
//! started program, which is a large part of what each needs. It serves the daemon's requests one at a time.
//!
//! It has one thread when it forks, and a worker inherits only what `worker::prepare` sets up. It exits when the
//! daemon is gone, but first restarts a dead daemon unless a service manager does. It kills a daemon that hangs
//! (`daemon/keepalive.rs`), and keeps the program's code in memory.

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
use hastmon_core::time::{HumanDuration, Instant, slew_safe_wait};
use hastmon_host::os::title::{self, Title};
use hastmon_host::os::{background, clock, log, realtime, sysexits};
use hastmon_host::script::exit_of;
use rustix::process::{Pid, Signal, WaitOptions, getppid, kill_process, setpgid, waitpid};
use serde::{Deserialize, Serialize};

use crate::ipc::{BlockingChannel, take_stdin};
use crate::worker;

/// The exact title of this process, which no other process has.
pub const TITLE: &str = "hastmon workers";

/// A daemon whose keepalive is this late is killed.
pub(crate) const KEEPALIVE_GRACE: Duration = Duration::from_secs(1);
/// The timeout is waited in this many steps instead of being read from the clock. A period in which this process was
/// stalled too then counts as one step.
const SILENCE_STEPS: u32 = 10;

/// A request from the daemon. Each is answered before the next one is read.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ForkRequest {
    /// Starts a worker with this title. The packet carries the worker's end of its channel. The reply is [`ForkReply`].
    Start(String),
    /// Queries the exit status of a worker. An exited worker is reaped, and its pid may then be reused. The reply is
    /// [`ExitReply`].
    #[serde(rename = "HowEnded")]
    ExitStatus(i32),
    /// A keepalive, with the time at which the next one is due. There is no reply.
    Alive(Option<Instant>),
    /// The daemon exits in order. There is no reply.
    #[serde(rename = "Farewell")]
    Shutdown,
}

/// The pid of the new worker, or why it could not be started.
pub(crate) type ForkReply = Result<i32, String>;

/// The exit status of a worker; `None` while it is running.
pub(crate) type ExitReply = Option<Exit>;

/// The main function of the fork server, and in each child that of a worker. The daemon is at the other end of standard
/// input.
pub fn main() -> ExitCode {
    title::set_short_name();
    // The first argument is the pidfile, and the last is padding for the process title.
    let pidfile = PathBuf::from(std::env::args_os().nth(1).unwrap_or_default());
    let mut restart: Vec<OsString> = std::env::args_os().skip(2).collect();
    restart.pop();
    let began = clock::now();
    match serve() {
        Ok(ServeEnd::Worker(channel)) => worker::main(channel),
        // Whatever started the daemon logs its death.
        Ok(ServeEnd::DaemonDied) if restart.is_empty() => {
            worker::offline_events::save(&pidfile, &Event::DaemonDied);
            ExitCode::SUCCESS
        }
        Ok(ServeEnd::Shutdown) => ExitCode::SUCCESS,
        Ok(end @ (ServeEnd::DaemonDied | ServeEnd::DaemonHung)) => {
            restart_daemon(&end, &pidfile, &restart, clock::now().since(began))
        }
        Err(error) => {
            eprintln!("hastmon: no more workers can be started: {error}");
            ExitCode::from(sysexits::TEMPFAIL)
        }
    }
}

/// The arguments that the fork server needs to restart the daemon: the number of early deaths, its directory and its
/// arguments. Empty if something else restarts it.
///
/// # Errors
/// Fails if the current directory no longer exists.
pub(crate) fn restart_args(is_in_foreground: bool) -> io::Result<Vec<OsString>> {
    // systemd sets this variable for every type of unit.
    if is_in_foreground || std::env::var_os("INVOCATION_ID").is_some() {
        return Ok(Vec::new());
    }
    let deaths = std::env::var_os(background::DEATHS).unwrap_or_else(|| "0".into());
    Ok([deaths, std::env::current_dir()?.into_os_string()].into_iter().chain(std::env::args_os()).collect())
}

/// A daemon that dies within this time after its start may be in a crash loop.
const SHORT_LIFE: Duration = Duration::from_secs(10);
/// This many early deaths in a row are followed by an immediate restart, because nothing renews the leases meanwhile.
const MAX_QUICK_RESTARTS: u32 = 5;
/// The restart delay after further early deaths.
const RESTART_DELAY: Duration = Duration::from_secs(1);
/// The delay before a daemon that failed to start is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// The maximum number of start attempts. After that, an operator must check the configuration, disk or addresses.
const MAX_START_ATTEMPTS: u32 = 12;

/// The number of early deaths in a row, including this one, and whether the restart is delayed.
fn count_death(before: u32, lived: Duration) -> (u32, bool) {
    let deaths = if lived < SHORT_LIFE { before.saturating_add(1) } else { 0 };
    (deaths, deaths > MAX_QUICK_RESTARTS)
}

/// Logs the daemon's death and starts the next daemon, unless the service manager does.
fn restart_daemon(end: &ServeEnd, pidfile: &Path, restart: &[OsString], lived: Duration) -> ExitCode {
    log::init(0);
    // In the background, standard error is not read.
    let _ = log::use_nonblocking_sink(restart.is_empty());
    record_event(pidfile, if matches!(end, ServeEnd::DaemonHung) { &Event::DaemonHung } else { &Event::DaemonDied });
    let code = if restart.is_empty() { sysexits::OK } else { try_to_start(pidfile, restart, lived) };
    log::flush();
    ExitCode::from(code)
}

#[expect(clippy::disallowed_methods, reason = "this process serves no more requests")]
fn try_to_start(pidfile: &Path, restart: &[OsString], lived: Duration) -> u8 {
    let [deaths, directory, name, args @ ..] = restart else { return sysexits::SOFTWARE };
    let before: u32 = deaths.to_str().and_then(|deaths| deaths.parse().ok()).unwrap_or_default();
    let (deaths, is_delayed) = count_death(before, lived);
    if is_delayed {
        ::log::error!(
            "hastmon has died {} after its start; it is started again in {RESTART_DELAY:?}",
            HumanDuration(lived)
        );
        thread::sleep(RESTART_DELAY);
    }
    if let Err(error) = std::env::set_current_dir(directory) {
        ::log::warn!("the directory in which hastmon was started is gone: {error}");
    }
    for _ in 0..MAX_START_ATTEMPTS {
        match background::start(name, args.iter().cloned(), Some(deaths)) {
            // `TEMPFAIL` means that something else has already started a daemon.
            sysexits::OK | sysexits::TEMPFAIL => return sysexits::OK,
            code => record_event(pidfile, &Event::DaemonNotStarted { code }),
        }
        thread::sleep(RETRY_DELAY);
    }
    ::log::error!("giving up on restarting hastmon");
    sysexits::TEMPFAIL
}

/// Logs an event now, and saves it for the next daemon's history.
fn record_event(pidfile: &Path, event: &Event) {
    worker::offline_events::save(pidfile, event);
    crate::log_event(None, event);
}

/// Why the fork server's loop has ended.
enum ServeEnd {
    /// This process is a child, and a worker with this channel.
    Worker(OwnedFd),
    DaemonDied,
    /// The daemon hung and was killed by this process.
    DaemonHung,
    Shutdown,
}

/// Serves requests until the daemon is gone. Returns at once in a forked child.
fn serve() -> io::Result<ServeEnd> {
    let title = Title::find();
    title.set(TITLE);
    let daemon = BlockingChannel::new(take_stdin()?);
    worker::prepare();
    realtime::lock_program();
    let (parent, mut keepalive_due) = (getppid(), None);
    loop {
        if keepalive_due.is_some_and(|due| hangs(&daemon, due)) && kill(&daemon, parent) {
            return Ok(ServeEnd::DaemonHung);
        }
        let Some((request, mut with)) = daemon.receive()? else { break };
        let answered = match request {
            ForkRequest::Start(name) => {
                let channel = with.pop().ok_or(io::ErrorKind::InvalidData)?;
                let started: ForkReply = match fork() {
                    Ok(Fork::Parent(process)) => Ok(process),
                    Ok(Fork::Child) => {
                        // Use a separate process group: ^C on the terminal is for the daemon, which stops the resources
                        // in order.
                        setpgid(None, None)?;
                        title.set(&name);
                        return Ok(ServeEnd::Worker(channel));
                    }
                    Err(error) => Err(error.to_string()),
                };
                daemon.send(&started)
            }
            ForkRequest::ExitStatus(process) => daemon.send(&exit_status(process)?),
            ForkRequest::Alive(next) => {
                keepalive_due = next;
                continue;
            }
            ForkRequest::Shutdown => return Ok(ServeEnd::Shutdown),
        };
        if answered.is_err() {
            // The main daemon is gone.
            break;
        }
    }
    Ok(ServeEnd::DaemonDied)
}

/// Waits for a message or the exit of the daemon. Returns `true` if neither comes in time.
fn hangs(daemon: &BlockingChannel, due: Instant) -> bool {
    while clock::now() < due {
        if !daemon.is_silent_for(slew_safe_wait(due.since(clock::now()))) {
            return false;
        }
    }
    (0..SILENCE_STEPS).all(|_| daemon.is_silent_for(KEEPALIVE_GRACE / SILENCE_STEPS))
}

/// Kills the daemon and waits until it is gone. Returns `false` if it is no longer this process's parent or cannot be
/// killed.
fn kill(daemon: &BlockingChannel, parent: Option<Pid>) -> bool {
    let is_killed = parent.is_some_and(|pid| getppid() == parent && kill_process(pid, Signal::KILL).is_ok());
    while is_killed && matches!(daemon.receive::<ForkRequest>(), Ok(Some(_))) {}
    is_killed
}

fn exit_status(process: i32) -> io::Result<ExitReply> {
    // Without a pid, `waitpid` would reap any worker.
    let process = Pid::from_raw(process).ok_or(io::ErrorKind::InvalidData)?;
    Ok(waitpid(Some(process), WaitOptions::NOHANG)?.map(|(_, status)| exit_of(ExitStatus::from_raw(status.as_raw()))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restart_is_delayed_only_after_repeated_early_deaths() {
        assert_eq!([0, 4, 5].map(|before| count_death(before, Duration::ZERO)), [(1, false), (5, false), (6, true)]);
        assert_eq!(count_death(9, SHORT_LIFE), (0, false));
    }
}
