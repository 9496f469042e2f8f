//! The socket behind `hastmonctl is-primary`. Every local user may connect, so the daemon reads nothing from it: it
//! sends its name, and for each resource whether it runs here.

use std::collections::BTreeMap;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use hastmon_core::node::Daemon;
use hastmon_core::report::serving::is_primary;
use hastmon_host::os::clock;
use hastmon_host::os::task::spawn_local;
use hastmon_host::store::file_name::beside;
use tokio::io::AsyncWriteExt as _;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

use super::LoopEvent;
use super::control_socket::ControlSocket;

/// The pause after each client, so that no user can keep the daemon busy.
const PAUSE: Duration = Duration::from_millis(5);
/// The time that a client has to read an answer that exceeds the socket's buffer.
const WRITE_TIMEOUT: Duration = Duration::from_millis(200);

/// The socket and its task.
#[derive(Default)]
pub(super) struct PrimarySocket(Option<(Rc<ControlSocket>, JoinHandle<()>)>);

impl PrimarySocket {
    /// Opens the socket beside the control socket, unless it is there.
    pub(super) fn update(&mut self, control: &Path, to_loop: &mpsc::Sender<LoopEvent>) {
        let path = beside(control, "primary").to_string_lossy().into_owned();
        if self.0.as_ref().is_some_and(|(socket, _)| socket.is_at(&path)) {
            return;
        }
        self.close();
        // The command reports a socket that is missing or closed to its user.
        let Ok(socket) = ControlSocket::bind(&path).map(Rc::new) else { return };
        let _ = std::fs::set_permissions(&path, Permissions::from_mode(0o666));
        self.0 = Some((Rc::clone(&socket), spawn_local(serve(socket, to_loop.clone()))));
    }

    pub(super) fn close(&mut self) {
        if let Some((socket, task)) = self.0.take() {
            socket.unlink();
            task.abort();
        }
    }
}

pub(super) fn answer(daemon: &Daemon) -> String {
    let now = clock::now();
    let all: BTreeMap<_, _> = daemon.resources().iter().map(|of| (&of.settings().name, is_primary(now, of))).collect();
    serde_json::to_string(&(daemon.own_name(), all)).unwrap_or_default()
}

async fn serve(socket: Rc<ControlSocket>, to_loop: mpsc::Sender<LoopEvent>) {
    loop {
        if let Ok((mut client, _)) = socket.listener.accept().await {
            let (request, answer) = oneshot::channel();
            let _ = to_loop.send(LoopEvent::ListPrimaries(request)).await;
            let Ok(text) = answer.await else { return };
            let _ = tokio::time::timeout(WRITE_TIMEOUT, client.write_all(text.as_bytes())).await;
        }
        tokio::time::sleep(PAUSE).await;
    }
}
