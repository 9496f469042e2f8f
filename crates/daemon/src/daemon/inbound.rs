//! Inbound connections, from the network and on the control socket. Each gets one request read and answered, and
//! connections of peers stay open. The core decides what a client is allowed.

mod calls;
mod connection;
mod limits;
mod listeners;
mod unauthenticated;

use std::collections::HashMap;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;

use hastmon_cluster::call::{DENIED, is_read_only};
use hastmon_core::config::Key;
use hastmon_core::node::{Client, ConnId, Daemon, Input};
use hastmon_core::wire::bundle::first_session;
use hastmon_core::wire::frame::Version;
use hastmon_core::wire::multipath::PathHeader;
use hastmon_core::wire::nv::List;
use hastmon_core::wire::tag::{ReplayCache, TagCheck};
use hastmon_host::net::multipath::{ClosingLinks, DialError, LinkTask, MultipathAcceptor, PeerLink};
use hastmon_host::net::outbox::{OutboxError, outbox};
use hastmon_host::net::secure::{Session, refuse};
use hastmon_host::net::{NetError, configure_stream};
use hastmon_host::os::clock;
use hastmon_host::os::task::spawn_local;
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};

pub(super) use self::connection::FirstMessage;
use self::connection::{CLIENT_TIMEOUT, ClientStream, read_first_message, run_link};
use self::limits::{ClientGroup, ConnectionLimits, ConnectionSlot};
pub(super) use self::listeners::Accepted;
use self::listeners::Listeners;
use self::unauthenticated::{FirstRead, Unauthenticated};
use super::LoopEvent;
use super::control_group::{GroupAccess, READ_ONLY};
use super::sockets::Sockets;
use super::web::metrics_port;

/// The maximum number of unsent replies to a peer. A peer sends one request per heartbeat, so one this far behind is
/// lost anyway.
const MAX_UNSENT: usize = 16;
/// The limit on a link shared by all resources, where one step may produce a thousand small replies.
const MAX_UNSENT_SHARED: usize = 2048;

/// A connection whose request is being handled by the core.
#[derive(Debug)]
struct PendingRequest {
    stream: ClientStream,
    slot: ConnectionSlot,
    /// Protocol 1 only: the first message.
    hello: Option<List>,
}

/// All inbound connections.
#[derive(Debug)]
pub(super) struct InboundConnections {
    to_loop: mpsc::Sender<LoopEvent>,
    last_id: u64,
    /// The connections whose request is being handled by the core.
    open: HashMap<ConnId, PendingRequest>,
    /// The calls whose request is being handled by the core.
    calls: HashMap<ConnId, oneshot::Sender<List>>,
    /// The established connections of protocol 1.
    links: HashMap<ConnId, LinkTask>,
    pub(super) closing: ClosingLinks,
    /// The protocol 1 connections that use several network paths.
    joined: MultipathAcceptor,
    listeners: Listeners,
    pub(super) group: Rc<GroupAccess>,
    limits: ConnectionLimits,
    unauthenticated: Unauthenticated,
    /// First messages that have already authenticated a peer, to detect replays.
    seen: ReplayCache,
}

impl InboundConnections {
    /// `descriptors` is the process's descriptor limit; `None` means unlimited.
    pub(super) fn new(
        node: String,
        to_loop: mpsc::Sender<LoopEvent>,
        sockets: Sockets,
        descriptors: Option<u64>,
    ) -> Self {
        Self {
            last_id: 0,
            group: Rc::default(),
            open: HashMap::new(),
            calls: HashMap::new(),
            links: HashMap::new(),
            closing: ClosingLinks::default(),
            joined: MultipathAcceptor::new(node, CLIENT_TIMEOUT),
            listeners: Listeners::open(sockets, to_loop.clone()),
            limits: ConnectionLimits::new(descriptors),
            unauthenticated: Unauthenticated::new(to_loop.clone()),
            seen: ReplayCache::default(),
            to_loop,
        }
    }

    /// The sockets in use.
    pub(super) fn sockets(&self) -> Sockets {
        self.listeners.sockets()
    }

    /// Switches to these sockets.
    pub(super) fn adopt(&mut self, sockets: Sockets) {
        self.listeners.adopt(sockets);
    }

