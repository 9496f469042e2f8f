//! The server side of multipath links. Further connections of a link that the core has accepted join that link, without
//! involving the core.

use std::any::Any;
use std::collections::HashMap;
use std::time::Duration;

use hastmon_core::config::Key;
use hastmon_core::daemon::ConnId;
use hastmon_core::wire::nv::List;
use hastmon_core::wire::way::Way;
use tokio::net::TcpStream;

use super::{Bundle, CallError, Door, News};
use crate::net::NetError;
use crate::session::{Session, refuse};

/// The accepted multipath links, by the random number that each client chose.
#[derive(Debug)]
pub(crate) struct Joined {
    /// The timeout of a handshake.
    limit: Duration,
    links: HashMap<u64, Link>,
    numbers: HashMap<ConnId, u64>,
}

/// An accepted link. Each further path gets the same answer as the first, and must prove the same key.
#[derive(Debug)]
struct Link {
    door: Door,
    hello: List,
    answer: List,
    key: Option<Key>,
}

impl Joined {
    pub(crate) fn new(limit: Duration) -> Self {
        Self { limit, links: HashMap::new(), numbers: HashMap::new() }
    }

    /// Registers a link that the core has accepted.
    pub(crate) fn begin(&mut self, conn: ConnId, way: Way, hello: List, answer: List, key: Option<Key>) -> Bundle {
        let (bundle, door) = Bundle::answering();
        self.links.insert(way.link, Link { door, hello, answer: Way::welcome(answer), key });
        self.numbers.insert(conn, way.link);
        bundle
    }

    /// Whether a first message belongs to an accepted link, or asks to join an existing one.
    pub(crate) fn is_for(&self, way: Way) -> bool {
        way.joins || self.links.contains_key(&way.link)
    }

    /// Answers a path's handshake and passes it to its link. `held` is dropped together with the path.
    pub(crate) fn take_in(&self, way: Way, stream: TcpStream, hello: List, held: Box<dyn Any>) {
        let limit = self.limit;
        let is_same = |link: &&Link| ["node", "resource"].iter().all(|name| link.hello.str(name) == hello.str(name));
        let Some(link) = self.links.get(&way.link).filter(is_same) else {
            tokio::task::spawn_local(async move {
                let why = List::new().with_str("errmsg", "this link is over: begin a new one");
                let _ = tokio::time::timeout(limit, refuse(stream, why)).await;
                drop(held);
            });
            return;
        };
        let (door, answer, key) = (link.door.clone(), link.answer.clone(), link.key.clone());
        tokio::task::spawn_local(async move {
            let answered = Session::answer(stream, &hello, answer, key.as_ref());
            let answered = match tokio::time::timeout(limit, Box::pin(answered)).await {
                Ok(answered) => answered.map_err(CallError::from),
                Err(_) => Err(NetError::Timeout(limit).into()),
            };
            let number = usize::from(way.number);
            let _ = door
                .send(match answered {
                    Ok(session) => News::Joined(number, session, held),
                    Err(error) => News::NotReached(number, error),
                })
                .await;
        });
    }

    /// Forgets the link of a connection that has ended.
    pub(crate) fn forget(&mut self, conn: ConnId) {
        self.numbers.remove(&conn).map(|number| self.links.remove(&number));
    }
}
