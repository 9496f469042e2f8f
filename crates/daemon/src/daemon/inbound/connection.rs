//! I/O on one inbound connection: the first message, the reply, and a peer's later messages. Does not interpret any
//! message.

use std::time::Duration;

use hastmon_core::node::{Client, ConnId, Input, Operator};
use hastmon_core::wire::frame::{self, CONTROL_LIMIT, NETWORK_LIMIT, Version};
use hastmon_core::wire::nv::List;
use hastmon_host::net::multipath::{self, PeerLink};
use hastmon_host::net::outbox::OutboxReceiver;
use hastmon_host::net::secure::SessionError;
use hastmon_host::net::{MessageReader, NetError, configure_stream, send};
use tokio::net::{TcpStream, UnixStream};
use tokio::sync::mpsc;

use super::limits::ConnectionSlot;
use crate::daemon::LoopEvent;

/// The time within which a client must send its request, and within which it must read the reply.
pub(super) const CLIENT_TIMEOUT: Duration = Duration::from_secs(5);

/// A connection whose first message has been read, or could not be.
#[derive(Debug)]
pub(in crate::daemon) struct FirstMessage {
    pub(super) conn: ConnId,
    pub(super) client: Client,
    /// The message with its connection. `Err(None)` means that the client closed without sending, which is harmless.
    pub(super) message: Result<(Version, List, ClientStream, ConnectionSlot), Option<String>>,
}

#[derive(Debug)]
pub(super) enum ClientStream {
    Network(TcpStream),
    Control(UnixStream),
}

impl ClientStream {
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

pub(super) async fn read_first_message(mut stream: ClientStream, slot: ConnectionSlot, conn: ConnId) -> FirstMessage {
    let (client, message) = match &mut stream {
        ClientStream::Control(stream) => {
            let mut reader = MessageReader::new(if slot.is_reader { NETWORK_LIMIT } else { CONTROL_LIMIT });
            let operator = stream
                .peer_cred()
                .ok()
                .map(|peer| Operator { uid: peer.uid(), pid: peer.pid().and_then(|pid| u32::try_from(pid).ok()) });
            (
                Client::ControlSocket(operator),
                tokio::time::timeout(CLIENT_TIMEOUT, reader.next_with_version(stream)).await,
            )
        }
        ClientStream::Network(stream) => match (stream.peer_addr(), stream.local_addr(), configure_stream(stream)) {
            (Ok(peer), Ok(local), Ok(())) => {
                let mut reader = MessageReader::with_versions(&[Version::V0, Version::V1], NETWORK_LIMIT);
                let received = tokio::time::timeout(CLIENT_TIMEOUT, reader.next_with_version(stream)).await;
                (Client::Network { peer, local }, received)
            }
            // The client disconnected before anything was read.
            _ => (Client::ControlSocket(None), Ok(Err(NetError::Closed))),
        },
    };
    let message = match message {
        Ok(Ok((version, message))) => Ok((version, message, stream, slot)),
        Ok(Err(NetError::Closed)) => Err(None),
        Ok(Err(error)) => Err(Some(error.to_string())),
        Err(_) => Err(Some(format!("no complete message for {CLIENT_TIMEOUT:?}"))),
    };
    FirstMessage { conn, client, message }
}

/// Exchanges messages with a peer until the link ends. Returns the reason, if it is worth logging.
pub(super) async fn run_link(
    conn: ConnId,
    line: PeerLink,
    unsent: OutboxReceiver<List>,
    to_loop: &mpsc::Sender<LoopEvent>,
) -> Option<String> {
    let on_receive = async |received| {
        // Path events are reported by the connecting side. Reserve queue space first: a waiting task keeps memory for
        // all that it holds, and there is one task per resource and node.
        if let multipath::LinkEvent::Message(message) = received
            && let Ok(permit) = to_loop.reserve().await
        {
            permit.send(LoopEvent::Input(Input::PeerMessage(conn, message)));
        }
        Ok(())
    };
    // A peer closing the connection does not need its own log line.
    let is_worth_logging =
        |error: &SessionError| !matches!(error, SessionError::Net(NetError::Closed | NetError::Io(_)));
    line.run(unsent, on_receive).await.filter(is_worth_logging).map(|error| error.to_string())
}
