//! Proves to two daemons that the other end of a connection is a certain data node. The secret cannot prove that,
//! because witnesses have it too. Each daemon therefore trusts only connections that it has opened itself, to the
//! configured address of a data node.
//!
//! 1. The caller opens a session and offers a random key.
//! 2. The callee opens a second session, to the node that the caller claims to be, and sends the key's digest.
//! 3. That node confirms it only while it is offering that key to the callee.
//! 4. The callee accepts. The first connection and the key then belong to the helpers.

use std::cell::RefCell;
use std::io;
use std::rc::{Rc, Weak};
use std::time::Duration;

use hastmon_core::config::{Address, Key, Resource};
use hastmon_core::wire::nv::List;
use hastmon_core::wire::remote_status::Inquiry;
use sha2::{Digest as _, Sha256};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::StreamKey;
use crate::net::multipath::{DialRequest, PeerLink};
use crate::net::secure::{Session, SessionError};
use crate::net::{Dialer, NetError, happy_eyeballs};

/// The flag of a first message, and of its answer.
pub const STREAM: &str = "stream";
const NODE: &str = "node";
const HELPER: &str = "helper";
const KEY: &str = "key";
const DIGEST: &str = "digest";
const ACCEPTED: &str = "accepted";
const WHY: &str = "why";

/// The time for opening a session. It covers two lost packets.
const DIAL_TIMEOUT: Duration = Duration::from_secs(4);
/// The time for all steps, which include two sessions.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Why a connection was not admitted.
#[derive(Debug, thiserror::Error)]
pub enum AdmissionError {
    /// The configuration permits no stream with that node.
    #[error("{0} is not another data node of the resource, or its address is not configured")]
    NoDataNode(String),
    /// The node that the caller claims to be has not made the offer.
    #[error("the caller requested replicated data as node {0}, but {0} does not confirm that request")]
    Unconfirmed(String),
    /// The other node cannot be reached, or has refused. Holds the reason.
    #[error("{0}")]
    Failed(String),
    /// The session broke.
    #[error(transparent)]
    Session(#[from] SessionError),
}

/// An admitted connection. The caller's helper writes first.
pub struct Admitted {
    /// The connection, with no unread data.
    pub connection: std::net::TcpStream,
    /// The key that only the two ends have.
    pub key: StreamKey,
    /// Which of the resource's helpers the stream is for.
    pub helper: String,
}

impl std::fmt::Debug for Admitted {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Admitted").field("helper", &self.helper).finish_non_exhaustive()
    }
}

/// The offers of one daemon that await their answer.
#[derive(Clone, Default)]
pub struct Offers(Rc<RefCell<Vec<Weak<Offer>>>>);

#[derive(PartialEq, Eq)]
struct Offer {
    resource: String,
    to: String,
    digest: Vec<u8>,
}

impl Offers {
    /// Records an offer until the result is dropped.
    fn add(&self, offer: Offer) -> Rc<Offer> {
        let (offer, mut all) = (Rc::new(offer), self.0.borrow_mut());
        all.retain(|known| known.strong_count() > 0);
        all.push(Rc::downgrade(&offer));
        offer
    }

    fn contains(&self, offer: &Offer) -> bool {
        self.0.borrow().iter().filter_map(Weak::upgrade).any(|known| *known == *offer)
    }
}

/// Another data node of a resource, with everything needed to admit a connection to or from it.
pub struct DataPeer {
    pub(super) name: String,
    /// One address for each network, in the order of the configuration.
    pub(super) addresses: Vec<Address>,
    /// This node and the resource.
    pub(super) own: Inquiry,
    pub(super) key: Key,
    pub(super) dialer: Dialer,
    pub(super) offers: Offers,
}

impl DataPeer {
    /// The node `name`, as the node `me` knows it.
    ///
    /// # Errors
    /// Fails if it is not a data node with a known address, or the resource has no secret.
    pub fn new(
        resource: &Resource,
        me: &str,
        name: &str,
        dialer: Dialer,
        offers: Offers,
    ) -> Result<Self, AdmissionError> {
        let named = resource.peer_names.iter().filter(|(_, node)| node == name);
        let paths = named.flat_map(|(address, _)| address.paths());
        let addresses: Vec<Address> = paths.map(|path| Address { alternates: Vec::new(), ..path.clone() }).collect();
        if name == me || addresses.is_empty() || !resource.shares_data_with(name) {
            return Err(AdmissionError::NoDataNode(name.to_owned()));
        }
        let key = resource.key.clone().ok_or_else(|| failed("copying between nodes needs a `secret`"))?;
        let version = env!("CARGO_PKG_VERSION").to_owned();
        let own = Inquiry { version, node: me.to_owned(), resource: resource.name.clone() };
        Ok(Self { name: name.to_owned(), addresses, own, key, dialer, offers })
    }

