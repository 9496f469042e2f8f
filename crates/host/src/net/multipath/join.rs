//! The server side of multipath links. Further connections of a link that the core has accepted join that link, without
//! involving the core.

use std::any::Any;
use std::collections::HashMap;
use std::time::Duration;

use hastmon_core::config::Key;
use hastmon_core::node::ConnId;
use hastmon_core::wire::multipath::PathHeader;
use hastmon_core::wire::nv::List;
use tokio::net::TcpStream;

use super::{DialError, PathEvent, PathEventSender, PathSet};
use crate::net::NetError;
use crate::net::secure::{Session, refuse};
use crate::os::task::spawn_local;

/// The accepted multipath links, by the random number that each client chose.
#[derive(Debug)]
pub struct MultipathAcceptor {
    /// This node's name.
    node: String,
    /// The timeout of a handshake.
    limit: Duration,
    links: HashMap<u64, AcceptedLink>,
    numbers: HashMap<ConnId, u64>,
}

/// An accepted link. Each further path gets the same answer as the first, and must prove the same key.
#[derive(Debug)]
struct AcceptedLink {
    events: PathEventSender,
    hello: List,
    answer: List,
    key: Option<Key>,
}

impl MultipathAcceptor {
    /// An acceptor without links.
    pub fn new(node: String, limit: Duration) -> Self {
        Self { node, limit, links: HashMap::new(), numbers: HashMap::new() }
    }

    /// Registers a link that the core has accepted.
    pub fn begin(&mut self, conn: ConnId, path: PathHeader, hello: List, answer: List, key: Option<Key>) -> PathSet {
        let (bundle, events) = PathSet::answering();
        self.links.insert(path.link, AcceptedLink { events, hello, answer: PathHeader::accept_multipath(answer), key });
        self.numbers.insert(conn, path.link);
        bundle
    }

    /// Whether a first message belongs to an accepted link, or asks to join an existing one.
    pub fn is_for(&self, path: PathHeader) -> bool {
        path.joins || self.links.contains_key(&path.link)
    }

    /// Answers a path's handshake and passes it to its link. `held` is dropped together with the path.
    pub fn accept_path(&self, path: PathHeader, stream: TcpStream, hello: List, held: Box<dyn Any>) {
        let limit = self.limit;
        let is_same =
            |link: &&AcceptedLink| ["node", "resource"].iter().all(|name| link.hello.str(name) == hello.str(name));
        let Some(link) = self.links.get(&path.link).filter(is_same) else {
            // The name shows a client whose link goes to another node that it has the wrong address.
            let why = List::new().with_str("errmsg", "this link is over: begin a new one").with_str("node", &self.node);
            spawn_local(async move {
                let _ = tokio::time::timeout(limit, refuse(stream, why)).await;
                drop(held);
            });
            return;
        };
        let (events, answer, key) = (link.events.clone(), link.answer.clone(), link.key.clone());
        spawn_local(async move {
            let answered = Session::answer(stream, &hello, answer, key.as_ref());
            let answered = match tokio::time::timeout(limit, Box::pin(answered)).await {
                Ok(answered) => answered.map_err(DialError::from),
                Err(_) => Err(NetError::Timeout(limit).into()),
            };
            let number = usize::from(path.number);
            let _ = events
                .send(match answered {
                    Ok(session) => PathEvent::Joined(number, session, held),
                    Err(error) => PathEvent::NotReached(number, error),
                })
                .await;
        });
    }

    /// Forgets the link of a connection that has ended.
    pub fn forget(&mut self, conn: ConnId) {
        self.numbers.remove(&conn).map(|number| self.links.remove(&number));
    }
}
