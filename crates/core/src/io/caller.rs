//! Identifies the clients of the daemon and verifies their credentials.

use alloc::string::String;
use core::net::SocketAddr;

use crate::config::Key;
use crate::wire::v0_session::HandshakeRefusal;
use crate::wire::v0_signature::Signature;

/// The process of an operator, as identified by the operating system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Operator {
    /// The user ID.
    pub uid: u32,
    /// The process ID, if the operating system provides it.
    pub pid: Option<u32>,
}

/// The refusal of a command that would change another node without authentication.
pub const NEEDS_SECRET: &str =
    "a command that changes another node needs the same `secret` in the configuration of all nodes";

/// An operator whose request has come through the daemon of another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoteOperator {
    /// The user name that the other node reports.
    pub by: String,
    /// The other node.
    pub node: String,
    /// The resource whose key and addresses have admitted the connection.
    pub resource: String,
    /// Whether the connection is authenticated by a secret, and not only by its address.
    pub has_secret: bool,
}

impl core::fmt::Display for RemoteOperator {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "{} on {}", self.by, self.node)
    }
}

/// The sender of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Client {
    /// A local client with access to the control socket, normally hastmonctl.
    ControlSocket(Option<Operator>),
    /// A client on the network.
    Network {
        /// The client's end of the connection.
        peer: SocketAddr,
        /// The local end of the connection.
        local: SocketAddr,
    },
}

impl Client {
    pub(crate) const fn is_local(self) -> bool {
        matches!(self, Self::ControlSocket(_))
    }
}

impl core::fmt::Display for Client {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            Self::ControlSocket(None) => f.write_str("hastmonctl"),
            Self::ControlSocket(Some(Operator { uid, pid: None })) => write!(f, "hastmonctl (uid {uid})"),
            Self::ControlSocket(Some(Operator { uid, pid: Some(pid) })) => {
                write!(f, "hastmonctl (uid {uid}, pid {pid})")
            }
            Self::Network { peer, .. } => write!(f, "{}", peer.ip().to_canonical()),
        }
    }
}

/// The credentials of a client.
pub(crate) struct Credentials {
    pub(crate) client: Client,
    pub(crate) signature: Option<Signature>,
    pub(crate) unix_now_s: u64,
}

impl Credentials {
    /// Verifies the signature of a network client if a key is configured. Without a key, every client with a permitted
    /// address is trusted.
    pub(crate) fn verify(&self, key: Option<&Key>) -> Result<(), HandshakeRefusal> {
        let (Some(key), Client::Network { peer, local }) = (key, self.client) else { return Ok(()) };
        let signature = self.signature.as_ref().ok_or(HandshakeRefusal::NotSigned)?;
        Ok(signature.verify(key.algorithm, key.secret.as_bytes(), self.unix_now_s, peer, local)?)
    }
}