    /// Opens a connection to the peer's `helper`.
    ///
    /// # Errors
    /// Fails if the nodes do not reach each other in both directions, or the peer refuses.
    pub async fn call(&self, helper: &str) -> Result<Admitted, AdmissionError> {
        let steps = async {
            let mut key = StreamKey::default();
            hastmon_sys::random::fill(&mut key).map_err(failed)?;
            let _offer = self.offers.add(self.offer(&Sha256::digest(key)));
            let (session, reply) = self.request(&List::new().with_str(HELPER, helper).with_u8s(KEY, &key)).await?;
            if !reply.flag(ACCEPTED) {
                let why = reply.str(WHY).unwrap_or_default();
                return Err(failed(format!("{} cannot verify this node by connecting back: {why}", self.name)));
            }
            Ok(Admitted { connection: session.into_connection()?, key, helper: helper.to_owned() })
        };
        timeout(TIMEOUT, Box::pin(steps)).await.map_err(|_| failed(NetError::Timeout(TIMEOUT)))?
    }

    /// Answers a caller that claims to be this peer. Returns `None` if it only asked for a confirmation.
    ///
    /// # Errors
    /// Fails if the caller is not proved to be this peer.
    pub async fn answer(&self, stream: TcpStream, first: &List) -> Result<Option<Admitted>, AdmissionError> {
        let steps = async {
            let answer = List::new().with_flag(STREAM, true).with_str(NODE, &self.own.node);
            let mut session = Session::answer(stream, first, answer, Some(&self.key)).await?;
            let request = session.recv().await?;
            if let Some(digest) = request.u8s(DIGEST) {
                session.send(&List::new().with_flag(ACCEPTED, self.offers.contains(&self.offer(digest)))).await?;
                return Ok(None);
            }
            let (Some(Ok(key)), Some(helper)) = (request.u8s(KEY).map(StreamKey::try_from), request.str(HELPER)) else {
                return Err(failed("the request for a stream is invalid"));
            };
            if let Err(error) = self.confirm(&key).await {
                session.send(&List::new().with_str(WHY, &error.to_string())).await?;
                return Err(error);
            }
            session.send(&List::new().with_flag(ACCEPTED, true)).await?;
            Ok(Some(Admitted { connection: session.into_connection()?, key, helper: helper.to_owned() }))
        };
        timeout(TIMEOUT, Box::pin(steps)).await.map_err(|_| failed(NetError::Timeout(TIMEOUT)))?
    }

    fn offer(&self, digest: &[u8]) -> Offer {
        Offer { resource: self.own.resource.clone(), to: self.name.clone(), digest: digest.to_vec() }
    }

    async fn confirm(&self, key: &StreamKey) -> Result<(), AdmissionError> {
        let (_, reply) = self.request(&List::new().with_u8s(DIGEST, &Sha256::digest(key))).await?;
        if reply.flag(ACCEPTED) { Ok(()) } else { Err(AdmissionError::Unconfirmed(self.name.clone())) }
    }

    /// Sends a request over the first network on which the peer answers, and returns the reply.
    async fn request(&self, request: &List) -> Result<(Session, List), AdmissionError> {
        let dialed = happy_eyeballs::first_success(self.addresses.iter().map(|address| self.dial(address))).await;
        let mut session = dialed.ok_or_else(|| AdmissionError::NoDataNode(self.name.clone()))?.map_err(failed)?;
        session.send(request).await?;
        let reply = session.recv().await?;
        Ok((session, reply))
    }

    async fn dial(&self, address: &Address) -> io::Result<Session> {
        let request = Box::new(DialRequest {
            dialer: self.dialer.clone(),
            address: address.clone(),
            not_there: Vec::new(),
            key: Some(self.key.clone()),
            hello: self.own.encode().with_flag(STREAM, true),
            timeout: DIAL_TIMEOUT,
        });
        let why = match request.open().await {
            Ok((_, answer)) if !answer.flag(STREAM) => "hastmon there is too old to copy data: upgrade it".to_owned(),
            Ok((PeerLink::Single(session), answer)) if answer.str(NODE) == Some(&self.name) => return Ok(session),
            Ok(_) => format!("a node other than {} answers: correct the configuration", self.name),
            Err(error) => error.to_string(),
        };
        Err(io::Error::other(format!("{}: {why}", address.endpoint())))
    }
}

fn failed(why: impl std::fmt::Display) -> AdmissionError {
    AdmissionError::Failed(why.to_string())
}
