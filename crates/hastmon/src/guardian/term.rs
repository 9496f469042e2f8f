//! SIGTERM for a worker. With a daemon it dies of that, and is replaced. Without one nobody would end the resource: it does so first.

use std::io;
use std::os::unix::net::UnixStream;

use rustix::process::Signal;
use signal_hook::low_level;
use tokio::io::AsyncReadExt;

/// Caught only when a daemon has gone once: most workers never need its memory.
#[derive(Debug, Default)]
pub(super) struct Term(Option<tokio::net::UnixStream>);

impl Term {
    /// From now on the signal is told by [`comes`](Self::comes).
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

    /// Waits for it. `has_daemon`: this process dies of it then.
    pub(super) async fn comes(&mut self, has_daemon: bool) {
        let Some(hears) = &mut self.0 else { return std::future::pending().await };
        // The other end is never closed.
        let _ = hears.read_u8().await;
        if has_daemon {
            let _ = low_level::emulate_default_handler(Signal::TERM.as_raw());
        }
    }
}
