//! The process that feeds the timer of the hardware which resets this host (`hardware_watchdog`). It needs nobody: it goes on when the main daemon
//! is gone, and goes by what the workers promise ([`hastmon_core::hardware_watchdog`]). Whoever kills it has the host reset, unless another one takes its place.
//!
//! It hears the workers at a socket beside the pidfile. The next one takes socket and device over. If the device cannot be stopped (`nowayout`),
//! the feeder stays after hastmon has stopped.

use std::fs::{self, File, Permissions};
use std::io::{self, Write as _};
use std::os::fd::{AsFd as _, BorrowedFd};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use hastmon_core::hardware_watchdog::{Feeder, Promise};
use hastmon_core::time::{Instant, Told};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use crate::file_name::beside;
use crate::ipc::{BlockingChannel, end, take_stdin};
use crate::os::watchdog::{self, Timeout};
use crate::os::{clock, log, realtime, title};

/// The title of this process, exactly, which nothing else has.
pub const TITLE: &str = "hastmon hardware watchdog";

/// It is fed so often within its limit.
const FED_WITHIN_LIMIT: u32 = 4;
/// Watchdogs count in seconds, so a device with an unknown timeout waits at least this long.
const SHORTEST_LIMIT: Duration = Duration::from_secs(1);
/// The timeout of a device that cannot be stopped, once it guards nothing. A shutdown kills the feeder, and has this long to finish.
const UNGUARDED_LIMIT: Duration = Duration::from_secs(60);
/// It is told that the host will be reset when this part of the limit is left.
const WARNED_WITHIN: u32 = 4;
/// The one before gives the device away at once; for longer than this somebody else has it.
const HANDED_OVER_WITHIN: Duration = Duration::from_secs(2);
/// It is tried so often meanwhile.
const TRY_EVERY: Duration = Duration::from_millis(10);
/// More than a promise takes with the longest name.
const MAX_WORD: usize = 4096;
/// Closed without this letter, the device resets the host: what a crash should do, and an end in order should not.
const GOODBYE: &[u8] = b"V";

/// What the main daemon says, once: all that it needs to begin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Setup {
    /// What is fed.
    pub(crate) device: PathBuf,
    /// How long it shall wait for that.
    pub(crate) limit: Duration,
    /// Where the workers are heard.
    pub(crate) socket: PathBuf,
    /// Log to standard error instead of syslog.
    pub(crate) foreground: bool,
    /// How often `-d` was given.
    pub(crate) verbosity: u8,
}

/// What it says once: after how long without food the host is reset, or why it is not.
pub(crate) type Armed = Result<Duration, String>;

/// What it hears at its socket.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Word {
    /// Of a worker.
    Promise(Promise),
    /// Of the next one: the device is wanted, and stays armed.
    HandOver,
    /// Of a main daemon that wants none.
    Disarm,
}

/// Where the workers of a daemon find it.
pub(crate) fn socket_beside(pidfile: &Path) -> PathBuf {
    beside(pidfile, "watchdog")
}

/// Says something to the feeder that listens there, if there is one. It is never waited for.
pub(crate) fn say(socket: &Path, word: &Word) -> io::Result<()> {
    let ours = UnixDatagram::unbound()?;
    ours.set_nonblocking(true)?;
    ours.send_to(&serde_json::to_vec(word)?, socket).map(drop)
}

/// Runs this process as a feeder, to its end.
pub fn main() -> ExitCode {
    title::set_short_name();
    let outcome = take_stdin().map(BlockingChannel::new).and_then(|daemon| serve(&daemon));
    end("the hardware watchdog is not fed any more", outcome)
}

