//! Clients at addresses that are not in the configuration, until their first message proves a key. Enforces the limits
//! on them, but sends them nothing and does not verify messages.

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use hastmon_core::node::Input;
use hastmon_core::wire::frame::Version;
use hastmon_core::wire::nv::List;
use hastmon_host::net::MessageReader;
use hastmon_host::os::task::spawn_local;
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};

use super::listeners::Accepted;
use crate::daemon::LoopEvent;

/// The maximum number of clients whose first message is awaited. A node sends it right after connecting, and needs no
/// slot if it has already arrived.
const MAX_WAITING: usize = 64;
/// The size limit of the first message, in bytes. Enough for a resource with the maximum number of nodes with the
/// longest host names.
const MAX_FIRST_MESSAGE: usize = 8 << 10;
/// The timeout for the first message. Enough for one retransmitted packet.
const FIRST_MESSAGE_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of addresses from which a second attempt is expected; more than a cluster has. Further ones are
/// reported at once.
const MAX_EXPECTED: usize = 64;
/// The timeout for the second attempt: the time for its first message, and as much to connect.
const RETRY_TIMEOUT: Duration = Duration::from_secs(4);

/// All unauthenticated clients.
#[derive(Debug)]
pub(super) struct Unauthenticated {
    to_loop: mpsc::Sender<LoopEvent>,
    /// The clients whose first message is awaited, oldest first. Dropping a sender closes its connection.
    waiting: Vec<(IpAddr, oneshot::Sender<()>)>,
    /// The addresses that are reported as unknown unless their sender is dropped in time.
    expected: HashMap<IpAddr, oneshot::Sender<()>>,
}

/// The outcome of trying to read a client's first message.
pub(super) enum FirstRead {
    Received(TcpStream, List),
    /// The message has not arrived yet, and goes to the main loop later.
    Pending,
    /// The client is not a node, or there is no free slot.
    Rejected,
}

impl Unauthenticated {
    pub(super) fn new(to_loop: mpsc::Sender<LoopEvent>) -> Self {
        Self { to_loop, waiting: Vec::new(), expected: HashMap::new() }
    }

    /// Reads a first message of protocol 1. `spare` is the number of descriptors that known clients leave unused.
    pub(super) fn read_first(&mut self, mut stream: TcpStream, peer: SocketAddr, spare: usize) -> FirstRead {
        let mut reader = MessageReader::with_versions(&[Version::V1], MAX_FIRST_MESSAGE);
        // Read a message that has already arrived without taking a slot, so that a burst of connections does not evict
        // any.
        match reader.try_next(&stream) {
            Ok(Some(message)) => return FirstRead::Received(stream, message),
            Ok(None) if spare > 0 => {}
            Ok(None) | Err(_) => return FirstRead::Rejected,
        }
        self.keep_within(spare.min(MAX_WAITING) - 1);
        let (address, to_loop) = (peer.ip().to_canonical(), self.to_loop.clone());
        let (slot, mut lost) = oneshot::channel();
        self.waiting.push((address, slot));
        spawn_local(async move {
            let message = tokio::select! {
                biased;
                message = tokio::time::timeout(FIRST_MESSAGE_TIMEOUT, reader.next(&mut stream)) => message.ok().and_then(Result::ok),
                _ = &mut lost => None,
            };
            let event = match message {
                Some(message) => LoopEvent::Accepted(Accepted::Unknown(stream, peer, message)),
                None => {
                    drop(stream);
                    LoopEvent::Input(Input::UnknownClient(address))
                }
            };
            let _ = to_loop.send(event).await;
        });
        FirstRead::Pending
    }

    /// Closes connections until at most `most` remain, each time the oldest of the address with the most. A flood of
    /// silent connections therefore cannot lock a node out.
    pub(super) fn keep_within(&mut self, most: usize) {
        self.waiting.retain(|(_, slot)| !slot.is_closed());
        while self.waiting.len() > most {
            let mut counts = BTreeMap::<IpAddr, usize>::new();
            self.waiting.iter().for_each(|(address, _)| *counts.entry(*address).or_default() += 1);
            let largest = counts.values().max();
            let oldest = self.waiting.iter().position(|(address, _)| counts.get(address) == largest);
            self.waiting.remove(oldest.unwrap_or_default());
        }
    }

    /// Records a closed first attempt. It is reported only if no second one follows, because every connection of a node
    /// begins this way.
    pub(super) fn expect_retry(&mut self, address: IpAddr) -> Option<Input> {
        self.expected.retain(|_, cancel| !cancel.is_closed());
        if self.expected.contains_key(&address) {
            return None;
        }
        if self.expected.len() >= MAX_EXPECTED {
            return Some(Input::UnknownClient(address));
        }
        let (cancel, mut has_come) = oneshot::channel();
        self.expected.insert(address, cancel);
        let to_loop = self.to_loop.clone();
        spawn_local(async move {
            if tokio::time::timeout(RETRY_TIMEOUT, &mut has_come).await.is_err() {
                let _ = to_loop.send(LoopEvent::Input(Input::UnknownClient(address))).await;
            }
        });
        None
    }

    /// Records that the second attempt has arrived.
    pub(super) fn on_retry(&mut self, address: IpAddr) {
        self.expected.remove(&address);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_connection_of_the_busiest_address_is_closed_first() {
        let mut pending = Unauthenticated::new(mpsc::channel(1).0);
        let mut clients = [1, 2, 2, 2, 3].map(|last| {
            let (slot, lost) = oneshot::channel();
            pending.waiting.push((IpAddr::from([192, 0, 2, last]), slot));
            lost
        });
        let mut left_within = |most| {
            pending.keep_within(most);
            clients.each_mut().map(|lost| lost.try_recv() == Err(oneshot::error::TryRecvError::Empty))
        };
        assert_eq!(left_within(5), [true; 5]);
        assert_eq!(left_within(3), [true, false, false, true, true]);
        assert_eq!(left_within(2), [false, false, false, true, true]);
        assert_eq!(left_within(0), [false; 5]);
    }
}
