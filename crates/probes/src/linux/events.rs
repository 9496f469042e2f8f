//! Descriptors that become readable when something changes. A probe that cannot open one still runs at its interval.

use std::future::pending;
use std::io;
use std::os::fd::OwnedFd;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::inotify;
use rustix::io::Errno;
use rustix::net::netlink::SocketAddrNetlink;
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, socket_with};
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// The netlink multicast group for changes of links.
const RTMGRP_LINK: u32 = 1;
/// Holds any inotify event. Longer netlink messages are cut, which is harmless as nothing parses them.
const BUFFER: usize = 4096;
/// Reads per wake-up, so that a storm of events cannot hold up the loop.
const MAX_READS: usize = 256;

pub(super) struct Events(AsyncFd<OwnedFd>);

impl Events {
    #[expect(
        deprecated,
        reason = "sound for an OwnedFd, which never changes its descriptor; the replacement is unsafe"
    )]
    fn new(descriptor: OwnedFd) -> io::Result<Self> {
        AsyncFd::with_interest(descriptor, Interest::READABLE).map(Self)
    }

    pub(super) fn links() -> io::Result<Self> {
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let socket = socket_with(AddressFamily::NETLINK, SocketType::RAW, flags, None)?;
        bind(&socket, &SocketAddrNetlink::new(0, RTMGRP_LINK))?;
        Self::new(socket)
    }

    pub(super) fn directory(path: &str) -> io::Result<Self> {
        use inotify::{CreateFlags, WatchFlags};
        let descriptor = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
        inotify::add_watch(&descriptor, path, WatchFlags::CREATE | WatchFlags::DELETE | WatchFlags::MOVED_TO)?;
        Self::new(descriptor)
    }

    /// Becomes readable, and stays so, when the process exits.
    pub(super) fn exit(pid: Pid) -> io::Result<Self> {
        Self::new(pidfd_open(pid, PidfdFlags::empty())?)
    }

    pub(super) fn is_readable(&self) -> bool {
        poll(&mut [PollFd::new(&self.0, PollFlags::IN)], Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
    }
}

/// Waits for the exit that `exit` watches; for ever if it is `None`.
pub(super) async fn exited(exit: Option<&Events>) {
    match exit {
        Some(exit) if exit.0.readable().await.is_ok() => {}
        _ => pending().await,
    }
}

/// Waits for events and discards them; waits for ever if `events` is `None`.
pub(super) async fn next(events: Option<&Events>) {
    let Some(events) = events else { return pending().await };
    let Ok(mut ready) = events.0.readable().await else { return pending().await };
    for _ in 0..MAX_READS {
        // Other errors, such as an overrun, also mean that something has changed.
        if rustix::io::read(&events.0, &mut [0; BUFFER]) == Err(Errno::AGAIN) {
            ready.clear_ready();
            return;
        }
    }
}