    /// Handles a new connection. An unknown client is closed without a reply, and before anything is read if no key is
    /// configured.
    pub(super) fn accept(&mut self, daemon: &Daemon, accepted: Accepted) -> Option<Input> {
        let (stream, group) = match accepted {
            Accepted::Metrics(stream) => {
                self.serve_metrics(stream);
                return None;
            }
            Accepted::Control(stream) if self.group.is_reader(&stream) => {
                (ClientStream::Control(stream), ClientGroup::Readers)
            }
            Accepted::Control(stream) => (ClientStream::Control(stream), ClientGroup::Control),
            Accepted::Network(stream, peer) if daemon.is_known_address(peer.ip()) => {
                (ClientStream::Network(stream), ClientGroup::Address(peer.ip().to_canonical()))
            }
            Accepted::Network(stream, peer) => return self.read_unknown(daemon, stream, peer),
            Accepted::Unknown(stream, peer, first) => return self.authenticate(daemon, stream, peer, first),
        };
        let (conn, slot) = match self.allocate(daemon, &group) {
            Ok(placed) => placed,
            Err(why) => return group.address().map(|address| Input::Refused(address, why)),
        };
        let to_loop = self.to_loop.clone();
        spawn_local(async move {
            to_loop.send(LoopEvent::FirstMessage(read_first_message(stream, slot, conn).await)).await
        });
        None
    }

    /// Allocates an ID and a slot for a connection, or says why there is none. Unauthenticated clients get only the
    /// remaining descriptors.
    fn allocate(&mut self, daemon: &Daemon, group: &ClientGroup) -> Result<(ConnId, ConnectionSlot), String> {
        let slot = self.limits.take(group, daemon.resources().len())?;
        self.unauthenticated.keep_within(self.limits.spare());
        self.last_id += 1;
        Ok((ConnId(self.last_id), slot))
    }

    /// Handles a connection from an address that is not in the configuration.
    fn read_unknown(&mut self, daemon: &Daemon, stream: TcpStream, peer: SocketAddr) -> Option<Input> {
        match daemon.has_keys().then(|| self.unauthenticated.read_first(stream, peer, self.limits.spare())) {
            Some(FirstRead::Received(stream, first)) => self.authenticate(daemon, stream, peer, first),
            Some(FirstRead::Pending) => None,
            Some(FirstRead::Rejected) | None => Some(Input::UnknownClient(peer.ip().to_canonical())),
        }
    }

    /// Treats an unknown client like a known one if its first message proves a key.
    fn authenticate(&mut self, daemon: &Daemon, stream: TcpStream, peer: SocketAddr, first: List) -> Option<Input> {
        let address = peer.ip().to_canonical();
        let check = daemon.check_tag(&first, &mut self.seen);
        if check == TagCheck::NoTagYet {
            return self.unauthenticated.expect_retry(address);
        }
        self.unauthenticated.on_retry(address);
        let TagCheck::Authenticated(node) = check else { return Some(Input::UnknownClient(address)) };
        let (conn, slot) = match self.allocate(daemon, &ClientGroup::Node(address, node)) {
            Ok(placed) => placed,
            Err(why) => return Some(Input::Refused(address, why)),
        };
        let local = configure_stream(&stream).and_then(|()| stream.local_addr()).ok()?;
        let message = Ok((Version::V1, first, ClientStream::Network(stream), slot));
        self.input_for(FirstMessage { conn, client: Client::Network { peer, local }, message })
    }

    /// Serves the metrics to any client that reaches the address, a few at a time.
    fn serve_metrics(&self, stream: TcpStream) {
        let Some(collector) = self.limits.for_collector() else { return };
        let to_loop = self.to_loop.clone();
        spawn_local(async move {
            metrics_port::serve(stream, async || {
                let (collector, text) = oneshot::channel();
                let _ = to_loop.send(LoopEvent::Scrape(collector)).await;
                text.await.ok()
            })
            .await;
            drop(collector);
        });
    }

    /// Converts a first message into an input for the core.
    pub(super) fn input_for(&mut self, first: FirstMessage) -> Option<Input> {
        let FirstMessage { conn, client, message } = first;
        match (message, client) {
            (Ok((_, message, stream, slot)), _) if slot.is_reader && !is_read_only(&message) => {
                stream.try_send(&List::new().with_str(DENIED, READ_ONLY));
                None
            }
            (Ok((Version::V1, message, stream, slot)), client) => {
                if let Some(path) = PathHeader::decode(&message).filter(|path| self.joined.is_for(*path)) {
                    if let ClientStream::Network(stream) = stream {
                        self.joined.accept_path(path, stream, message, Box::new(slot));
                    }
                    return None;
                }
                let hello = Some(message.clone());
                self.open.insert(conn, PendingRequest { stream, slot, hello });
                Some(Input::Hello { conn, client, message })
            }
            (Ok((Version::V0, message, stream, slot)), _) => {
                self.open.insert(conn, PendingRequest { stream, slot, hello: None });
                let mut random = [0; 16];
                // No token is safe without randomness, so the client must retry.
                if hastmon_sys::random::fill(&mut random).is_err() {
                    self.close(conn);
                    return None;
                }
                Some(Input::Message { conn, client, message, unix_now_s: clock::unix_time_s(), random })
            }
            (Err(Some(why)), Client::Network { peer, .. }) => Some(Input::Refused(peer.ip().to_canonical(), why)),
            (Err(_), _) => None,
        }
    }

