//! SIGTERM handling for a worker. With a daemon, the worker dies and is replaced. Without one, nothing else would stop
//! the resource, so the worker stops it first.

use std::io;
use std::os::unix::net::UnixStream;

use rustix::process::Signal;
use signal_hook::low_level;
use tokio::io::AsyncReadExt;

/// The SIGTERM handler. It is installed only once a daemon has gone, so most workers save its memory.
#[derive(Debug, Default)]
pub(super) struct Term(Option<tokio::net::UnixStream>);

impl Term {
    /// Installs the handler. From then on, [`comes`](Self::comes) reports the signal.
    pub(super) fn catch(&mut self) -> io::Result<()> {
        if self.0.is_none() {
            let (hears, tells) = UnixStream::pair()?;
            hears.set_nonblocking(true)?;
            let hears = tokio::net::UnixStream::from_std(hears)?;
            low_level::pipe::register(Signal::TERM.as_raw(), tells)?;
            self.0 = Some(hears);
        }
        Ok(())
    }

    /// Waits for SIGTERM. If `has_daemon`, the signal kills this process.
    pub(super) async fn comes(&mut self, has_daemon: bool) {
        let Some(hears) = &mut self.0 else { return std::future::pending().await };
        // The other end is never closed.
        let _ = hears.read_u8().await;
        if has_daemon {
            let _ = low_level::emulate_default_handler(Signal::TERM.as_raw());
        }
    }
}
