//! SIGTERM handling for a worker. With a daemon, the worker dies and is replaced. Without one, nothing else would stop
//! the resource, so the worker stops it first.

use std::io;
use std::os::unix::net::UnixStream;

use rustix::process::Signal;
use signal_hook::low_level;
use tokio::io::AsyncReadExt;

/// The SIGTERM handler. It is installed only once a daemon has gone, so most workers save its memory.
#[derive(Debug, Default)]
pub(super) struct Sigterm(Option<tokio::net::UnixStream>);

impl Sigterm {
    /// Installs the handler. From then on, [`wait`](Self::wait) reports the signal.
    pub(super) fn catch(&mut self) -> io::Result<()> {
        if self.0.is_none() {
            let (reader, writer) = UnixStream::pair()?;
            reader.set_nonblocking(true)?;
            let reader = tokio::net::UnixStream::from_std(reader)?;
            low_level::pipe::register(Signal::TERM.as_raw(), writer)?;
            self.0 = Some(reader);
        }
        Ok(())
    }

    /// Waits for SIGTERM. If `has_daemon`, the signal kills this process.
    pub(super) async fn wait(&mut self, has_daemon: bool) {
        let Some(reader) = &mut self.0 else { return std::future::pending().await };
        // The other end is never closed.
        let _ = reader.read_u8().await;
        if has_daemon {
            let _ = low_level::emulate_default_handler(Signal::TERM.as_raw());
        }
    }
}
