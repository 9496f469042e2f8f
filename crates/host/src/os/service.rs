//! Notifies the service manager that started this process, using systemd's sd_notify(3).
//!
//! Sending never blocks. A manager that does not read (systemd freezes after an internal error) misses the message, and
//! hastmon continues. The existing crates lack this, and the whole protocol is one line in a datagram.

use std::io;
use std::os::unix::net::UnixDatagram;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use hastmon_core::time::Instant;
use hastmon_sys::systemctl;

use crate::os::{clock, thread};

/// The environment variables with the manager's socket and watchdog settings. Child processes do not inherit them
/// ([`crate::os::realtime::Starter`]), or they could notify in our name.
pub const VARIABLES: [&str; 3] = [SOCKET, WATCHDOG_US, "WATCHDOG_PID"];
const SOCKET: &str = "NOTIFY_SOCKET";
const WATCHDOG_US: &str = "WATCHDOG_USEC";

/// The number of keepalives per watchdog period, so that two may be late.
const KEEPALIVES_PER_PERIOD: u32 = 3;
/// The interval at which the status is sent, if it has changed.
const STATUS_INTERVAL: Duration = Duration::from_secs(5);

/// While the daemon stops, the manager is asked again and again to wait this much longer. A daemon that hangs stops
/// asking.
const STOP_EXTENSION: Duration = Duration::from_secs(60);

/// The connection to the service manager, if there is one.
#[derive(Debug)]
pub struct ServiceManager {
    socket: Option<UnixDatagram>,
    is_watched: bool,
    every: Duration,
    due: Instant,
    status: String,
    /// Whether the whole host is known to be shutting down. A thread that is finding out holds a clone.
    is_host_stopping: Arc<AtomicBool>,
}

