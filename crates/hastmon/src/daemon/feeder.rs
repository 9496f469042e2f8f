//! The daemon's side of the hardware watchdog feeder ([`feeder`](crate::feeder)). Starts the process when it is
//! configured, and restarts it after a crash before the watchdog resets the host.

use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use hastmon_core::config::Resource;
use hastmon_core::daemon::Input;
use hastmon_core::hardware_watchdog::limit;
use tokio::sync::mpsc;
use tokio::task::AbortHandle;

use super::News;
use crate::cli::DaemonArgs;
use crate::feeder::{Armed, Setup, TITLE, Word, say, socket_beside};
use crate::ipc::start_self;
use crate::os::realtime::Starter;

/// The delay before a dead feeder is restarted. The hardware waits for at least a second.
const RESTART_PAUSE: Duration = Duration::from_millis(100);
/// The delay before a device that could not be opened is tried again.
const TRY_AGAIN: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(super) struct Feeder {
    news: mpsc::Sender<News>,
    starter: Rc<Starter>,
    foreground: bool,
    verbosity: u8,
    socket: PathBuf,
    running: Option<(Setup, AbortHandle)>,
}

impl Feeder {
    pub(super) fn new(news: mpsc::Sender<News>, args: &DaemonArgs, pidfile: &Path, starter: Rc<Starter>) -> Self {
        let (foreground, verbosity) = (args.foreground, args.common.debug);
        Self { news, starter, foreground, verbosity, socket: socket_beside(pidfile), running: None }
    }

    /// The socket on which the feeder listens for workers, if a feeder is configured.
    pub(super) fn socket(&self) -> Option<PathBuf> {
        self.running.as_ref().map(|_| self.socket.clone())
    }

    /// Applies the configured watchdog device.
    pub(super) fn adopt<'a>(&mut self, device: Option<&str>, resources: impl Iterator<Item = &'a Resource>) {
        let wanted = device.map(|device| Setup {
            device: device.into(),
            limit: limit(resources),
            socket: self.socket.clone(),
            foreground: self.foreground,
            verbosity: self.verbosity,
        });
        if self.running.as_ref().map(|(setup, _)| setup) == wanted.as_ref() && wanted.is_some() {
            return;
        }
        let had_one = self.running.take().inspect(|(_, task)| task.abort()).is_some();
        let Some(setup) = wanted else {
            // Disarm in any case, because a feeder left by a previous daemon may still be running.
            let _ = say(&self.socket, &Word::Disarm);
            if had_one {
                let news = self.news.clone();
                tokio::task::spawn_local(async move { tell(&news, None).await });
            }
            return;
        };
        let task = tokio::task::spawn_local(live(setup.clone(), self.news.clone(), Rc::clone(&self.starter)));
        self.running = Some((setup, task.abort_handle()));
    }
}

async fn live(setup: Setup, news: mpsc::Sender<News>, starter: Rc<Starter>) {
    loop {
        let pause = match feed(&setup, &news, &starter).await {
            Ok(pause) => pause,
            Err(error) => {
                tell(&news, Some(Err(format!("the process that feeds it: {error}")))).await;
                TRY_AGAIN
            }
        };
        tokio::time::sleep(pause).await;
    }
}

/// Runs one feeder process until it exits. Returns the delay before the next one.
async fn feed(setup: &Setup, news: &mpsc::Sender<News>, starter: &Starter) -> io::Result<Duration> {
    let (mut process, channel) = start_self(starter, TITLE, &[], None).await?;
    channel.send(setup, &[]).await?;
    let (armed, _) = channel.receive::<Armed>().await?.ok_or(io::ErrorKind::UnexpectedEof)?;
    let is_armed = armed.is_ok();
    tell(news, Some(armed)).await;
    // A feeder that reports an unknown timeout still feeds the device, and has to be replaced at once if it is killed.
    if process.wait().await?.success() && !is_armed {
        return Ok(TRY_AGAIN);
    }
    log::error!(
        "the process that feeds the hardware watchdog has ended: starting the next one before this host is reset"
    );
    Ok(RESTART_PAUSE)
}

async fn tell(news: &mpsc::Sender<News>, armed: Option<Armed>) {
    let _ = news.send(News::Input(Input::HardwareWatchdog(armed))).await;
}