fn serve(daemon: &BlockingChannel) -> io::Result<()> {
    let Some((setup, _)) = daemon.receive::<Setup>()? else { return Ok(()) };
    log::init(setup.verbosity);
    log::to_place_of_loop(setup.foreground)?;
    // It must not be the one that comes too late on a busy machine. Without what is not permitted it goes on.
    if let Err(why) = realtime::begin() {
        ::log::debug!("{why}");
    }
    let armed = listen(&setup.socket).and_then(|socket| {
        let device = Device::open(&setup)?;
        let feeder = Feeder::new(device.limit);
        Ok(Table { device, socket, feeder, fed: clock::now(), has_warned: false })
    });
    let mut table = match armed {
        Ok(table) => table,
        Err(error) => return daemon.send(&Armed::Err(error.to_string())),
    };
    // If the daemon is gone, `feed` finds that out. To exit here would reset the host.
    let _ = daemon.send(&table.device.armed);
    table.feed(daemon)?;
    if watchdog::has_nowayout(&setup.device) {
        return feed_until_replaced(table, &setup);
    }
    // One that stays does no harm: the next one takes its place.
    let _ = fs::remove_file(&setup.socket);
    table.device.disarm()
}

/// Feeds a device that cannot be stopped, unconditionally, until the next feeder takes it over or the host goes down.
fn feed_until_replaced(table: Table, setup: &Setup) -> io::Result<()> {
    let Table { mut device, socket, .. } = table;
    ::log::warn!(
        "{} cannot be stopped (nowayout): process {} stays to feed it, and killing that process resets this host",
        setup.device.display(),
        std::process::id()
    );
    log::flush();
    device.give()?;
    drop(device);
    let device = Device::open(&Setup { limit: UNGUARDED_LIMIT, ..setup.clone() })?;
    let mut table = Table { feeder: Feeder::new(device.limit), device, socket, fed: clock::now(), has_warned: false };
    loop {
        wait(&[table.socket.as_fd()], table.device.pause)?;
        // Only a handover matters now, and that ends this process.
        table.listen();
        table.device.give()?;
    }
}

