//! A protocol 1 session: one long-lived connection between two nodes, on which both sides send lists at any time. With
//! a key, everything is encrypted and authenticated (`secure/noise.rs`). This module reads only the fields `noise` and
//! `errmsg`, and `resource` of the first message. The caller sets the timeouts.
//!
//! The handshake:
//!
//! 1. The client sends its first message, with Noise message 1 in `noise` if it has a key.
//! 2. The server sends its answer, inside Noise message 2 if it has a key. A refusal is an `errmsg` in plain text.
//! 3. With a key only, the client sends an encrypted list to prove that it has the key. The list is empty, or has
//!    `another` if the client is configured with a different secret.
//! 4. Both sides exchange lists, each wrapped in `noise` if there is a key.
//!
//! From an address that the server's configuration does not have, the first message is sent again with a tag
//! ([`hastmon_core::wire::tag`]).
//!
//! Plain text proves nothing. A refusal, in particular, is only a reason to log and to retry later, never to change
//! anything.

mod noise;
#[cfg(test)]
pub mod tests;

use std::fmt;
use std::io;

use hastmon_core::config::{Key, SecretMatch};
use hastmon_core::transport::multipath::{PATH_LAG_TIMEOUT, PathError};
use hastmon_core::wire::frame::{self, NETWORK_LIMIT, Version};
use hastmon_core::wire::nv::List;
use hastmon_core::wire::sentences::SECRETS_DIFFER;
use hastmon_core::wire::tag;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

use self::noise::{Cipher, Handshake, NOISE};
use crate::net::{MessageReader, NetError};

/// The field that holds the reason of a refusal.
const REFUSAL: &str = "errmsg";
/// The flag of a refusal whose cause is that the two nodes have different secrets.
const OTHER_SECRET: &str = "other_secret";
/// The field by which a client reports that it proved its previous secret, and is configured with a different one.
const ANOTHER: &str = "another";
/// The advice for key errors. `secret` is the keyword both in the short form and inside a `key` block.
const SAME_SECRET: &str = "give both nodes the same `secret`";

/// Why a session ended or could not be established.
#[derive(Debug, thiserror::Error)]
pub enum SessionError {
    /// A connection error or an invalid message.
    #[error(transparent)]
    Net(#[from] NetError),
    /// The other side refused the session. The refusal is not authenticated.
    #[error("refused: {}", refusal_text(.0))]
    Refused(List),
    /// This node has a key, and the peer has none.
    #[error("not keyed: the peer has no key configured for this resource, but this node has one: {SAME_SECRET}")]
    PeerNotKeyed,
    /// The peer has a key, and this node has none.
    #[error("the peer uses a key for this resource, here none is configured: {SAME_SECRET}")]
    NotKeyedHere,
    /// A message was not encrypted with this key for this position in the session.
    #[error("the keys differ, or somebody has changed the message: {SAME_SECRET}")]
    Mismatch,
    /// The client got an answer that only the right key opens, and disconnected. A client with another secret would
    /// have said so first.
    #[error(
        "the peer closed the connection before proving that it has the key: it probably timed out waiting for this \
         node"
    )]
    Unproven,
    /// The session has reached its message limit.
    #[error("the session has reached its message limit and must be replaced")]
    Exhausted,
    /// This network path timed out, while another path of the link still works.
    #[error("no answer for {} s", PATH_LAG_TIMEOUT.as_secs())]
    PathTimeout,
    /// The peer reads more slowly than messages are sent to it.
    #[error("it does not read what is sent to it")]
    Behind,
    /// The peer violates the multipath protocol.
    #[error(transparent)]
    Fault(#[from] PathError),
    /// The session has already ended with another error.
    #[error("the session is over")]
    Ended,
    /// The encryption itself failed, most likely for lack of random numbers.
    #[error("the encryption failed: {0}")]
    Noise(snow::Error),
}

/// The reason in a refusal, for display.
pub fn refusal_text(refusal: &List) -> &str {
    refusal.str(REFUSAL).map_or("without a reason", |text| SECRETS_DIFFER.read(text).1)
}

impl SessionError {
    /// Whether the two nodes do not have the same secret, as found here or by the other side.
    pub fn secrets_differ(&self) -> bool {
        match self {
            Self::PeerNotKeyed | Self::NotKeyedHere | Self::Mismatch => true,
            Self::Refused(refusal) => {
                refusal.flag(OTHER_SECRET) || refusal.str(REFUSAL).is_some_and(|text| SECRETS_DIFFER.read(text).0)
            }
            _ => false,
        }
    }

    /// The error text for the peer, phrased from its point of view.
    const fn for_the_peer(&self) -> Option<&'static str> {
        match self {
            Self::PeerNotKeyed => {
                Some("a key is configured here for this resource, and you use none: give both nodes the same `secret`")
            }
            Self::NotKeyedHere => {
                Some("no key is configured here for this resource, and you use one: give both nodes the same `secret`")
            }
            Self::Mismatch => {
                Some("the keys differ, or somebody has changed the message: give both nodes the same `secret`")
            }
            _ => None,
        }
    }
}

