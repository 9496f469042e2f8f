//! The process that feeds the hardware watchdog (`hardware_watchdog`). It keeps running without the daemon, and acts on
//! the workers' stop promises ([`hastmon_core::fence::hardware_watchdog`]). Killing it resets the host, unless another
//! feeder takes over.
//!
//! It receives the promises on a socket beside the pidfile. The next feeder takes over both socket and device. If the
//! device cannot be stopped (`nowayout`), the feeder stays after hastmon has stopped.

use std::fs::{self, File, Permissions};
use std::io::{self, Write as _};
use std::os::fd::{AsFd as _, BorrowedFd};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use hastmon_core::fence::hardware_watchdog::{StopPromise, WatchdogFeeder};
use hastmon_core::time::{HumanDuration, Instant};
pub use hastmon_host::os::watchdog::FEEDER_TITLE as TITLE;
use hastmon_host::os::watchdog::{self, Timeout};
use hastmon_host::os::{clock, log, realtime, title};
use hastmon_host::store::file_name::beside;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use crate::ipc::{BlockingChannel, finish_process, take_stdin};

/// How many times the device is fed within its timeout.
const FEEDS_PER_TIMEOUT: u32 = 4;
/// Watchdogs count in seconds, so a device with an unknown timeout waits at least this long.
const MIN_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout of a device that cannot be stopped, once it guards nothing. A shutdown kills the feeder, and has this
/// long to finish.
const UNGUARDED_TIMEOUT: Duration = Duration::from_secs(60);
/// The reset warning is logged when the remaining time is the timeout divided by this value.
const WARNING_DIVISOR: u32 = 4;
/// How long to wait for a busy device. The previous feeder releases it at once, so after this time another program has
/// it.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(2);
/// The retry interval while the device is busy.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// The receive buffer size, larger than a promise with the longest resource name.
const MAX_MESSAGE: usize = 4096;
/// The magic close character. A device closed without it resets the host, which is right after a crash but not after an
/// orderly exit.
const MAGIC_CLOSE: &[u8] = b"V";

/// The single message from the daemon, with all that the feeder needs to start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FeederSetup {
    /// The watchdog device.
    pub(crate) device: PathBuf,
    /// The timeout to set on the device.
    pub(crate) limit: Duration,
    /// The socket on which the workers' promises arrive.
    pub(crate) socket: PathBuf,
    /// Log to standard error instead of syslog.
    pub(crate) foreground: bool,
    /// How often `-d` was given.
    pub(crate) verbosity: u8,
}

/// The feeder's single reply: the effective watchdog timeout, or why the host is not guarded.
pub(crate) type Armed = Result<Duration, String>;

/// A message on the feeder's socket.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum FeederMessage {
    /// A stop promise from a worker.
    Promise(StopPromise),
    /// From the next feeder: release the device, but leave it armed.
    HandOver,
    /// From a daemon that has no hardware watchdog configured.
    Disarm,
}

/// The path of the feeder's socket for a daemon with this pidfile.
pub(crate) fn socket_beside(pidfile: &Path) -> PathBuf {
    beside(pidfile, "watchdog")
}

/// Sends a message to the feeder at `socket`, without blocking.
pub(crate) fn send_to_feeder(socket: &Path, message: &FeederMessage) -> io::Result<()> {
    let ours = UnixDatagram::unbound()?;
    ours.set_nonblocking(true)?;
    ours.send_to(&serde_json::to_vec(message)?, socket).map(drop)
}

/// The main function of the feeder process.
pub fn main() -> ExitCode {
    title::set_short_name();
    let outcome = take_stdin().map(BlockingChannel::new).and_then(|daemon| serve(&daemon));
    finish_process("the hardware watchdog is not fed any more", outcome)
}