impl ServiceManager {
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
        let every = limit.map_or(STATUS_INTERVAL, |limit| STATUS_INTERVAL.min(limit / KEEPALIVES_PER_PERIOD));
        Self {
            socket,
            is_watched: limit.is_some(),
            every,
            due: clock::now(),
            status: String::new(),
            is_host_stopping: Arc::default(),
        }
    }

    /// Whether this process is a systemd service, whose unit restarts it when it is killed.
    pub fn restarts(&self) -> bool {
        self.socket.is_some() && std::env::var_os("INVOCATION_ID").is_some()
    }

    /// Reports that the daemon is ready, at startup or after a reload.
    pub fn ready(&self) {
        self.send("READY=1");
    }

    /// Reports that the daemon is reloading. [`ready`](Self::ready) must follow, whatever the result.
    pub fn reloading(&self) {
        self.send("RELOADING=1");
    }

    /// When [`keepalive`](Self::keepalive) must be called next; `None` if there is no manager.
    pub fn due(&self) -> Option<Instant> {
        self.socket.as_ref().map(|_| self.due)
    }

    /// Sends the watchdog keepalive and the status, if they are due.
    pub fn keepalive(&mut self, now: Instant, status: impl FnOnce() -> String) {
        if self.due().is_none_or(|due| now < due) {
            return;
        }
        self.due = now + self.every;
        if self.is_watched {
            self.send("WATCHDOG=1");
        }
        let status = status();
        if status != self.status {
            // Replace control characters, so that a name in the status cannot inject another message.
            self.send(&format!("STATUS={}", status.replace(char::is_control, "?")));
            self.status = status;
        }
    }

    /// Asks for more time to stop, if a call of [`keepalive`](Self::keepalive) is due; call this first. A clean stop of
    /// a database may outlast `TimeoutStopSec=`, and the daemon must renew the lease until it is done.
    ///
    /// `is_stuck`: only resources whose stop has failed are left. They must not hold up the shutdown of the host, which
    /// is the remedy, and during which no operator can log in.
    pub fn extend_stop(&self, now: Instant, is_stuck: impl FnOnce() -> bool) {
        if self.due().is_some_and(|due| now >= due) && !(is_stuck() && self.poll_host_stopping()) {
            self.send(&format!("EXTEND_TIMEOUT_USEC={}", STOP_EXTENSION.as_micros()));
        }
    }

    /// Returns systemd's last answer to whether the host is shutting down, and asks again in the background.
    fn poll_host_stopping(&self) -> bool {
        let is_stopping = self.is_host_stopping.load(Ordering::Relaxed);
        if !is_stopping && Arc::strong_count(&self.is_host_stopping) == 1 {
            let answer = Arc::clone(&self.is_host_stopping);
            // Without a thread, the next call tries again.
            let _ = thread::spawn("host state", move || answer.store(systemctl::is_host_stopping(), Ordering::Relaxed));
        }
        is_stopping
    }

    fn send(&self, message: &str) {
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

    fn manager(socket: UnixDatagram) -> ServiceManager {
        let every = Duration::from_secs(1);
        ServiceManager {
            socket: Some(socket),
            is_watched: true,
            every,
            due: Instant::from_nanos(0),
            status: String::new(),
            is_host_stopping: Arc::default(),
        }
    }

    #[test]
    fn more_time_to_stop_is_requested_with_each_sign_of_life() {
        let (ours, theirs) = UnixDatagram::pair().unwrap();
        let (mut manager, now) = (manager(theirs), Instant::from_nanos(0));
        for _ in 0..2 {
            manager.extend_stop(now, || false);
            manager.keepalive(now, String::new);
        }
        manager.ready();
        assert_eq!([(); 3].map(|()| received(&ours)), ["EXTEND_TIMEOUT_USEC=60000000", "WATCHDOG=1", "READY=1"]);
    }

    #[test]
    fn failed_stop_gets_more_time_unless_the_host_is_shutting_down() {
        for (is_host_stopping, is_stuck, is_extended) in [(false, true, true), (true, false, true), (true, true, false)]
        {
            let (ours, theirs) = UnixDatagram::pair().unwrap();
            let answer = Arc::new(AtomicBool::new(is_host_stopping));
            let manager = ServiceManager { is_host_stopping: Arc::clone(&answer), ..manager(theirs) };
            manager.extend_stop(Instant::from_nanos(0), || is_stuck);
            manager.ready();
            assert_eq!(received(&ours).starts_with("EXTEND"), is_extended);
        }
    }

    fn received(socket: &UnixDatagram) -> String {
        let mut buffer = [0; 200];
        let length = socket.recv(&mut buffer).unwrap();
        String::from_utf8_lossy(&buffer[..length]).into_owned()
    }

    #[test]
    fn keepalive_is_sent_on_time_and_status_only_when_changed() {
        let (ours, theirs) = UnixDatagram::pair().unwrap();
        let mut manager = manager(theirs);
        let at = |s: u64| Instant::from_nanos(s * 1_000_000_000);
        manager.keepalive(at(1), || "runs: web\nREADY=1".to_string());
        assert_eq!([received(&ours), received(&ours)], ["WATCHDOG=1", "STATUS=runs: web?READY=1"]);
        manager.keepalive(at(1), || panic!("it is not due"));
        assert_eq!(manager.due(), Some(at(2)));
        manager.keepalive(at(2), || "runs: web\nREADY=1".to_string());
        manager.keepalive(at(3), || "off: web".to_string());
        assert_eq!(
            [received(&ours), received(&ours), received(&ours)],
            ["WATCHDOG=1", "WATCHDOG=1", "STATUS=off: web"]
        );
    }

    #[test]
    fn stuck_manager_blocks_nothing() {
        let (_ours, theirs) = UnixDatagram::pair().unwrap();
        theirs.set_nonblocking(true).unwrap();
        let manager = manager(theirs);
        // More than any queue holds.
        (0..10_000).for_each(|_| manager.ready());
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn manager_socket_may_be_a_path_or_an_abstract_name() {
        use std::os::linux::net::SocketAddrExt;
        use std::os::unix::net::SocketAddr;
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("notify");
        let listener = UnixDatagram::bind(&path).unwrap();
        manager(connect(path.as_os_str()).unwrap()).ready();
        assert_eq!(received(&listener), "READY=1");
        let name = format!("hastmon-test-{}", std::process::id());
        let listener = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
        manager(connect(format!("@{name}").as_ref()).unwrap()).reloading();
        assert_eq!(received(&listener), "RELOADING=1");
        assert!(connect(directory.path().join("nobody").as_os_str()).is_err());
    }
}