/// An open session. The first error ends it and closes the connection.
pub struct Session<S = TcpStream> {
    open: Option<Box<OpenSession<S>>>,
    theirs: SecretMatch,
}

impl<S> fmt::Debug for Session<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session").field("is_open", &self.open.is_some()).finish_non_exhaustive()
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Session<S> {
    /// Sends `hello` on a new connection and receives the answer. With a key, the answer and all later messages come
    /// from a peer that has the key and has seen `hello` unchanged. `hello` must then name its `resource`.
    ///
    /// # Errors
    /// [`SessionError::Refused`] if the answer has an `errmsg`. With a key, also the key errors of [`SessionError`].
    pub async fn open(stream: S, hello: List, key: Option<&Key>) -> Result<(Self, List), SessionError> {
        Self::begin(stream, hello, key, false).await
    }

    /// Like `open`, with a [`tag`], for a peer that does not know this node's address.
    ///
    /// # Errors
    /// As for [`open`](Self::open).
    pub(crate) async fn open_tagged(stream: S, hello: List, key: &Key) -> Result<(Self, List), SessionError> {
        Self::begin(stream, hello, Some(key), true).await
    }

    async fn begin(stream: S, hello: List, key: Option<&Key>, is_tagged: bool) -> Result<(Self, List), SessionError> {
        let mut open = OpenSession::new(stream);
        let answer = match key {
            None => open.handshake_plain(&hello).await?,
            Some(key) => open.handshake_encrypted(&hello, key, is_tagged).await?,
        };
        if answer.str(REFUSAL).is_some() {
            return Err(SessionError::Refused(answer));
        }
        Ok((Self { open: Some(open), theirs: SecretMatch::Same }, answer))
    }

    /// Answers `first`, the first message of a version 1 connection; [`MessageReader`] must have read no byte beyond
    /// it. With a key, this waits until the client has proved that it has the key, so a replay gets only an unreadable
    /// answer and no session. Until this returns, `first` is unauthenticated and must not change anything.
    ///
    /// # Errors
    /// Fails if the connection breaks, or with a key error of [`SessionError`]. The error is sent to the client if
    /// possible.
    pub async fn answer(stream: S, first: &List, answer: List, key: Option<&Key>) -> Result<Self, SessionError> {
        let mut open = OpenSession::new(stream);
        let sealed = match (key, first.fields().get(NOISE).is_some(), first.u8s(NOISE)) {
            (None, false, _) => {
                noise::encode_checked(&answer)?;
                open.put(&answer).await?;
                return Ok(Self { open: Some(open), theirs: SecretMatch::Same });
            }
            (None, true, _) => Err(SessionError::NotKeyedHere),
            (Some(_), _, None) => Err(SessionError::PeerNotKeyed),
            (Some(key), _, Some(message)) => noise::respond(key, first, message, &answer),
        };
        let (ciphers, sealed) = open.report_to_peer(sealed).await?;
        open.put(&sealed).await?;
        let proof = open.recv().await.map_err(|error| match error {
            SessionError::Net(NetError::Closed | NetError::Truncated) => SessionError::Unproven,
            error => error,
        })?;
        let (cipher, theirs) = verify_proof(ciphers, &proof)?;
        open.cipher = Some(cipher);
        Ok(Self { open: Some(open), theirs })
    }

    /// On the server side: which secret the client has.
    pub const fn theirs(&self) -> SecretMatch {
        self.theirs
    }

    /// Stops sending, and waits until the peer has read everything and closes the connection.
    pub async fn close(self) {
        if let Some(mut open) = self.open
            && open.stream.shutdown().await.is_ok()
        {
            while open.recv().await.is_ok() {}
        }
    }

    /// Receives the next list. Cancel safe.
    ///
    /// # Errors
    /// Any error ends the session.
    pub async fn recv(&mut self) -> Result<List, SessionError> {
        let received = self.open.as_mut().ok_or(SessionError::Ended)?.recv().await;
        received.inspect_err(|_| self.open = None)
    }

    /// Sends a list. If this is cancelled, the rest of a partly sent message goes out before the next one.
    ///
    /// # Errors
    /// Any error ends the session, except for a list above [`PLAINTEXT_LIMIT`](frame::PLAINTEXT_LIMIT), of which
    /// nothing is sent.
    pub async fn send(&mut self, list: &List) -> Result<(), SessionError> {
        noise::encode_checked(list)?;
        let sent = self.open.as_mut().ok_or(SessionError::Ended)?.send(list).await;
        sent.inspect_err(|_| self.open = None)
    }
}

impl Session {
    /// Ends the session but keeps its connection. The peer must have sent nothing after the last list that was
    /// received, because the session reads ahead.
    pub(super) fn into_connection(self) -> Result<std::net::TcpStream, SessionError> {
        Ok(self.open.ok_or(SessionError::Ended)?.stream.into_std().map_err(NetError::from)?)
    }
}

