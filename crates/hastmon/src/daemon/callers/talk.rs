//! I/O on one inbound connection: the first message, the reply, and a peer's later messages. Does not interpret any
//! message.

use std::time::Duration;

use hastmon_core::daemon::{Caller, ConnId, Input, Operator};
use hastmon_core::wire::frame::{self, CONTROL_LIMIT, NETWORK_LIMIT, Version};
use hastmon_core::wire::nv::List;
use tokio::net::{TcpStream, UnixStream};
use tokio::sync::mpsc;

use super::places::Slot;
use crate::daemon::News;
use crate::net::{MessageReader, NetError, send, suit};
use crate::outbox::Unsent;
use crate::session::SessionError;
use crate::ways::{self, Line};

/// The time within which a client must send its request, and within which it must read the reply.
pub(super) const TALK_TIME: Duration = Duration::from_secs(5);

/// A connection whose first message has been read, or could not be.
#[derive(Debug)]
pub(in crate::daemon) struct Heard {
    pub(super) conn: ConnId,
    pub(super) caller: Caller,
    /// The message with its connection. `Err(None)` means that the client closed without sending, which is harmless.
    pub(super) message: Result<(Version, List, Stream, Slot), Option<String>>,
}

#[derive(Debug)]
pub(super) enum Stream {
    Network(TcpStream),
    Control(UnixStream),
}

impl Stream {
    pub(super) async fn send(&mut self, message: &List) -> Result<(), NetError> {
        match self {
            Self::Network(stream) => send(stream, message, NETWORK_LIMIT).await,
            Self::Control(stream) => send(stream, message, CONTROL_LIMIT).await,
        }
    }

    pub(super) fn try_send(&self, message: &List) -> bool {
        let Ok(bytes) = frame::encode(Version::V0, message, NETWORK_LIMIT) else { return false };
        let sent = match self {
            Self::Network(stream) => stream.try_write(&bytes),
            Self::Control(stream) => stream.try_write(&bytes),
        };
        sent.is_ok_and(|sent| sent == bytes.len())
    }
}

pub(super) async fn hear(mut stream: Stream, slot: Slot, conn: ConnId) -> Heard {
    let (caller, message) = match &mut stream {
        Stream::Control(stream) => {
            let mut reader = MessageReader::new(CONTROL_LIMIT);
            let operator = stream
                .peer_cred()
                .ok()
                .map(|peer| Operator { uid: peer.uid(), pid: peer.pid().and_then(|pid| u32::try_from(pid).ok()) });
            (Caller::ControlSocket(operator), tokio::time::timeout(TALK_TIME, reader.next_with_version(stream)).await)
        }
        Stream::Network(stream) => match (stream.peer_addr(), stream.local_addr(), suit(stream)) {
            (Ok(peer), Ok(local), Ok(())) => {
                let mut reader = MessageReader::taking(&[Version::V0, Version::V1], NETWORK_LIMIT);
                let said = tokio::time::timeout(TALK_TIME, reader.next_with_version(stream)).await;
                (Caller::Network { peer, local }, said)
            }
            // The client disconnected before anything was read.
            _ => (Caller::ControlSocket(None), Ok(Err(NetError::Closed))),
        },
    };
    let message = match message {
        Ok(Ok((version, message))) => Ok((version, message, stream, slot)),
        Ok(Err(NetError::Closed)) => Err(None),
        Ok(Err(error)) => Err(Some(error.to_string())),
        Err(_) => Err(Some(format!("no whole message for {TALK_TIME:?}"))),
    };
    Heard { conn, caller, message }
}

/// Exchanges messages with a peer until the link ends. Returns the reason, if it is worth logging.
pub(super) async fn converse(
    conn: ConnId,
    line: Line,
    unsent: Unsent<List>,
    news: &mpsc::Sender<News>,
) -> Option<String> {
    let hear = async |heard| {
        // Path events are reported by the connecting side. Reserve queue space first: a waiting task keeps memory for
        // all that it holds, and there is one task per resource and node.
        if let ways::Heard::Message(message) = heard
            && let Ok(room) = news.reserve().await
        {
            room.send(News::Input(Input::Said(conn, message)));
        }
        Ok(())
    };
    // A peer closing the connection does not need its own log line.
    let is_worth_telling =
        |error: &SessionError| !matches!(error, SessionError::Net(NetError::Closed | NetError::Io(_)));
    line.converse(unsent, hear).await.filter(is_worth_telling).map(|error| error.to_string())
}
