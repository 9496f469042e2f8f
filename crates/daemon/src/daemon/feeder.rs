//! The daemon's side of the hardware watchdog feeder ([`feeder`](crate::helper::watchdog_feeder)). Starts the process
//! when it is configured, and restarts it after a crash before the watchdog resets the host.

use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use hastmon_core::config::Resource;
use hastmon_core::fence::hardware_watchdog::timeout;
use hastmon_core::node::Input;
use hastmon_host::cli::DaemonArgs;
use hastmon_host::os::realtime::Starter;
use hastmon_host::os::task::spawn_local;
use tokio::sync::mpsc;
use tokio::task::AbortHandle;

use super::LoopEvent;
use crate::helper::watchdog_feeder::{Armed, FeederMessage, FeederSetup, TITLE, send_to_feeder, socket_beside};
use crate::ipc::start_self;

/// The delay before a dead feeder is restarted. The hardware waits for at least a second.
const RESTART_DELAY: Duration = Duration::from_millis(100);
/// The delay before a device that could not be opened is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(super) struct FeederManager {
    to_loop: mpsc::Sender<LoopEvent>,
    starter: Rc<Starter>,
    foreground: bool,
    verbosity: u8,
    socket: PathBuf,
    running: Option<(FeederSetup, AbortHandle)>,
}

impl FeederManager {
    pub(super) fn new(
        to_loop: mpsc::Sender<LoopEvent>,
        args: &DaemonArgs,
        pidfile: &Path,
        starter: Rc<Starter>,
    ) -> Self {
        let (foreground, verbosity) = (args.foreground, args.common.debug);
        Self { to_loop, starter, foreground, verbosity, socket: socket_beside(pidfile), running: None }
    }

    /// The socket on which the feeder listens for workers, if a feeder is configured.
    pub(super) fn socket(&self) -> Option<PathBuf> {
        self.running.as_ref().map(|_| self.socket.clone())
    }

    /// Applies the configured watchdog device.
    pub(super) fn adopt<'a>(&mut self, device: Option<&str>, resources: impl Iterator<Item = &'a Resource>) {
        let wanted = device.map(|device| FeederSetup {
            device: device.into(),
            limit: timeout(resources),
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
            let _ = send_to_feeder(&self.socket, &FeederMessage::Disarm);
            if had_one {
                let to_loop = self.to_loop.clone();
                spawn_local(async move { report(&to_loop, None).await });
            }
            return;
        };
        let task = spawn_local(supervise(setup.clone(), self.to_loop.clone(), Rc::clone(&self.starter)));
        self.running = Some((setup, task.abort_handle()));
    }
}

async fn supervise(setup: FeederSetup, to_loop: mpsc::Sender<LoopEvent>, starter: Rc<Starter>) {
    loop {
        let pause = match feed(&setup, &to_loop, &starter).await {
            Ok(pause) => pause,
            Err(error) => {
                report(&to_loop, Some(Err(format!("the feeder process: {error}")))).await;
                RETRY_DELAY
            }
        };
        tokio::time::sleep(pause).await;
    }
}

/// Runs one feeder process until it exits. Returns the delay before the next one.
async fn feed(setup: &FeederSetup, to_loop: &mpsc::Sender<LoopEvent>, starter: &Starter) -> io::Result<Duration> {
    let (mut process, channel) = start_self(starter, TITLE, &[], None).await?;
    channel.send(setup, &[]).await?;
    let (armed, _) = channel.receive::<Armed>().await?.ok_or(io::ErrorKind::UnexpectedEof)?;
    let is_armed = armed.is_ok();
    report(to_loop, Some(armed)).await;
    // A feeder that reports an unknown timeout still feeds the device, and has to be replaced at once if it is killed.
    if process.wait().await?.success() && !is_armed {
        return Ok(RETRY_DELAY);
    }
    log::error!("the process that feeds the hardware watchdog has ended: starting a new one before this host is reset");
    Ok(RESTART_DELAY)
}

async fn report(to_loop: &mpsc::Sender<LoopEvent>, armed: Option<Armed>) {
    let _ = to_loop.send(LoopEvent::Input(Input::HardwareWatchdog(armed))).await;
}
