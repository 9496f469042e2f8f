//! Connects to another node at all of its addresses. The first connection that is answered starts the link.

use std::cell::RefCell;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use hastmon_core::config::{Address, Key};
use hastmon_core::reason::{NoContact, Reason};
use hastmon_core::wire::nv::List;
use hastmon_core::wire::{multipath, tag};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::{EVENT_QUEUE_SIZE, PathEvent, PathEventSender, PathSet, PeerLink};
use crate::net::secure::{Session, SessionError};
use crate::net::{Dialer, NetError};

/// Why a node could not be reached.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "a comment would only repeat the name")]
pub enum DialError {
    /// The peer closed the connection, usually because it knows neither our address nor our key. Unknown clients get no
    /// answer.
    #[error("it closes the connection from {from} without an answer")]
    HungUp { from: IpAddr },
    #[error(transparent)]
    Session(#[from] SessionError),
    #[error(transparent)]
    Net(#[from] NetError),
    /// A different node answered. Its replies, including votes, would be mistaken for those of the intended node.
    #[error(
        "{0} answers at that address, but the configuration assigns it to another node: correct it on all nodes, and \
         run there: hastmonctl reload"
    )]
    WrongNode(String),
    /// No address works, for one common reason or for a separate one each.
    #[error("{0}")]
    AllPathsFailed(Reason<NoContact>),
}

/// Everything needed to connect to a node. With several paths the key is kept, because lost paths are reconnected.
#[derive(Debug)]
#[expect(missing_docs, reason = "a comment would only repeat the name")]
pub struct DialRequest {
    pub dialer: Dialer,
    pub address: Address,
    /// The nodes that the configuration places at other addresses.
    pub not_there: Vec<String>,
    pub key: Option<Key>,
    pub hello: List,
    /// The timeout of one attempt.
    pub timeout: Duration,
}

/// Connects the paths to a node with several addresses.
#[derive(Debug)]
pub(super) struct MultipathDialer {
    request: Box<DialRequest>,
    /// The random number that identifies the link.
    number: u64,
    /// The name of the node, once it has answered.
    node: RefCell<String>,
}

impl DialRequest {
    /// Opens a link, and also returns the answer to `hello`.
    ///
    /// # Errors
    /// Fails if no address answers, or the node refuses.
    pub async fn open(self: Box<Self>) -> Result<(PeerLink, List), DialError> {
        if self.address.alternates.is_empty() {
            let (session, answer) = self.try_at(&self.address, self.hello.clone()).await?;
            return Ok((PeerLink::Single(session), answer));
        }
        // The number must not be guessable.
        let number =
            hastmon_sys::random::number().map_err(|_| NetError::from(std::io::Error::other("no random numbers")))?;
        Box::pin(Rc::new(MultipathDialer { request: self, number, node: RefCell::default() }).open()).await
    }

    async fn try_at(&self, path: &Address, hello: List) -> Result<(Session, List), DialError> {
        let open = async {
            match (self.attempt(path, hello.clone(), None).await, &self.key) {
                // Send a tag only on this retry. An eavesdropper can use a tag to guess the secret offline, which a
                // handshake without one does not allow.
                (Err(error), Some(key)) if error.wants_tag() => self.attempt(path, hello, Some(key)).await,
                (outcome, _) => outcome,
            }
        };
        tokio::time::timeout(self.timeout, open)
            .await
            .unwrap_or_else(|_| Err(self.dialer.timeout_error(path, self.timeout).into()))
    }

    /// Makes one connection. `tag_key` is the key, if the first message must carry a tag.
    async fn attempt(&self, path: &Address, hello: List, tag_key: Option<&Key>) -> Result<(Session, List), DialError> {
        let stream = self.dialer.connect(path).await?;
        let from = stream.local_addr().map_err(NetError::from)?.ip().to_canonical();
        let opened = match tag_key {
            None => Session::open(stream, hello, self.key.as_ref()).await,
            Some(key) => Session::open_tagged(stream, hello, key).await,
        };
        opened.map_err(|error| match error {
            SessionError::Net(NetError::Closed | NetError::Io(_)) => DialError::HungUp { from },
            error => error.into(),
        })
    }
}

impl DialError {
    /// The kind of failure, for decisions.
    pub fn kind(&self) -> NoContact {
        match self {
            Self::Net(error) if error.is_refused() => NoContact::NotListening,
            Self::Session(error) if error.secrets_differ() => NoContact::SecretsDiffer,
            Self::AllPathsFailed(why) => why.kind,
            _ => NoContact::Other,
        }
    }

    /// Whether this error is how a node reacts to a client whose address it does not know.
    fn wants_tag(&self) -> bool {
        match self {
            Self::HungUp { .. } => true,
            Self::Session(SessionError::Refused(refusal)) => tag::is_requested(refusal),
            _ => false,
        }
    }

