//! Notifies the service manager that started this process, using systemd's sd_notify(3).
//!
//! Sending never blocks. A manager that does not read (systemd freezes after an internal error) misses the message, and
//! hastmon continues. The existing crates lack this, and the whole protocol is one line in a datagram.

use std::io;
use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use hastmon_core::time::Instant;

use crate::os::clock;

/// The environment variables with the manager's socket and watchdog settings. Child processes do not inherit them
/// ([`crate::os::realtime::Starter`]), or they could notify in our name.
pub const VARIABLES: [&str; 3] = [SOCKET, WATCHDOG_US, "WATCHDOG_PID"];
const SOCKET: &str = "NOTIFY_SOCKET";
const WATCHDOG_US: &str = "WATCHDOG_USEC";

/// The number of keepalives per watchdog period, so that two may be late.
const SIGNS: u32 = 3;
/// The interval at which the status is sent, if it has changed.
const STATUS_EVERY: Duration = Duration::from_secs(5);

/// While the daemon stops, the manager is asked again and again to wait this much longer. A daemon that hangs stops asking.
const STOP_EXTENSION: Duration = Duration::from_secs(60);

/// The connection to the service manager, if there is one.
#[derive(Debug)]
pub struct Manager {
    socket: Option<UnixDatagram>,
    is_watched: bool,
    every: Duration,
    due: Instant,
    status: String,
}

impl Manager {
    /// Connects to the manager that started this process. A stale variable from a shell only causes a warning.
    pub fn find() -> Self {
        let address = std::env::var_os(SOCKET).filter(|address| !address.is_empty());
        let socket = address.and_then(|address| match connect(&address) {
            Ok(socket) => Some(socket),
            Err(error) => {
                log::warn!("{SOCKET} names {}, where no service manager listens: {error}", address.to_string_lossy());
                None
            }
        });
        let limit = std::env::var(WATCHDOG_US).ok().and_then(|us| us.parse().ok()).filter(|us| *us > 0);
        let limit = limit.map(Duration::from_micros);
        let every = limit.map_or(STATUS_EVERY, |limit| STATUS_EVERY.min(limit / SIGNS));
        Self { socket, is_watched: limit.is_some(), every, due: clock::now(), status: String::new() }
    }

    /// Whether this process is a systemd service, whose unit restarts it when it is killed.
    pub fn restarts(&self) -> bool {
        self.socket.is_some() && std::env::var_os("INVOCATION_ID").is_some()
    }

    /// Reports that the daemon is ready, at startup or after a reload.
    pub fn ready(&self) {
        self.tell("READY=1");
    }

    /// Reports that the daemon is reloading. [`ready`](Self::ready) must follow, whatever the result.
    pub fn reloading(&self) {
        self.tell("RELOADING=1");
    }

    /// When [`live`](Self::live) must be called next; `None` if there is no manager.
    pub fn due(&self) -> Option<Instant> {
        self.socket.as_ref().map(|_| self.due)
    }

    /// Sends the watchdog keepalive and the status, if they are due.
    pub fn live(&mut self, now: Instant, status: impl FnOnce() -> String) {
        if self.due().is_none_or(|due| now < due) {
            return;
        }
        self.due = now + self.every;
        if self.is_watched {
            self.tell("WATCHDOG=1");
        }
        let status = status();
        if status != self.status {
            // Replace control characters, so that a name in the status cannot inject another message.
            self.tell(&format!("STATUS={}", status.replace(char::is_control, "?")));
            self.status = status;
        }
    }

    /// Asks for more time to stop, if a call of [`live`](Self::live) is due; call this first. A clean stop of a database may outlast `TimeoutStopSec=`,
    /// and the daemon must renew the lease until it is done.
    pub fn extend_stop(&self, now: Instant) {
        if self.due().is_some_and(|due| now >= due) {
            self.tell(&format!("EXTEND_TIMEOUT_USEC={}", STOP_EXTENSION.as_micros()));
        }
    }

    fn tell(&self, message: &str) {
        // Ignore a full or missing socket, because there will be another message later.
        let _ = self.socket.as_ref().map(|socket| socket.send(message.as_bytes()));
    }
}

fn connect(address: &std::ffi::OsStr) -> io::Result<UnixDatagram> {
    let socket = UnixDatagram::unbound()?;
    socket.set_nonblocking(true)?;
    #[cfg(target_os = "linux")]
    {
        use std::os::linux::net::SocketAddrExt;
        use std::os::unix::ffi::OsStrExt;
        use std::os::unix::net::SocketAddr;
        // An abstract socket name.
        if let Some(name) = address.as_bytes().strip_prefix(b"@") {
            socket.connect_addr(&SocketAddr::from_abstract_name(name)?)?;
            return Ok(socket);
        }
    }
    socket.connect(address)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn manager(socket: UnixDatagram) -> Manager {
        let every = Duration::from_secs(1);
        Manager { socket: Some(socket), is_watched: true, every, due: Instant::from_nanos(0), status: String::new() }
    }

    #[test]
    fn more_time_to_stop_is_requested_with_each_sign_of_life() {
        let (ours, theirs) = UnixDatagram::pair().unwrap();
        let (mut manager, now) = (manager(theirs), Instant::from_nanos(0));
        for _ in 0..2 {
            manager.extend_stop(now);
            manager.live(now, String::new);
        }
        manager.ready();
        assert_eq!([(); 3].map(|()| heard(&ours)), ["EXTEND_TIMEOUT_USEC=60000000", "WATCHDOG=1", "READY=1"]);
    }

    fn heard(socket: &UnixDatagram) -> String {
        let mut buffer = [0; 200];
        let length = socket.recv(&mut buffer).unwrap();
        String::from_utf8_lossy(&buffer[..length]).into_owned()
    }

    #[test]
    fn a_sign_of_life_comes_in_time_and_a_status_when_it_has_changed() {
        let (ours, theirs) = UnixDatagram::pair().unwrap();
        let mut manager = manager(theirs);
        let at = |s: u64| Instant::from_nanos(s * 1_000_000_000);
        manager.live(at(1), || "runs: web\nREADY=1".to_string());
        assert_eq!([heard(&ours), heard(&ours)], ["WATCHDOG=1", "STATUS=runs: web?READY=1"]);
        manager.live(at(1), || panic!("it is not due"));
        assert_eq!(manager.due(), Some(at(2)));
        manager.live(at(2), || "runs: web\nREADY=1".to_string());
        manager.live(at(3), || "off: web".to_string());
        assert_eq!([heard(&ours), heard(&ours), heard(&ours)], ["WATCHDOG=1", "WATCHDOG=1", "STATUS=off: web"]);
    }

    #[test]
    fn a_manager_that_does_not_read_stops_nothing() {
        let (_ours, theirs) = UnixDatagram::pair().unwrap();
        theirs.set_nonblocking(true).unwrap();
        let manager = manager(theirs);
        // More than any queue holds.
        (0..10_000).for_each(|_| manager.ready());
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn it_may_listen_at_a_path_or_at_a_name() {
        use std::os::linux::net::SocketAddrExt;
        use std::os::unix::net::SocketAddr;
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("notify");
        let listener = UnixDatagram::bind(&path).unwrap();
        manager(connect(path.as_os_str()).unwrap()).ready();
        assert_eq!(heard(&listener), "READY=1");
        let name = format!("hastmon-test-{}", std::process::id());
        let listener = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
        manager(connect(format!("@{name}").as_ref()).unwrap()).reloading();
        assert_eq!(heard(&listener), "RELOADING=1");
        assert!(connect(directory.path().join("nobody").as_os_str()).is_err());
    }
}
