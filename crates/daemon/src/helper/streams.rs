//! A replica helper's side of its streams to other data nodes. It gets admitted connections from the daemon, over a
//! socket that arrives with the first byte of its input.

use std::io;
use std::net::TcpStream;
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use hastmon_host::net::stream::tunnel::End;
use hastmon_host::net::stream::{StreamKey, relay};
use hastmon_host::os::thread;
use hastmon_part::store::channel::{Channel, ConnectError, Exit, Services, Stream, Transport};
use serde::{Deserialize, Serialize};

use super::tunnel;
use crate::ipc::{self, BlockingChannel};

/// A helper's request for a connection. Its packet carries the socket for the [`Outcome`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Request {
    pub(crate) peer: String,
    #[serde(default)]
    pub(crate) is_tunnel: bool,
}

/// The key of a requested connection, which the packet carries, or why there is none.
pub(crate) type Outcome = Result<StreamKey, String>;

/// A connection that a peer has opened. The packet carries it.
#[derive(Serialize, Deserialize)]
pub(crate) struct Incoming {
    pub(crate) peer: String,
    pub(crate) key: StreamKey,
    #[serde(default)]
    pub(crate) is_tunnel: bool,
}

/// Creates this helper's channel. Call it before anything is read from the standard input.
pub(super) fn channel() -> io::Result<Channel> {
    let socket = ipc::take_attached(io::stdin().as_fd())?;
    let (transport, services) = (Arc::new(ViaDaemon(BlockingChannel::new(socket))), Services::default());
    let channel = Channel::new(transport.clone(), services.clone());
    thread::spawn("streams", move || transport.accept_all(&services))?;
    Ok(channel)
}

struct ViaDaemon(BlockingChannel);

impl ViaDaemon {
    fn accept_all(&self, services: &Services) {
        while let Ok(Some((Incoming { peer, key, is_tunnel }, mut descriptors))) = self.0.receive() {
            let (Some(connection), services) = (descriptors.pop(), services.clone()) else { continue };
            // After a failure the connection is closed, and the peer reports that.
            let _ = thread::spawn("stream", move || {
                if !is_tunnel {
                    let _ = relay::serve(&connection.into(), &key, peer, &services);
                } else if let Some(Exit { connect, replacement }) = services.exit()
                    && let Ok(local) = connect()
                {
                    let _ = tunnel::start(&peer, [local.into(), connection], key, End::Exit(replacement));
                }
            });
        }
    }

    fn request(&self, peer: &str, is_tunnel: bool) -> io::Result<(OwnedFd, StreamKey)> {
        let (ours, theirs) = ipc::socket_pair()?;
        let request = Request { peer: peer.to_owned(), is_tunnel };
        let lost = || io::Error::other("the daemon on this node has not opened the connection");
        self.0.send_with(&request, &[theirs.as_fd()]).map_err(|_| lost())?;
        drop(theirs);
        let (outcome, mut descriptors) = BlockingChannel::new(ours).receive::<Outcome>()?.ok_or_else(lost)?;
        let key = outcome.map_err(io::Error::other)?;
        Ok((descriptors.pop().ok_or_else(lost)?, key))
    }
}

impl Transport for ViaDaemon {
    fn carry(&self, peer: &str, local: TcpStream, patience: Duration) -> io::Result<()> {
        let (connection, key) = self.request(peer, true)?;
        tunnel::start(peer, [local.into(), connection], key, End::Entrance(patience))
    }

    fn connect(&self, peer: &str, service: &str) -> Result<Stream, ConnectError> {
        let (connection, key) =
            self.request(peer, false).map_err(|error| ConnectError::Unreachable(error.to_string()))?;
        match relay::open(connection.into(), &key, peer, service) {
            Ok(Some(stream)) => Ok(stream),
            Ok(None) => Err(ConnectError::NotListening),
            // A daemon closes an admitted connection if its helper is not running.
            Err(error) if matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset) => {
                Err(ConnectError::NotListening)
            }
            Err(error) => Err(ConnectError::Unreachable(relay::describe(&error))),
        }
    }
}
