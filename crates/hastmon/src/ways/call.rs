//! Connects to another node at all of its addresses. The first connection that is answered starts the link.

use std::cell::RefCell;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use hastmon_core::config::{Address, Key};
use hastmon_core::reason::{NoContact, Reason};
use hastmon_core::wire::nv::List;
use hastmon_core::wire::{tag, way};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::{Bundle, Door, Line, MAX_NEWS, News};
use crate::net::{Dialer, NetError};
use crate::session::{Session, SessionError};

/// Why a node could not be reached.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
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
        "{0} answers at that address, which the file gives to another node: correct it on all nodes, and type there: hastmonctl reload"
    )]
    Another(String),
    /// No address works, for one common reason or for a separate one each.
    #[error("{0}")]
    Everywhere(Reason<NoContact>),
}

/// Everything needed to connect to a node. With several paths the key is kept, because lost paths are reconnected.
#[derive(Debug)]
pub(crate) struct Call {
    pub(crate) dialer: Dialer,
    pub(crate) address: Address,
    /// The nodes that the configuration places at other addresses.
    pub(crate) not_there: Vec<String>,
    pub(crate) key: Option<Key>,
    pub(crate) hello: List,
    /// The timeout of one attempt.
    pub(crate) timeout: Duration,
}

/// Connects the paths to a node with several addresses.
#[derive(Debug)]
pub(super) struct Calls {
    call: Box<Call>,
    /// The random number that identifies the link.
    number: u64,
    /// The name of the node, once it has answered.
    node: RefCell<String>,
}

impl Call {
    /// Opens a link, and also returns the answer to `hello`.
    ///
    /// # Errors
    /// Fails if no address answers, or the node refuses.
    pub(crate) async fn open(self: Box<Self>) -> Result<(Line, List), CallError> {
        if self.address.also.is_empty() {
            let (session, answer) = self.try_at(&self.address, self.hello.clone()).await?;
            return Ok((Line::One(session), answer));
        }
        // The number must not be guessable.
        let number = getrandom::u64().map_err(|_| NetError::from(std::io::Error::other("no random numbers")))?;
        Box::pin(Rc::new(Calls { call: self, number, node: RefCell::default() }).open()).await
    }

    async fn try_at(&self, way: &Address, hello: List) -> Result<(Session, List), CallError> {
        let open = async {
            match (self.attempt(way, hello.clone(), None).await, &self.key) {
                // Send a tag only on this retry. An eavesdropper can use a tag to guess the secret offline, which a
                // handshake without one does not allow.
                (Err(error), Some(key)) if error.wants_tag() => self.attempt(way, hello, Some(key)).await,
                (outcome, _) => outcome,
            }
        };
        tokio::time::timeout(self.timeout, open)
            .await
            .unwrap_or_else(|_| Err(self.dialer.late(way, self.timeout).into()))
    }

    /// Makes one connection. `shown` is the key, if the first message must carry a tag.
    async fn attempt(&self, way: &Address, hello: List, shown: Option<&Key>) -> Result<(Session, List), CallError> {
        let stream = self.dialer.connect(way).await?;
        let from = stream.local_addr().map_err(NetError::from)?.ip().to_canonical();
        let opened = match shown {
            None => Session::open(stream, hello, self.key.as_ref()).await,
            Some(key) => Session::open_tagged(stream, hello, key).await,
        };
        opened.map_err(|error| match error {
            SessionError::Net(NetError::Closed | NetError::Io(_)) => CallError::HungUp { from },
            error => error.into(),
        })
    }
}

impl CallError {
    /// The kind of failure, for decisions.
    pub(crate) fn kind(&self) -> NoContact {
        match self {
            Self::Net(error) if error.is_refused() => NoContact::NotListening,
            Self::Session(error) if error.secrets_differ() => NoContact::SecretsDiffer,
            Self::Everywhere(why) => why.kind,
            _ => NoContact::Other,
        }
    }

    /// Whether this error is how a node reacts to a client whose address it does not know.
    fn wants_tag(&self) -> bool {
        match self {
            Self::HungUp { .. } => true,
            Self::Session(SessionError::Refused(refusal)) => tag::is_asked_for(refusal),
            _ => false,
        }
    }