    /// The error text for one failed path while another works, which proves that hastmon is running there.
    pub(super) fn describe_for_path(&self) -> String {
        match self {
            Self::Net(error) if error.is_refused() => {
                "hastmon does not listen at that address (connection refused): check `listen` on that host".to_string()
            }
            error => error.to_string(),
        }
    }
}

impl MultipathDialer {
    async fn open(self: Rc<Self>) -> Result<(PeerLink, List), DialError> {
        let (events, mut inbox) = mpsc::channel(EVENT_QUEUE_SIZE);
        let mut dial_tasks = JoinSet::new();
        let count = self.request.address.paths().count();
        for at in 0..count {
            dial_tasks.spawn_local(Rc::clone(&self).reach(at, false, events.clone()));
        }
        let mut failed = Vec::new();
        while let Some(one) = inbox.recv().await {
            match one {
                PathEvent::Joined(at, session, answer) => {
                    let answer = answer.downcast::<List>().map_or_else(|_| List::new(), |answer| *answer);
                    if !multipath::PathHeader::is_multipath_accepted(&answer) {
                        return Ok((PeerLink::Single(session), answer));
                    }
                    let mut bundle = PathSet::new(Some(self), dial_tasks, events, inbox);
                    bundle.join(at, session, Box::new(()));
                    failed.iter().for_each(|(at, error)| bundle.on_not_reached(*at, error));
                    return Ok((PeerLink::Multipath(Box::new(bundle)), answer));
                }
                PathEvent::NotReached(at, error) => failed.push((at, error)),
                PathEvent::Received(..) | PathEvent::Lost(..) => {}
            }
            if failed.len() == count {
                break;
            }
        }
        Err(self.combine_errors(failed))
    }

    /// Combines the errors of all paths. An answer from the node takes precedence over network errors.
    fn combine_errors(&self, mut failed: Vec<(usize, DialError)>) -> DialError {
        failed.sort_by_key(|(at, _)| *at);
        let is_answer = |error: &DialError| matches!(error, DialError::Session(_) | DialError::HungUp { .. });
        if let Some(answer) = failed.iter().position(|(_, error)| is_answer(error)) {
            return failed.swap_remove(answer).1;
        }
        // A refused connection at any address shows that the host is up.
        let is_up = failed.iter().any(|(_, error)| error.kind() == NoContact::NotListening);
        let kind = if is_up { NoContact::NotListening } else { NoContact::Other };
        let reasons: Vec<(usize, String)> = failed.iter().map(|(at, error)| (*at, error.to_string())).collect();
        if let Some((_, first)) = reasons.first().filter(|(_, first)| reasons.iter().all(|(_, why)| why == first)) {
            return DialError::AllPathsFailed(Reason::new(kind, first.clone()));
        }
        let reasons = reasons.iter().filter_map(|(at, why)| Some(format!("{}: {why}", self.path_address(*at)?)));
        DialError::AllPathsFailed(Reason::new(kind, reasons.collect::<Vec<_>>().join("; ")))
    }

    /// Connects one path and reports the result. `joins` means that the link is already up.
    pub(super) async fn reach(self: Rc<Self>, at: usize, joins: bool, events: PathEventSender) {
        let Some(address) = self.path_address(at) else { return };
        let number = u8::try_from(at).unwrap_or(u8::MAX);
        let hello = multipath::PathHeader { link: self.number, number, joins }.add_to(self.request.hello.clone());
        let event = match self.request.try_at(address, hello).await {
            Ok((session, answer)) => match self.check_node(answer.str("node").unwrap_or_default()) {
                Ok(()) => PathEvent::Joined(at, session, Box::new(answer)),
                Err(error) => PathEvent::NotReached(at, error),
            },
            Err(error) => PathEvent::NotReached(at, self.wrong_node_in(&error).unwrap_or(error)),
        };
        let _ = events.send(event).await;
    }

    /// Checks that all paths lead to the intended node. A daemon reports the full name of its host.
    fn check_node(&self, name: &str) -> Result<(), DialError> {
        let mut known = self.node.borrow_mut();
        if self.other_node(name).is_some() || !(known.is_empty() || *known == name) {
            return Err(DialError::WrongNode(name.to_string()));
        }
        name.clone_into(&mut known);
        Ok(())
    }

    /// The node of this host name, if the configuration places it at other addresses.
    fn other_node(&self, name: &str) -> Option<&String> {
        self.request.not_there.iter().find(|node| *node == name || name.split('.').next() == Some(node))
    }

    /// The better error for a refusal that comes from another node, which cannot know the link.
    fn wrong_node_in(&self, error: &DialError) -> Option<DialError> {
        let DialError::Session(SessionError::Refused(refusal)) = error else { return None };
        self.other_node(refusal.str("node")?).cloned().map(DialError::WrongNode)
    }

    pub(super) fn path_address(&self, at: usize) -> Option<&Address> {
        self.request.address.paths().nth(at)
    }

    pub(super) fn node(&self) -> String {
        self.node.borrow().clone()
    }
}
