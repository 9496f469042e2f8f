//! The non-blocking syslog socket. Most syslogds accept datagrams, but some (syslog-ng with `unix-stream`) use a stream
//! in which a NUL ends each message.

use std::io::{self, Write as _};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::{UnixDatagram, UnixStream};
use std::path::Path;

use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType, connect, socket_with};

/// A connection to syslogd. Close-on-exec: no hook inherits it.
pub(super) enum SyslogSocket {
    Datagrams(UnixDatagram),
    /// A stream, with the unsent rest of a partly written message.
    Stream(UnixStream, Vec<u8>),
}

impl SyslogSocket {
    /// Connects with the socket type that the other side uses.
    ///
    /// # Errors
    /// Fails if nothing listens there, or permission is denied.
    pub(super) fn connect(path: &Path) -> io::Result<Self> {
        let datagrams = UnixDatagram::unbound()?;
        datagrams.set_nonblocking(true)?;
        match datagrams.connect(path) {
            Err(error) if Errno::from_io_error(&error) == Some(Errno::PROTOTYPE) => {
                // The standard library would wait for a syslogd that is slow to accept.
                let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
                let stream = socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None)?;
                connect(&stream, &SocketAddrUnix::new(path)?)?;
                Ok(Self::Stream(stream.into(), Vec::new()))
            }
            connected => connected.map(|()| Self::Datagrams(datagrams)),
        }
    }

    /// Sends a message. On a stream, an unsent rest is kept for later.
    ///
    /// # Errors
    /// Fails if the socket is full or the other side is gone. The message was then not accepted.
    pub(super) fn send(&mut self, message: &str) -> io::Result<()> {
        if self.flush_rest()? {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        match self {
            Self::Datagrams(socket) => socket.send(message.as_bytes()).map(drop),
            Self::Stream(_, rest) => {
                rest.extend_from_slice(message.as_bytes());
                rest.push(0);
                self.flush_rest().map(drop)
            }
        }
    }

    /// Sends as much as possible of the last message's rest. Returns whether some of it remains.
    ///
    /// # Errors
    /// Fails if the other side is gone.
    pub(super) fn flush_rest(&mut self) -> io::Result<bool> {
        let Self::Stream(stream, rest) = self else { return Ok(false) };
        while !rest.is_empty() {
            match stream.write(rest) {
                Ok(count) => drop(rest.drain(..count)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(true),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(false)
    }
}

impl AsFd for SyslogSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            Self::Datagrams(socket) => socket.as_fd(),
            Self::Stream(stream, _) => stream.as_fd(),
        }
    }
}
