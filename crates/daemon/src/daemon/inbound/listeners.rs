//! The daemon's listening sockets, with one task each. A task passes every accepted connection to the main loop without
//! reading or rejecting it.

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use hastmon_core::time::Instant;
use hastmon_core::wire::nv::List;
use hastmon_host::os::clock;
use hastmon_host::os::task::spawn_local;
use tokio::net::{TcpListener, TcpStream, UnixStream};
use tokio::sync::{mpsc, oneshot};

use crate::daemon::LoopEvent;
use crate::daemon::control_socket::ControlSocket;
use crate::daemon::sockets::{BACKLOG, Sockets};

/// The delay after `accept` has failed, for example for lack of descriptors. The kernel queues new connections
/// meanwhile.
const ACCEPT_PAUSE: Duration = Duration::from_millis(200);
/// The interval at which a persistent `accept` failure is logged.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// A newly accepted connection.
#[derive(Debug)]
pub(in crate::daemon) enum Accepted {
    Network(TcpStream, SocketAddr),
    /// A connection from an address that is not in the configuration, with its first message.
    Unknown(TcpStream, SocketAddr, List),
    Control(UnixStream),
    Metrics(TcpStream),
}

/// All listening sockets.
#[derive(Debug)]
pub(super) struct Listeners {
    to_loop: mpsc::Sender<LoopEvent>,
    network: Listener<TcpListener>,
    control: Listener<ControlSocket>,
    metrics: Option<Listener<TcpListener>>,
}

/// A listening socket. When this is dropped, the connections already queued are accepted, and the socket is closed.
#[derive(Debug)]
struct Listener<T> {
    socket: Rc<T>,
    _open: oneshot::Sender<()>,
}

impl Listeners {
    pub(super) fn open(sockets: Sockets, to_loop: mpsc::Sender<LoopEvent>) -> Self {
        Self {
            network: spawn_listener(sockets.network, "the network", to_loop.clone(), accept_network),
            control: spawn_listener(sockets.control, "the control socket", to_loop.clone(), accept_control),
            metrics: sockets.metrics.map(|socket| spawn_listener(socket, METRICS, to_loop.clone(), accept_metrics)),
            to_loop,
        }
    }

    /// The sockets in use.
    pub(super) fn sockets(&self) -> Sockets {
        Sockets {
            network: Rc::clone(&self.network.socket),
            control: Rc::clone(&self.control.socket),
            metrics: self.metrics.as_ref().map(|listener| Rc::clone(&listener.socket)),
        }
    }

    /// Switches to these sockets.
    pub(super) fn adopt(&mut self, sockets: Sockets) {
        if !Rc::ptr_eq(&sockets.network, &self.network.socket) {
            let address = sockets.network.local_addr().map_or_else(|_| "?".to_string(), |address| address.to_string());
            log::info!("listening on {address} from now on");
            self.network = spawn_listener(sockets.network, "the network", self.to_loop.clone(), accept_network);
        }
        let old = self.metrics.as_ref().map(|listener| Rc::as_ptr(&listener.socket));
        if old != sockets.metrics.as_ref().map(Rc::as_ptr) {
            self.metrics =
                sockets.metrics.map(|socket| spawn_listener(socket, METRICS, self.to_loop.clone(), accept_metrics));
        }
        if !Rc::ptr_eq(&sockets.control, &self.control.socket) {
            log::info!("the control socket is {} from now on", sockets.control.path.display());
            self.control.socket.unlink();
            self.control = spawn_listener(sockets.control, "the control socket", self.to_loop.clone(), accept_control);
        }
    }
}

fn spawn_listener<T, F>(
    socket: Rc<T>,
    name: &'static str,
    to_loop: mpsc::Sender<LoopEvent>,
    accept: fn(Rc<T>) -> F,
) -> Listener<T>
where
    T: 'static,
    F: Future<Output = io::Result<Accepted>> + 'static,
{
    let (open, mut closed) = oneshot::channel();
    let inside = Rc::clone(&socket);
    spawn_local(async move {
        let mut logged_at = None;
        loop {
            let accepted = tokio::select! {
                accepted = accept(Rc::clone(&inside)) => accepted,
                _ = &mut closed => break,
            };
            match accepted {
                Ok(accepted) => drop(to_loop.send(LoopEvent::Accepted(accepted)).await),
                Err(error) => pause_accepting(&error, name, &mut logged_at).await,
            }
        }
        // Accept the connections that the kernel has already queued, because closing the socket would reset them.
        for _ in 0..BACKLOG {
            tokio::select! {
                biased;
                Ok(accepted) = accept(Rc::clone(&inside)) => drop(to_loop.send(LoopEvent::Accepted(accepted)).await),
                () = std::future::ready(()) => break,
            }
        }
    });
    Listener { socket, _open: open }
}

async fn accept_network(listener: Rc<TcpListener>) -> io::Result<Accepted> {
    listener.accept().await.map(|(stream, peer)| Accepted::Network(stream, peer))
}

/// The name of the metrics socket in the log.
const METRICS: &str = "the metrics address";

async fn accept_metrics(listener: Rc<TcpListener>) -> io::Result<Accepted> {
    listener.accept().await.map(|(stream, _)| Accepted::Metrics(stream))
}

async fn accept_control(control: Rc<ControlSocket>) -> io::Result<Accepted> {
    control.listener.accept().await.map(|(stream, _)| Accepted::Control(stream))
}

async fn pause_accepting(error: &io::Error, name: &str, logged_at: &mut Option<Instant>) {
    let now = clock::now();
    if logged_at.is_none_or(|at| now.since(at) >= LOG_INTERVAL) {
        *logged_at = Some(now);
        log::warn!("cannot accept connections on {name}: {error}; new connections must wait");
    }
    tokio::time::sleep(ACCEPT_PAUSE).await;
}