/// Takes the place of the one before, whose device this one is given.
fn listen(path: &Path) -> io::Result<UnixDatagram> {
    if say(path, &Word::HandOver).is_ok() {
        ::log::debug!("taking the hardware watchdog over");
    }
    let _ = fs::remove_file(path);
    let explain = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
    let socket = UnixDatagram::bind(path).map_err(explain)?;
    fs::set_permissions(path, Permissions::from_mode(0o600)).map_err(explain)?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

struct Device {
    file: File,
    /// So long after it was fed last it resets the host.
    limit: Duration,
    /// The time between two feedings.
    pause: Duration,
    /// The report for the daemon. It never names a timeout that was not read back.
    armed: Armed,
}

impl Device {
    fn new(file: File, setup: &Setup, timeout: Timeout) -> Self {
        let path = setup.device.display();
        let why = timeout.error.map_or(String::new(), |why| format!(" ({why})"));
        // Nobody else can change the timeout while we have the device open.
        let Some(limit) = watchdog::timeout(&setup.device).or(timeout.actual) else {
            // Opening has started the timer, and the driver may not allow us to stop it.
            let armed = Err(format!(
                "the timeout of {path} can be neither set nor read{why}, so it may reset this host too late or never; it is still fed. \
                 Check the device with wdctl"
            ));
            return Self { file, limit: setup.limit, pause: SHORTEST_LIMIT / FED_WITHIN_LIMIT, armed };
        };
        if limit > setup.limit {
            ::log::warn!(
                "{path} resets this host after {limit:?}, and not after {:?}{why}: one that stands still may run its resources beside \
                 another node for the difference",
                setup.limit
            );
        }
        Self { file, limit, pause: limit / FED_WITHIN_LIMIT, armed: Ok(limit) }
    }

    /// From here on it is armed.
    fn open(setup: &Setup) -> io::Result<Self> {
        let path = &setup.device;
        // Written by somebody when there was no driver, as `echo >/dev/watchdog` does.
        if path.starts_with("/dev") && path.is_file() {
            let why = "is an ordinary file, and no device: remove it, and load the driver of the hardware";
            return Err(io::Error::other(format!("{} {why}", path.display())));
        }
        let began = clock::now();
        let mut may_retry = true;
        loop {
            // The time limit can be set through the device alone, which nobody else may have open meanwhile.
            let timeout = watchdog::set_timeout(path, setup.limit);
            match File::options().append(true).open(path) {
                // The previous feeder may have closed the device only after that attempt.
                Ok(_) if timeout.error.is_some() && std::mem::take(&mut may_retry) => {}
                Ok(file) => {
                    let mut device = Self::new(file, setup, timeout);
                    device.give()?;
                    return Ok(device);
                }
                Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {
                    if clock::now().since(began) >= HANDED_OVER_WITHIN {
                        return Err(io::Error::other(format!(
                            "{} is in use: by systemd, perhaps (RuntimeWatchdogSec= in systemd-system.conf), or by another program that feeds it",
                            path.display()
                        )));
                    }
                    wait(&[], TRY_EVERY)?;
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    return Err(io::Error::other(format!(
                        "there is no {}: this host has no such hardware, or no driver for it is loaded",
                        path.display()
                    )));
                }
                Err(error) => return Err(io::Error::other(format!("{}: {error}", path.display()))),
            }
        }
    }

    fn give(&mut self) -> io::Result<()> {
        self.file.write_all(b".")
    }

    fn disarm(mut self) -> io::Result<()> {
        self.file.write_all(GOODBYE)
    }
}

/// Waits until one of these has something, or for so long; says which have.
fn wait(sources: &[BorrowedFd<'_>], longest: Duration) -> io::Result<Vec<bool>> {
    let mut sources: Vec<PollFd<'_>> = sources.iter().map(|source| PollFd::new(source, PollFlags::IN)).collect();
    let longest = Timespec::try_from(longest).map_err(io::Error::other)?;
    match poll(&mut sources, Some(&longest)) {
        Ok(_) | Err(Errno::INTR) => Ok(sources.iter().map(|source| !source.revents().is_empty()).collect()),
        Err(error) => Err(error.into()),
    }
}

struct Table {
    device: Device,
    socket: UnixDatagram,
    feeder: Feeder,
    /// When the device was fed last.
    fed: Instant,
    /// It was told that this is long ago.
    has_warned: bool,
}

impl Table {
    /// Feeds the device for as long as it may; comes back when that is over.
    fn feed(&mut self, daemon: &BlockingChannel) -> io::Result<()> {
        let pause = self.device.pause;
        let mut has_daemon = true;
        loop {
            let sources = [self.socket.as_fd(), daemon.as_fd()];
            let heard = wait(if has_daemon { &sources } else { &sources[..1] }, pause)?;
            // It says nothing more.
            has_daemon &= heard.get(1) != Some(&true);
            if self.listen() || (!has_daemon && self.feeder.is_idle()) {
                return Ok(());
            }
            self.look(clock::now())?;
        }
    }

    /// Takes what was promised; says whether the host is to be reset no more.
    fn listen(&mut self) -> bool {
        let mut room = [0; MAX_WORD];
        while let Ok(length) = self.socket.recv(&mut room) {
            // One of a later version may say more than is understood here.
            match serde_json::from_slice(room.get(..length).unwrap_or_default()) {
                Ok(Word::Promise(promise)) => self.feeder.hear(promise),
                Ok(Word::Disarm) => return true,
                Ok(Word::HandOver) => {
                    // Closed like this it stays armed.
                    log::flush();
                    std::process::exit(0);
                }
                Err(error) => ::log::debug!("the hardware watchdog hears what it does not understand: {error}"),
            }
        }
        false
    }

    /// Between two renewals there may be a time at which it is not fed: that is no reason to say anything.
    fn look(&mut self, now: Instant) -> io::Result<()> {
        let Some(resource) = self.feeder.starves_for(now) else {
            (self.fed, self.has_warned) = (now, false);
            return self.device.give();
        };
        let left = (self.fed + self.device.limit).since(now);
        if left <= self.device.limit / WARNED_WITHIN && !self.has_warned {
            self.has_warned = true;
            ::log::error!(
                target: resource,
                "its lease is not renewed, and it has not been stopped: the hardware watchdog resets this host in {}",
                Told(left)
            );
            log::flush();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hastmon_core::hardware_watchdog::Guarded;

    #[test]
    fn a_word_with_the_longest_name_has_room() {
        // Escaped it is six times as long.
        let resource = "\u{1}".repeat(255);
        let guarded = Some(Guarded { until: Instant::from_nanos(u64::MAX), renewed_before: Duration::MAX });
        let word = Word::Promise(Promise { resource, worker: u32::MAX, guarded });
        assert!(serde_json::to_vec(&word).unwrap().len() < MAX_WORD);
    }
}