fn serve(daemon: &BlockingChannel) -> io::Result<()> {
    let Some((setup, _)) = daemon.receive::<FeederSetup>()? else { return Ok(()) };
    log::init(setup.verbosity);
    log::use_nonblocking_sink(setup.foreground)?;
    // The feeder must not be late on a busy host. It continues without realtime priority if that is not permitted.
    if let Err(why) = realtime::begin() {
        ::log::debug!("{why}");
    }
    let armed = listen(&setup.socket).and_then(|socket| {
        let device = Device::open(&setup)?;
        let feeder = WatchdogFeeder::new(device.limit);
        Ok(FeedLoop { device, socket, feeder, fed: clock::now(), has_warned: false })
    });
    let mut state = match armed {
        Ok(state) => state,
        Err(error) => return daemon.send(&Armed::Err(error.to_string())),
    };
    // If the daemon is gone, `run` finds that out. To exit here would reset the host.
    let _ = daemon.send(&state.device.armed);
    state.run(daemon)?;
    if watchdog::has_nowayout(&setup.device) {
        return feed_until_replaced(state, &setup);
    }
    // A leftover socket is harmless, because the next feeder replaces it.
    let _ = fs::remove_file(&setup.socket);
    state.device.disarm()
}

/// Feeds a device that cannot be stopped, unconditionally, until the next feeder takes it over or the host goes down.
fn feed_until_replaced(state: FeedLoop, setup: &FeederSetup) -> io::Result<()> {
    let FeedLoop { mut device, socket, .. } = state;
    ::log::warn!(
        "{} cannot be stopped (nowayout): process {} stays to feed it, and killing that process resets this host",
        setup.device.display(),
        std::process::id()
    );
    log::flush();
    device.feed()?;
    drop(device);
    let device = Device::open(&FeederSetup { limit: UNGUARDED_TIMEOUT, ..setup.clone() })?;
    let mut state =
        FeedLoop { feeder: WatchdogFeeder::new(device.limit), device, socket, fed: clock::now(), has_warned: false };
    loop {
        wait(&[state.socket.as_fd()], state.device.interval)?;
        // Only a handover matters now, and that ends this process.
        state.receive();
        state.device.feed()?;
    }
}