/// Verifies the client's first encrypted list. The cipher that opens it shows which secret the client has.
fn verify_proof(ciphers: Vec<Cipher>, proof: &List) -> Result<(Cipher, SecretMatch), SessionError> {
    let mut refused = SessionError::Mismatch;
    for (mut cipher, theirs) in ciphers.into_iter().zip([SecretMatch::Same, SecretMatch::Former]) {
        match cipher.unseal(proof) {
            Ok(list) if list.fields().get(ANOTHER).is_some() => return Ok((cipher, SecretMatch::Unknown)),
            Ok(_) => return Ok((cipher, theirs)),
            Err(error) => refused = error,
        }
    }
    Err(refused)
}

/// Refuses the first message of a connection with a plain-text `errmsg`, and closes the connection.
///
/// # Errors
/// Fails if the connection breaks first.
pub async fn refuse(stream: impl AsyncRead + AsyncWrite + Unpin, refusal: List) -> Result<(), SessionError> {
    let mut open = OpenSession::new(stream);
    open.put(&refusal).await?;
    Ok(open.stream.shutdown().await.map_err(NetError::from)?)
}

/// A session that has not ended.
struct OpenSession<S> {
    stream: S,
    reader: MessageReader,
    /// The cipher; `None` if the session is not encrypted.
    cipher: Option<Cipher>,
    /// The unsent rest of a partly sent message.
    unsent: Vec<u8>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> OpenSession<S> {
    fn new(stream: S) -> Box<Self> {
        let reader = MessageReader::with_versions(&[Version::V1], NETWORK_LIMIT).exclusive();
        Box::new(Self { stream, reader, cipher: None, unsent: Vec::new() })
    }

    async fn handshake_plain(&mut self, hello: &List) -> Result<List, SessionError> {
        noise::encode_checked(hello)?;
        self.put(hello).await?;
        let answer = self.recv().await?;
        match answer.fields().get(NOISE) {
            None => Ok(answer),
            Some(_) => Err(SessionError::NotKeyedHere),
        }
    }

    async fn handshake_encrypted(&mut self, hello: &List, key: &Key, is_tagged: bool) -> Result<List, SessionError> {
        let (handshake, hello) = Handshake::begin(key, hello)?;
        self.put(&if is_tagged { tag::add(hello, key) } else { hello }).await?;
        let answer = self.recv().await?;
        if answer.u8s(NOISE).is_none() {
            let is_refusal = answer.str(REFUSAL).is_some();
            return Err(if is_refusal { SessionError::Refused(answer) } else { SessionError::PeerNotKeyed });
        }
        let (cipher, answer, is_former) = self.report_to_peer(handshake.finish(&answer)).await?;
        self.cipher = Some(cipher);
        let proof = List::new();
        self.send(&if is_former { proof.with_u8(ANOTHER, 1) } else { proof }).await?;
        Ok(answer)
    }

    /// Reports a handshake error to the peer, so that its administrator sees it too.
    async fn report_to_peer<T>(&mut self, result: Result<T, SessionError>) -> Result<T, SessionError> {
        if let Some(why) = result.as_ref().err().and_then(SessionError::for_the_peer) {
            // Return the original error, whether or not the peer receives it.
            let _ = self
                .put(&List::new().with_str(REFUSAL, &SECRETS_DIFFER.add_to(why)).with_flag(OTHER_SECRET, true))
                .await;
            let _ = self.stream.shutdown().await;
        }
        result
    }

    async fn recv(&mut self) -> Result<List, SessionError> {
        let list = self.reader.next(&mut self.stream).await?;
        match &mut self.cipher {
            None => Ok(list),
            Some(cipher) => cipher.unseal(&list),
        }
    }

    async fn send(&mut self, list: &List) -> Result<(), SessionError> {
        // Flush before the cipher's counter advances, so that every encrypted message is really sent.
        self.flush().await?;
        match &mut self.cipher {
            None => self.put(list).await,
            Some(cipher) => {
                let sealed = cipher.seal(list)?;
                self.put(&sealed).await
            }
        }
    }

    /// Sends a list without encrypting it.
    async fn put(&mut self, list: &List) -> Result<(), SessionError> {
        self.unsent.extend(frame::encode(Version::V1, list, NETWORK_LIMIT).map_err(NetError::from)?);
        self.flush().await
    }

    async fn flush(&mut self) -> Result<(), SessionError> {
        while !self.unsent.is_empty() {
            let written = self.stream.write(&self.unsent).await.map_err(NetError::from)?;
            if written == 0 {
                return Err(NetError::from(io::Error::from(io::ErrorKind::WriteZero)).into());
            }
            self.unsent.drain(..written);
        }
        self.unsent = Vec::new();
        Ok(self.stream.flush().await.map_err(NetError::from)?)
    }
}
