//! Callers at addresses that are not in the file, until their first message has shown that they have a key. Holds the limits on them; says nothing to
//! any of them, and never judges a message.

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use hastmon_core::daemon::Input;
use hastmon_core::wire::frame::Version;
use hastmon_core::wire::nv::List;
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};

use super::doors::Accepted;
use crate::daemon::News;
use crate::net::MessageReader;

/// Those whose first message is waited for at once. A node sends it as soon as it is connected, and needs no place when it is there already.
const MAX_WAITING: usize = 64;
/// Bytes in their first message: enough for that of a resource with as many nodes as there may be, each with a name as long as a host's.
const FIRST_LIMIT: usize = 8 << 10;
/// How long it is waited for: enough for a packet that is lost and sent again.
const FIRST_TIME: Duration = Duration::from_secs(2);
/// Addresses from which a second attempt is expected at once: more than a cluster has. Further ones are told of without that patience.
const MAX_EXPECTED: usize = 64;
/// How long it is expected: the time for its first message, and as much to connect.
const SECOND_TIME: Duration = Duration::from_secs(4);

/// All of them.
#[derive(Debug)]
pub(super) struct Strangers {
    news: mpsc::Sender<News>,
    /// The oldest first. Whose sender is dropped is sent away.
    waiting: Vec<(IpAddr, oneshot::Sender<()>)>,
    /// These are told of unless their sender is dropped in time.
    expected: HashMap<IpAddr, oneshot::Sender<()>>,
}

/// What has come of a caller so far.
pub(super) enum First {
    Said(TcpStream, List),
    /// The loop hears of it later.
    Awaited,
    /// It is no node, or there is no place.
    SentAway,
}

impl Strangers {
    pub(super) fn new(news: mpsc::Sender<News>) -> Self {
        Self { news, waiting: Vec::new(), expected: HashMap::new() }
    }

    /// Reads a first message of protocol 1. `spare`: descriptors that known callers could have, and do not use.
    pub(super) fn hear(&mut self, mut stream: TcpStream, peer: SocketAddr, spare: usize) -> First {
        let mut reader = MessageReader::taking(&[Version::V1], FIRST_LIMIT);
        // Of a thousand workers that are accepted in a row none takes the place of another.
        match reader.next_at_once(&stream) {
            Ok(Some(message)) => return First::Said(stream, message),
            Ok(None) if spare > 0 => {}
            Ok(None) | Err(_) => return First::SentAway,
        }
        self.keep_within(spare.min(MAX_WAITING) - 1);
        let (address, news) = (peer.ip().to_canonical(), self.news.clone());
        let (place, mut lost) = oneshot::channel();
        self.waiting.push((address, place));
        tokio::task::spawn_local(async move {
            let message = tokio::select! {
                biased;
                message = tokio::time::timeout(FIRST_TIME, reader.next(&mut stream)) => message.ok().and_then(Result::ok),
                _ = &mut lost => None,
            };
            let told = match message {
                Some(message) => News::Accepted(Accepted::Unknown(stream, peer, message)),
                None => {
                    drop(stream);
                    News::Input(Input::Stranger(address))
                }
            };
            let _ = news.send(told).await;
        });
        First::Awaited
    }

    /// Sends away until so many are left: each time the oldest of the address that has most. So a crowd that says nothing keeps no node out.
    pub(super) fn keep_within(&mut self, most: usize) {
        self.waiting.retain(|(_, place)| !place.is_closed());
        while self.waiting.len() > most {
            let mut counts = BTreeMap::<IpAddr, usize>::new();
            self.waiting.iter().for_each(|(address, _)| *counts.entry(*address).or_default() += 1);
            let largest = counts.values().max();
            let oldest = self.waiting.iter().position(|(address, _)| counts.get(address) == largest);
            self.waiting.remove(oldest.unwrap_or_default());
        }
    }

    /// A first attempt was closed. It is told of only if no second one follows: each connection of a node begins like that.
    pub(super) fn expect_again(&mut self, address: IpAddr) -> Option<Input> {
        self.expected.retain(|_, patience| !patience.is_closed());
        if self.expected.contains_key(&address) {
            return None;
        }
        if self.expected.len() >= MAX_EXPECTED {
            return Some(Input::Stranger(address));
        }
        let (patience, mut has_come) = oneshot::channel();
        self.expected.insert(address, patience);
        let news = self.news.clone();
        tokio::task::spawn_local(async move {
            if tokio::time::timeout(SECOND_TIME, &mut has_come).await.is_err() {
                let _ = news.send(News::Input(Input::Stranger(address))).await;
            }
        });
        None
    }

    /// The second attempt has come.
    pub(super) fn expect_no_more(&mut self, address: IpAddr) {
        self.expected.remove(&address);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_of_the_address_with_most_connections_gives_way() {
        let mut strangers = Strangers::new(mpsc::channel(1).0);
        let mut callers = [1, 2, 2, 2, 3].map(|last| {
            let (place, lost) = oneshot::channel();
            strangers.waiting.push((IpAddr::from([192, 0, 2, last]), place));
            lost
        });
        let mut left_within = |most| {
            strangers.keep_within(most);
            callers.each_mut().map(|lost| lost.try_recv() == Err(oneshot::error::TryRecvError::Empty))
        };
        assert_eq!(left_within(5), [true; 5]);
        assert_eq!(left_within(3), [true, false, false, true, true]);
        assert_eq!(left_within(2), [false, false, false, true, true]);
        assert_eq!(left_within(0), [false; 5]);
    }
}
