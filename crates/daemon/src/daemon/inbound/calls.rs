//! The connections of calls: requests whose reply comes from a task, and requests of operators on other nodes.

use std::any::Any;
use std::time::Duration;

use hastmon_core::config::Key;
use hastmon_core::node::{ConnId, Input, RemoteOperator};
use hastmon_core::pause::sanitize_operator;
use hastmon_core::wire::CONTROL_LIMIT;
use hastmon_core::wire::nv::List;
use hastmon_host::cluster::incoming::{Call, Caller};
use hastmon_host::cluster::transfer::{self, CONTROL, KEEPALIVE, PIECE};
use hastmon_host::net::multipath::PeerLink;
use hastmon_host::net::secure::Session;
use hastmon_host::os::task::spawn_local;
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::connection::{CLIENT_TIMEOUT, ClientStream};
use super::{InboundConnections, PendingRequest};
use crate::daemon::LoopEvent;

/// The time for a whole request, which may hold a large configuration.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

impl InboundConnections {
    /// Returns the sender for the reply to a local client.
    pub(in crate::daemon) fn reply_later(&mut self, conn: ConnId) -> Option<oneshot::Sender<List>> {
        let PendingRequest { mut stream, slot, .. } = self.open.remove(&conn)?;
        let (sender, reply) = oneshot::channel();
        spawn_local(async move {
            if let Ok(reply) = reply.await {
                let _ = timeout(CLIENT_TIMEOUT, stream.send(&reply)).await;
            }
            drop(slot);
        });
        Some(sender)
    }

    /// Returns the connection on which the core answers a call.
    pub(in crate::daemon) fn await_reply(&mut self, reply: oneshot::Sender<List>) -> ConnId {
        self.calls.retain(|_, reply| !reply.is_closed());
        self.last_id += 1;
        self.calls.insert(ConnId(self.last_id), reply);
        ConnId(self.last_id)
    }

    /// Takes a peer's connection with its first message. It counts against the limits until the last value is dropped.
    pub(in crate::daemon) fn take_connection(&mut self, conn: ConnId) -> Option<(TcpStream, List, Box<dyn Any>)> {
        let PendingRequest { stream: ClientStream::Network(stream), slot, hello } = self.open.remove(&conn)? else {
            return None;
        };
        Some((stream, hello?, Box::new(slot)))
    }

    /// Serves one request of another node, once that node has proved that it has the key.
    pub(in crate::daemon) fn serve_remote(&mut self, conn: ConnId, me: &str, from: RemoteOperator, key: Option<Key>) {
        let Some(PendingRequest { stream: ClientStream::Network(stream), slot, hello: Some(hello) }) =
            self.open.remove(&conn)
        else {
            return;
        };
        let (answer, to_loop) = (List::new().with_flag(CONTROL, true).with_str("node", me), self.to_loop.clone());
        spawn_local(async move {
            match (timeout(CLIENT_TIMEOUT, Session::answer(stream, &hello, answer, key.as_ref())).await, slot.address) {
                (Ok(Ok(session)), _) => _ = serve(PeerLink::Single(session), from, &to_loop).await,
                (Ok(Err(error)), Some(address)) if error.secrets_differ() => {
                    let _ = to_loop.send(LoopEvent::Input(Input::Refused(address, error.to_string()))).await;
                }
                // A node connects at all addresses and keeps only one connection.
                _ => {}
            }
            drop(slot);
        });
    }
}

async fn serve(mut link: PeerLink, from: RemoteOperator, to_loop: &mpsc::Sender<LoopEvent>) -> Option<()> {
    let limit = if from.has_secret { CONTROL_LIMIT } else { PIECE };
    let request = timeout(REQUEST_TIMEOUT, transfer::receive(&mut link, limit)).await.ok()?.ok()?;
    let caller = Caller::Remote(RemoteOperator { by: sanitize_operator(request.str("by")?), ..from });
    let (message, (reply, mut pending)) = (List::decode(request.u8s("message")?).ok()?, oneshot::channel());
    to_loop.send(LoopEvent::Call(Box::new(Call { caller, message, reply }))).await.ok()?;
    let reply = loop {
        match timeout(KEEPALIVE, &mut pending).await {
            Ok(reply) => break reply.ok()?,
            Err(_) => transfer::send_one(&mut link, &List::new()).await.ok()?,
        }
    };
    transfer::send(&mut link, &reply).await.ok()?;
    link.close().await;
    Some(())
}
