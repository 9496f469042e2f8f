//! Inbound connections, from the network and on the control socket. Each gets one request read and answered, and
//! connections of peers stay open. The core decides what a client is allowed.

mod doors;
mod places;
mod strangers;
mod talk;

use std::collections::HashMap;
use std::net::SocketAddr;
use std::pin::Pin;

use hastmon_core::config::Key;
use hastmon_core::daemon::{Caller, ConnId, Daemon, Input};
use hastmon_core::wire::bundle::first_session;
use hastmon_core::wire::frame::Version;
use hastmon_core::wire::nv::List;
use hastmon_core::wire::tag::{Seen, Shown};
use hastmon_core::wire::way::Way;
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};

pub(super) use self::doors::Accepted;
use self::doors::Doors;
use self::places::{Places, Slot, Whose};
use self::strangers::{First, Strangers};
pub(super) use self::talk::Heard;
use self::talk::{Stream, TALK_TIME, converse, hear};
use super::News;
use super::metrics::http;
use super::sockets::Sockets;
use crate::net::{NetError, suit};
use crate::os::clock;
use crate::outbox::{Refused, outbox};
use crate::session::{Session, refuse};
use crate::ways::{CallError, Closing, Joined, Kept, Line};

/// The maximum number of unsent replies to a peer. A peer sends one request per heartbeat, so one this far behind is
/// lost anyway.
const MAX_UNSENT: usize = 16;
/// The limit on a link shared by all resources, where one step may produce a thousand small replies.
const MAX_UNSENT_SHARED: usize = 2048;

/// A connection whose request is being handled by the core.
#[derive(Debug)]
struct Open {
    stream: Stream,
    slot: Slot,
    /// Protocol 1 only: the first message.
    hello: Option<List>,
}

/// All inbound connections.
#[derive(Debug)]
pub(super) struct Callers {
    news: mpsc::Sender<News>,
    next: u64,
    /// The connections whose request is being handled by the core.
    open: HashMap<ConnId, Open>,
    /// The established connections of protocol 1.
    kept: HashMap<ConnId, Kept>,
    pub(super) closing: Closing,
    /// The protocol 1 connections that use several network paths.
    joined: Joined,
    doors: Doors,
    places: Places,
    strangers: Strangers,
    /// First messages that have already authenticated a peer, to detect replays.
    seen: Seen,
}

impl Callers {
    /// `descriptors` is the process's descriptor limit; `None` means unlimited.
    pub(super) fn new(news: mpsc::Sender<News>, sockets: Sockets, descriptors: Option<u64>) -> Self {
        Self {
            next: 0,
            open: HashMap::new(),
            kept: HashMap::new(),
            closing: Closing::default(),
            joined: Joined::new(TALK_TIME),
            doors: Doors::open(sockets, news.clone()),
            places: Places::new(descriptors),
            strangers: Strangers::new(news.clone()),
            seen: Seen::default(),
            news,
        }
    }

    /// The sockets in use.
    pub(super) fn sockets(&self) -> Sockets {
        self.doors.sockets()
    }

    /// Switches to these sockets.
    pub(super) fn adopt(&mut self, sockets: Sockets) {
        self.doors.adopt(sockets);
    }

    /// Handles a new connection. An unknown client is closed without a reply, and before anything is read if no key is
    /// configured.
    pub(super) fn take_in(&mut self, daemon: &Daemon, accepted: Accepted) -> Option<Input> {
        let (stream, whose) = match accepted {
            Accepted::Metrics(stream) => {
                self.serve_metrics(stream);
                return None;
            }
            Accepted::Control(stream) => (Stream::Control(stream), Whose::Control),
            Accepted::Network(stream, peer) if daemon.knows(peer.ip()) => {
                (Stream::Network(stream), Whose::Address(peer.ip().to_canonical()))
            }
            Accepted::Network(stream, peer) => return self.hear_unknown(daemon, stream, peer),
            Accepted::Unknown(stream, peer, first) => return self.judge_unknown(daemon, stream, peer, first),
        };
        let (conn, slot) = match self.place(daemon, &whose) {
            Ok(placed) => placed,
            Err(why) => return whose.address().map(|address| Input::Refused(address, why)),
        };
        let news = self.news.clone();
        tokio::task::spawn_local(async move { news.send(News::Heard(hear(stream, slot, conn).await)).await });
        None
    }