/// Binds the socket, after asking the previous feeder to hand over its device.
fn listen(path: &Path) -> io::Result<UnixDatagram> {
    if send_to_feeder(path, &FeederMessage::HandOver).is_ok() {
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
    /// The device resets the host this long after it was last fed.
    limit: Duration,
    /// The time between two feedings.
    interval: Duration,
    /// The report for the daemon. It never names a timeout that was not read back.
    armed: Armed,
}

impl Device {
    fn new(file: File, setup: &FeederSetup, timeout: Timeout) -> Self {
        let path = setup.device.display();
        let why = timeout.error.map_or(String::new(), |why| format!(" ({why})"));
        // Nobody else can change the timeout while we have the device open.
        let Some(limit) = watchdog::timeout(&setup.device).or(timeout.actual) else {
            // Opening has started the timer, and the driver may not allow us to stop it.
            let armed = Err(format!(
                "the timeout of {path} can be neither set nor read{why}, so it may reset this host too late or never; it is still fed. \
                 Check the device with wdctl"
            ));
            return Self { file, limit: setup.limit, interval: MIN_TIMEOUT / FEEDS_PER_TIMEOUT, armed };
        };
        if limit > setup.limit {
            ::log::warn!(
                "{path} resets this host after {limit:?}, and not after {:?}{why}: if this host hangs, its resources \
                 may run on two nodes for the difference",
                setup.limit
            );
        }
        Self { file, limit, interval: limit / FEEDS_PER_TIMEOUT, armed: Ok(limit) }
    }

    /// Opens the device, which arms it.
    fn open(setup: &FeederSetup) -> io::Result<Self> {
        let path = &setup.device;
        // A regular file is created if something writes to the path without a driver, as `echo >/dev/watchdog` does.
        if path.starts_with("/dev") && path.is_file() {
            let why = "is an ordinary file, not a device: remove it, and load the watchdog driver";
            return Err(io::Error::other(format!("{} {why}", path.display())));
        }
        let began = clock::now();
        let mut may_retry = true;
        loop {
            // The timeout can be set only through the device, which no other process may have open meanwhile.
            let timeout = watchdog::set_timeout(path, setup.limit);
            match File::options().append(true).open(path) {
                // The previous feeder may have closed the device only after that attempt.
                Ok(_) if timeout.error.is_some() && std::mem::take(&mut may_retry) => {}
                Ok(file) => {
                    let mut device = Self::new(file, setup, timeout);
                    device.feed()?;
                    return Ok(device);
                }
                Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {
                    if clock::now().since(began) >= HANDOVER_TIMEOUT {
                        return Err(io::Error::other(format!(
                            "{} is in use: by systemd, perhaps (RuntimeWatchdogSec= in systemd-system.conf), or by another program that feeds it",
                            path.display()
                        )));
                    }
                    wait(&[], RETRY_INTERVAL)?;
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

    fn feed(&mut self) -> io::Result<()> {
        self.file.write_all(b".")
    }

    fn disarm(mut self) -> io::Result<()> {
        self.file.write_all(MAGIC_CLOSE)
    }
}

/// Waits until a source is readable or the time is over. Returns which sources are ready.
fn wait(sources: &[BorrowedFd<'_>], longest: Duration) -> io::Result<Vec<bool>> {
    let mut sources: Vec<PollFd<'_>> = sources.iter().map(|source| PollFd::new(source, PollFlags::IN)).collect();
    let longest = Timespec::try_from(longest).map_err(io::Error::other)?;
    match poll(&mut sources, Some(&longest)) {
        Ok(_) | Err(Errno::INTR) => Ok(sources.iter().map(|source| !source.revents().is_empty()).collect()),
        Err(error) => Err(error.into()),
    }
}

struct FeedLoop {
    device: Device,
    socket: UnixDatagram,
    feeder: WatchdogFeeder,
    /// When the device was fed last.
    fed: Instant,
    /// The reset warning has been logged.
    has_warned: bool,
}

impl FeedLoop {
    /// Feeds the device as long as the promises allow. Returns when the watchdog is no longer needed.
    fn run(&mut self, daemon: &BlockingChannel) -> io::Result<()> {
        let pause = self.device.interval;
        let mut has_daemon = true;
        loop {
            let sources = [self.socket.as_fd(), daemon.as_fd()];
            let ready = wait(if has_daemon { &sources } else { &sources[..1] }, pause)?;
            // The daemon sends nothing more, so a readable channel means that it is gone.
            has_daemon &= ready.get(1) != Some(&true);
            if self.receive() || (!has_daemon && self.feeder.is_idle()) {
                return Ok(());
            }
            self.feed_if_allowed(clock::now())?;
        }
    }

    /// Reads the pending messages. Returns `true` if the watchdog must be disarmed.
    fn receive(&mut self) -> bool {
        let mut buffer = [0; MAX_MESSAGE];
        while let Ok(length) = self.socket.recv(&mut buffer) {
            // A later version may send messages that this one does not understand.
            match serde_json::from_slice(buffer.get(..length).unwrap_or_default()) {
                Ok(FeederMessage::Promise(promise)) => self.feeder.on_promise(promise),
                Ok(FeederMessage::Disarm) => return true,
                Ok(FeederMessage::HandOver) => {
                    // Exiting without the magic character leaves the device armed.
                    log::flush();
                    std::process::exit(0);
                }
                Err(error) => ::log::debug!("the feeder of the hardware watchdog received an invalid message: {error}"),
            }
        }
        false
    }

    /// Feeds the device unless a promise forbids it. A short gap between two renewals is normal, so it is logged only
    /// shortly before the reset.
    fn feed_if_allowed(&mut self, now: Instant) -> io::Result<()> {
        let Some(resource) = self.feeder.overdue_resource(now) else {
            (self.fed, self.has_warned) = (now, false);
            return self.device.feed();
        };
        let left = (self.fed + self.device.limit).since(now);
        if left <= self.device.limit / WARNING_DIVISOR && !self.has_warned {
            self.has_warned = true;
            ::log::error!(
                target: resource,
                "the lease is not renewed, and the resource has not been stopped: the hardware watchdog resets this \
                 host in {}",
                HumanDuration(left)
            );
            log::flush();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hastmon_core::fence::hardware_watchdog::StopDeadline;

    #[test]
    fn message_with_the_longest_name_fits_the_buffer() {
        // JSON escaping makes this name six times as long.
        let resource = "\u{1}".repeat(255);
        let deadline = Some(StopDeadline { until: Instant::from_nanos(u64::MAX), renewal_margin: Duration::MAX });
        let message = FeederMessage::Promise(StopPromise { resource, worker: u32::MAX, deadline });
        assert!(serde_json::to_vec(&message).unwrap().len() < MAX_MESSAGE);
    }
}
