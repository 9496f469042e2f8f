//! Nodes that call by several ways: further connections of a link that the core has welcomed go to that link, and the core hears nothing of them.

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

/// The links, by the numbers that their callers have drawn.
#[derive(Debug)]
pub(crate) struct Joined {
    /// How long a handshake may take.
    limit: Duration,
    links: HashMap<u64, Link>,
    numbers: HashMap<ConnId, u64>,
}

/// What each further way is answered, and must prove to have, as the first.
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

    /// A link that is welcome.
    pub(crate) fn begin(&mut self, conn: ConnId, way: Way, hello: List, answer: List, key: Option<Key>) -> Bundle {
        let (bundle, door) = Bundle::answering();
        self.links.insert(way.link, Link { door, hello, answer: Way::welcome(answer), key });
        self.numbers.insert(conn, way.link);
        bundle
    }

    /// Whether a first message belongs to a link that is welcome, or can belong to no other.
    pub(crate) fn is_for(&self, way: Way) -> bool {
        way.joins || self.links.contains_key(&way.link)
    }

    /// Answers a way, and passes it on to its link. `held` is dropped with it.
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

    /// The link of a connection is over.
    pub(crate) fn forget(&mut self, conn: ConnId) {
        self.numbers.remove(&conn).map(|number| self.links.remove(&number));
    }
}