    /// Allocates an ID and a slot for a connection, or says why there is none. Unauthenticated clients get only the
    /// remaining descriptors.
    fn place(&mut self, daemon: &Daemon, whose: &Whose) -> Result<(ConnId, Slot), String> {
        let slot = self.places.take(whose, daemon.resources().len())?;
        self.strangers.keep_within(self.places.spare());
        self.next += 1;
        Ok((ConnId(self.next), slot))
    }

    /// Handles a connection from an address that is not in the configuration.
    fn hear_unknown(&mut self, daemon: &Daemon, stream: TcpStream, peer: SocketAddr) -> Option<Input> {
        match daemon.has_keys().then(|| self.strangers.hear(stream, peer, self.places.spare())) {
            Some(First::Said(stream, first)) => self.judge_unknown(daemon, stream, peer, first),
            Some(First::Awaited) => None,
            Some(First::SentAway) | None => Some(Input::Stranger(peer.ip().to_canonical())),
        }
    }

    /// Treats an unknown client like a known one if its first message proves a key.
    fn judge_unknown(&mut self, daemon: &Daemon, stream: TcpStream, peer: SocketAddr, first: List) -> Option<Input> {
        let address = peer.ip().to_canonical();
        let shown = daemon.shown_by(&first, &mut self.seen);
        if shown == Shown::NoTagYet {
            return self.strangers.expect_again(address);
        }
        self.strangers.expect_no_more(address);
        let Shown::Key(node) = shown else { return Some(Input::Stranger(address)) };
        let (conn, slot) = match self.place(daemon, &Whose::Node(address, node)) {
            Ok(placed) => placed,
            Err(why) => return Some(Input::Refused(address, why)),
        };
        let local = suit(&stream).and_then(|()| stream.local_addr()).ok()?;
        let message = Ok((Version::V1, first, Stream::Network(stream), slot));
        self.understand(Heard { conn, caller: Caller::Network { peer, local }, message })
    }

    /// Serves the metrics to any client that reaches the address, a few at a time.
    fn serve_metrics(&self, stream: TcpStream) {
        let Some(collector) = self.places.for_collector() else { return };
        let news = self.news.clone();
        tokio::task::spawn_local(async move {
            http::serve(stream, async || {
                let (collector, text) = oneshot::channel();
                let _ = news.send(News::Scrape(collector)).await;
                text.await.ok()
            })
            .await;
            drop(collector);
        });
    }

    /// Converts a first message into an input for the core.
    pub(super) fn understand(&mut self, heard: Heard) -> Option<Input> {
        let Heard { conn, caller, message } = heard;
        match (message, caller) {
            (Ok((Version::V1, message, stream, slot)), caller) => {
                if let Some(way) = Way::of(&message).filter(|way| self.joined.is_for(*way)) {
                    if let Stream::Network(stream) = stream {
                        self.joined.take_in(way, stream, message, Box::new(slot));
                    }
                    return None;
                }
                let hello = Some(message.clone());
                self.open.insert(conn, Open { stream, slot, hello });
                Some(Input::Hello { conn, caller, message })
            }
            (Ok((Version::V0, message, stream, slot)), _) => {
                self.open.insert(conn, Open { stream, slot, hello: None });
                let mut random = [0; 16];
                // No token is safe without randomness, so the client must retry.
                if getrandom::fill(&mut random).is_err() {
                    self.close(conn);
                    return None;
                }
                Some(Input::Message { conn, caller, message, unix_now_s: clock::unix_time_s(), random })
            }
            (Err(Some(why)), Caller::Network { peer, .. }) => Some(Input::Refused(peer.ip().to_canonical(), why)),
            (Err(_), _) => None,
        }
    }