    pub(super) fn reply(&mut self, conn: ConnId, message: List, keep: bool) {
        if let Some(call) = self.calls.remove(&conn) {
            return drop(call.send(message));
        }
        let Some(PendingRequest { mut stream, slot, hello }) = self.open.remove(&conn) else { return };
        if keep {
            // This reply is a few bytes on a new connection. If they do not fit, the peer is misbehaving.
            if stream.try_send(&message) {
                self.open.insert(conn, PendingRequest { stream, slot, hello });
            }
            return;
        }
        let to_loop = self.to_loop.clone();
        spawn_local(async move {
            if let (ClientStream::Network(stream), true) = (&mut stream, hello.is_some()) {
                let _ = tokio::time::timeout(CLIENT_TIMEOUT, refuse(stream, message)).await;
                return;
            }
            // A client that does not read its reply in time loses it.
            let sent = tokio::time::timeout(CLIENT_TIMEOUT, stream.send(&message)).await;
            if let (Ok(Err(NetError::TooLarge(error))), Some(address)) = (sent, slot.address) {
                let why = format!("the reply would be {error}: the client must request less at once");
                let _ = to_loop.send(LoopEvent::Input(Input::Refused(address, why))).await;
            }
            drop(slot);
        });
    }

    pub(super) fn close(&mut self, conn: ConnId) {
        self.calls.remove(&conn);
        self.open.remove(&conn);
        self.links.remove(&conn).into_iter().for_each(|link| self.closing.add(link));
        self.forget(conn);
    }

    /// Continues the connection with protocol 1, if the peer proves that it has the key.
    pub(super) fn welcome(&mut self, conn: ConnId, answer: List, key: Option<Key>) {
        let Some(PendingRequest { stream: ClientStream::Network(stream), slot, hello: Some(hello) }) =
            self.open.remove(&conn)
        else {
            return;
        };
        let (outbox, unsent) = outbox(if first_session(&hello).is_some() { MAX_UNSENT_SHARED } else { MAX_UNSENT });
        let to_loop = self.to_loop.clone();
        let mut slot = Some(slot);
        // Boxed, so that the handshake's memory is not kept for the life of the connection.
        let opened: Pin<Box<dyn Future<Output = Result<PeerLink, DialError>>>> = match PathHeader::decode(&hello) {
            Some(path) => {
                let bundle = self.joined.begin(conn, path, hello.clone(), answer, key);
                self.joined.accept_path(path, stream, hello, Box::new(slot.take()));
                Box::pin(bundle.first())
            }
            None => Box::pin(async move {
                let session = Session::answer(stream, &hello, answer, key.as_ref()).await?;
                Ok(PeerLink::Single(session))
            }),
        };
        let task = spawn_local(async move {
            let _slot = slot;
            let why = match tokio::time::timeout(CLIENT_TIMEOUT, opened).await {
                Ok(Ok(line)) => {
                    let _ = to_loop.send(LoopEvent::Input(Input::KeyProved(conn, line.theirs()))).await;
                    run_link(conn, line, unsent, &to_loop).await
                }
                Ok(Err(error)) => Some(error.to_string()),
                Err(_) => Some(format!("the handshake did not finish within {CLIENT_TIMEOUT:?}")),
            };
            let _ = to_loop.send(LoopEvent::Input(Input::PeerClosed { conn, why })).await;
        });
        self.links.insert(conn, LinkTask::new(task, outbox));
    }

    /// Sends a message on a protocol 1 connection. Returns `true` if the connection is dropped because the peer does
    /// not read.
    pub(super) fn send(&mut self, conn: ConnId, message: List) -> bool {
        let Some(link) = self.links.get(&conn) else { return false };
        let is_lost = link.outbox.put(message) == Err(OutboxError::Full);
        if is_lost {
            self.forget(conn);
        }
        is_lost
    }

    /// Forgets a protocol 1 connection that has ended.
    pub(super) fn forget(&mut self, conn: ConnId) {
        self.links.remove(&conn);
        self.joined.forget(conn);
    }

    /// Takes the two connections of a legacy primary; `None` if one is gone.
    pub(super) fn hand_over(&mut self, asks: ConnId, answers: ConnId) -> Option<[TcpStream; 2]> {
        let [asks, answers] = [asks, answers].map(|conn| self.open.remove(&conn));
        let (ClientStream::Network(asks), ClientStream::Network(answers)) = (asks?.stream, answers?.stream) else {
            return None;
        };
        Some([asks, answers])
    }
}