    /// The error text for one failed path while another works, which proves that hastmon is running there.
    pub(super) fn of_one_way(&self) -> String {
        match self {
            Self::Net(error) if error.is_refused() => {
                "hastmon does not listen at that address (connection refused): look at `listen` on that host"
                    .to_string()
            }
            error => error.to_string(),
        }
    }
}

impl Calls {
    async fn open(self: Rc<Self>) -> Result<(Line, List), CallError> {
        let (news, mut inbox) = mpsc::channel(MAX_NEWS);
        let mut callers = JoinSet::new();
        let count = self.call.address.ways().count();
        for at in 0..count {
            callers.spawn_local(Rc::clone(&self).reach(at, false, news.clone()));
        }
        let mut failed = Vec::new();
        while let Some(one) = inbox.recv().await {
            match one {
                News::Joined(at, session, answer) => {
                    let answer = answer.downcast::<List>().map_or_else(|_| List::new(), |answer| *answer);
                    if !way::Way::is_welcome(&answer) {
                        return Ok((Line::One(session), answer));
                    }
                    let mut bundle = Bundle::new(Some(self), callers, news, inbox);
                    bundle.join(at, session, Box::new(()));
                    failed.iter().for_each(|(at, error)| bundle.on_not_reached(*at, error));
                    return Ok((Line::Several(Box::new(bundle)), answer));
                }
                News::NotReached(at, error) => failed.push((at, error)),
                News::Heard(..) | News::Lost(..) => {}
            }
            if failed.len() == count {
                break;
            }
        }
        Err(self.why(failed))
    }

    /// Combines the errors of all paths. An answer from the node takes precedence over network errors.
    fn why(&self, mut failed: Vec<(usize, CallError)>) -> CallError {
        failed.sort_by_key(|(at, _)| *at);
        let is_answer = |error: &CallError| matches!(error, CallError::Session(_) | CallError::HungUp { .. });
        if let Some(answer) = failed.iter().position(|(_, error)| is_answer(error)) {
            return failed.swap_remove(answer).1;
        }
        // A refused connection at any address shows that the host is up.
        let is_up = failed.iter().any(|(_, error)| error.kind() == NoContact::NotListening);
        let kind = if is_up { NoContact::NotListening } else { NoContact::Other };
        let told: Vec<(usize, String)> = failed.iter().map(|(at, error)| (*at, error.to_string())).collect();
        if let Some((_, first)) = told.first().filter(|(_, first)| told.iter().all(|(_, why)| why == first)) {
            return CallError::Everywhere(Reason::new(kind, first));
        }
        let told = told.iter().filter_map(|(at, why)| Some(format!("{}: {why}", self.way(*at)?)));
        CallError::Everywhere(Reason::new(kind, told.collect::<Vec<_>>().join("; ")))
    }

    /// Connects one path and reports the result. `joins` means that the link is already up.
    pub(super) async fn reach(self: Rc<Self>, at: usize, joins: bool, news: Door) {
        let Some(address) = self.way(at) else { return };
        let number = u8::try_from(at).unwrap_or(u8::MAX);
        let hello = way::Way { link: self.number, number, joins }.add_to(self.call.hello.clone());
        let told = match self.call.try_at(address, hello).await {
            Ok((session, answer)) => match self.note_node(answer.str("node").unwrap_or_default()) {
                Ok(()) => News::Joined(at, session, Box::new(answer)),
                Err(error) => News::NotReached(at, error),
            },
            Err(error) => News::NotReached(at, error),
        };
        let _ = news.send(told).await;
    }

    /// Checks that all paths lead to the intended node. A daemon reports the full name of its host.
    fn note_node(&self, name: &str) -> Result<(), CallError> {
        let mut known = self.node.borrow_mut();
        let is_it = |node: &String| node == name || name.split('.').next() == Some(node);
        if self.call.not_there.iter().any(is_it) || !(known.is_empty() || *known == name) {
            return Err(CallError::Another(name.to_string()));
        }
        name.clone_into(&mut known);
        Ok(())
    }

    pub(super) fn way(&self, at: usize) -> Option<&Address> {
        self.call.address.ways().nth(at)
    }

    pub(super) fn node(&self) -> String {
        self.node.borrow().clone()
    }
}