    pub(super) fn reply(&mut self, conn: ConnId, message: List, keep: bool) {
        let Some(Open { mut stream, slot, hello }) = self.open.remove(&conn) else { return };
        if keep {
            // This reply is a few bytes on a new connection. If they do not fit, the peer is misbehaving.
            if stream.try_send(&message) {
                self.open.insert(conn, Open { stream, slot, hello });
            }
            return;
        }
        let news = self.news.clone();
        tokio::task::spawn_local(async move {
            if let (Stream::Network(stream), true) = (&mut stream, hello.is_some()) {
                let _ = tokio::time::timeout(TALK_TIME, refuse(stream, message)).await;
                return;
            }
            // A client that does not read its reply in time loses it.
            let sent = tokio::time::timeout(TALK_TIME, stream.send(&message)).await;
            if let (Ok(Err(NetError::TooLarge(error))), Some(address)) = (sent, slot.address) {
                let why = format!("its answer would be {error}: it has to ask for less at once");
                let _ = news.send(News::Input(Input::Refused(address, why))).await;
            }
            drop(slot);
        });
    }

    pub(super) fn close(&mut self, conn: ConnId) {
        self.open.remove(&conn);
        self.kept.remove(&conn).into_iter().for_each(|kept| self.closing.add(kept));
        self.forget(conn);
    }

    /// Continues the connection with protocol 1, if the peer proves that it has the key.
    pub(super) fn welcome(&mut self, conn: ConnId, answer: List, key: Option<Key>) {
        let Some(Open { stream: Stream::Network(stream), slot, hello: Some(hello) }) = self.open.remove(&conn) else {
            return;
        };
        let (outbox, unsent) = outbox(if first_session(&hello).is_some() { MAX_UNSENT_SHARED } else { MAX_UNSENT });
        let news = self.news.clone();
        let mut slot = Some(slot);
        // Boxed, so that the handshake's memory is not kept for the life of the connection.
        let opened: Pin<Box<dyn Future<Output = Result<Line, CallError>>>> = match Way::of(&hello) {
            Some(way) => {
                let bundle = self.joined.begin(conn, way, hello.clone(), answer, key);
                self.joined.take_in(way, stream, hello, Box::new(slot.take()));
                Box::pin(bundle.first())
            }
            None => Box::pin(async move {
                let session = Session::answer(stream, &hello, answer, key.as_ref()).await?;
                Ok(Line::One(session))
            }),
        };
        let task = tokio::task::spawn_local(async move {
            let _slot = slot;
            let why = match tokio::time::timeout(TALK_TIME, opened).await {
                Ok(Ok(line)) => {
                    let _ = news.send(News::Input(Input::Proved(conn, line.theirs()))).await;
                    converse(conn, line, unsent, &news).await
                }
                Ok(Err(error)) => Some(error.to_string()),
                Err(_) => Some(format!("its handshake is not over after {TALK_TIME:?}")),
            };
            let _ = news.send(News::Input(Input::Gone { conn, why })).await;
        });
        self.kept.insert(conn, Kept::new(task, outbox));
    }

    /// Sends a message on a protocol 1 connection. Returns `true` if the connection is dropped because the peer does
    /// not read.
    pub(super) fn tell(&mut self, conn: ConnId, message: List) -> bool {
        let Some(kept) = self.kept.get(&conn) else { return false };
        let is_lost = kept.outbox.put(message) == Err(Refused::Full);
        if is_lost {
            self.forget(conn);
        }
        is_lost
    }

    /// Forgets a protocol 1 connection that has ended.
    pub(super) fn forget(&mut self, conn: ConnId) {
        self.kept.remove(&conn);
        self.joined.forget(conn);
    }

    /// Takes the two connections of a legacy primary; `None` if one is gone.
    pub(super) fn hand_over(&mut self, asks: ConnId, answers: ConnId) -> Option<[TcpStream; 2]> {
        let [asks, answers] = [asks, answers].map(|conn| self.open.remove(&conn));
        let (Stream::Network(asks), Stream::Network(answers)) = (asks?.stream, answers?.stream) else { return None };
        Some([asks, answers])
    }
}
