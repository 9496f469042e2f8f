//! The daemon's side of the streams between replica helpers: admits each connection, and hands it to the helper.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::AsFd as _;
use std::process::Command;
use std::rc::{Rc, Weak};

use hastmon_core::node::{Client, Daemon, Input};
use hastmon_core::wire::nv::List;
use hastmon_host::net::stream::admission::{AdmissionError, Admitted, DataPeer, Offers, STREAM};
use hastmon_host::os::task::spawn_local;
use tokio::process::ChildStdin;
use tokio::sync::mpsc;

use super::{LoopEvent, Shell};
use crate::helper::streams::{Incoming, Outcome, Request};
use crate::ipc::{self, Channel};

/// The name by which other nodes ask for the helper of a database.
pub(super) const DATABASE: &str = "database";
/// The name by which they ask for a tunnel to its server.
const TUNNEL: &str = "tunnel";

/// Identifies a replica helper in the same way on all nodes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct HelperId {
    resource: String,
    name: String,
}

/// An event of a helper for the main loop, which has the current addresses and secrets.
#[derive(Debug)]
pub(super) enum StreamEvent {
    /// The helper is being started, with the other end of this channel.
    Started(Channel),
    /// The helper requests a connection.
    Call { request: Request, reply: Channel },
    /// A connection from a peer has been admitted for the helper.
    Admitted { peer: String, admitted: Box<Admitted> },
}

#[derive(Default)]
pub(super) struct Streams {
    helpers: BTreeMap<HelperId, Weak<Channel>>,
    offers: Offers,
}

/// Gives the helper that `command` starts its streams, and returns its standard input. The helper reaches the helpers
/// with the same `resource` and `name` on other nodes.
pub(super) async fn attach(
    command: &mut Command,
    resource: &str,
    name: &str,
    to_loop: &mpsc::Sender<LoopEvent>,
) -> io::Result<ChildStdin> {
    let (ours, theirs) = ipc::pair()?;
    let input = ipc::attach_to_input(command, theirs.as_fd())?;
    let helper = HelperId { resource: resource.to_owned(), name: name.to_owned() };
    let _ = to_loop.send(LoopEvent::Stream(helper, StreamEvent::Started(ours))).await;
    ChildStdin::from_std(input.into())
}

impl Shell {
    pub(super) fn on_stream_event(&mut self, daemon: &Daemon, helper: HelperId, event: StreamEvent) -> Option<Input> {
        match event {
            StreamEvent::Started(channel) => {
                let channel = Rc::new(channel);
                self.streams.helpers.retain(|_, channel| channel.strong_count() > 0);
                self.streams.helpers.insert(helper.clone(), Rc::downgrade(&channel));
                spawn_local(forward_requests(helper, channel, self.to_loop.clone()));
            }
            StreamEvent::Call { request, reply } => {
                let peer = self.data_peer(daemon, &helper.resource, &request.peer);
                let name = if request.is_tunnel { TUNNEL.to_owned() } else { helper.name };
                spawn_local(async move {
                    // Sending fails only if the helper has exited.
                    let _ = match async { peer?.call(&name).await }.await {
                        Ok(made) => reply.try_send_with(&Outcome::Ok(made.key), &[made.connection.as_fd()]),
                        Err(error) => reply.try_send(&Outcome::Err(error.to_string())),
                    };
                });
            }
            StreamEvent::Admitted { peer, admitted } => {
                // Without a working helper the connection is closed, and the peer tries again.
                let channel = self.streams.helpers.get(&helper)?.upgrade()?;
                let incoming = Incoming { peer, key: admitted.key, is_tunnel: admitted.helper == TUNNEL };
                let _ = channel.try_send_with(&incoming, &[admitted.connection.as_fd()]);
            }
        }
        None
    }

    /// Handles a first message that concerns a stream, and returns any other input.
    pub(super) fn take_stream(&mut self, daemon: &Daemon, input: Input) -> Option<Input> {
        let Input::Hello { conn, client: Client::Network { peer: from, .. }, message } = &input else {
            return Some(input);
        };
        // The core refuses a caller that is no node of the resource, or asks for its tag.
        let caller = if message.flag(STREAM) { daemon.admit_operator(from.ip(), message) } else { None };
        let Some((caller, _)) = caller.filter(|(caller, _)| message.str("resource") == Some(&caller.resource)) else {
            return Some(input);
        };
        let (address, to_loop) = (from.ip().to_canonical(), self.to_loop.clone());
        let peer = match self.data_peer(daemon, &caller.resource, &caller.node) {
            Ok(peer) => peer,
            Err(error) => {
                self.inbound.reply(*conn, List::new().with_str("errmsg", &error.to_string()), false);
                return Some(Input::Refused(address, format!("request for the data of {}: {error}", caller.resource)));
            }
        };
        let (stream, first, slot) = self.inbound.take_connection(*conn)?;
        spawn_local(async move {
            let event = match peer.answer(stream, &first).await {
                Ok(Some(admitted)) => {
                    let name = if admitted.helper == TUNNEL { DATABASE } else { &admitted.helper };
                    let helper = HelperId { resource: caller.resource, name: name.to_owned() };
                    LoopEvent::Stream(helper, StreamEvent::Admitted { peer: caller.node, admitted: Box::new(admitted) })
                }
                Err(why @ AdmissionError::Unconfirmed(_)) => LoopEvent::Input(Input::Refused(address, why.to_string())),
                // The caller reports the other failures. It also drops its connections on the slower networks.
                Ok(None) | Err(_) => return,
            };
            let _ = to_loop.send(event).await;
            drop(slot);
        });
        None
    }

    fn data_peer(&self, daemon: &Daemon, resource: &str, node: &str) -> Result<DataPeer, AdmissionError> {
        let settings = daemon.resource(resource).ok_or_else(|| AdmissionError::NoDataNode(node.to_owned()))?.settings();
        let (me, dialer) = (settings.own_name(&daemon.config().node), self.links.dialer(&settings.own_addresses));
        DataPeer::new(settings, me, node, dialer, self.streams.offers.clone())
    }
}

/// Passes a helper's requests to the main loop, until the helper exits.
async fn forward_requests(helper: HelperId, channel: Rc<Channel>, to_loop: mpsc::Sender<LoopEvent>) {
    while let Ok(Some((request, mut descriptors))) = channel.receive().await {
        if let Some(Ok(reply)) = descriptors.pop().map(Channel::new) {
            let _ = to_loop.send(LoopEvent::Stream(helper.clone(), StreamEvent::Call { request, reply })).await;
        }
    }
}
