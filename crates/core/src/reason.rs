//! Typed reasons. Decisions read the `kind`; the sentence comes from `Display` and may be reworded freely.
//!
//! Nodes and hastmonctl exchange these reasons as fixed sentences: see [`sentences`](crate::wire::sentences).

pub(crate) mod sanitize;

use alloc::string::{String, ToString as _};
use core::fmt;

use hastmon_replica::message::Message;

/// Why something is the case.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reason<K> {
    /// The only part that a decision may depend on.
    pub kind: K,
    /// The variable part of the message: a node's name, an error, or the whole text.
    pub detail: Message,
}

/// The kinds of one family of reasons. The default kind is the one that no decision looks for.
pub trait Kind: Copy + Default + PartialEq {
    /// Writes the sentence for the administrator.
    ///
    /// # Errors
    /// Those of the formatter.
    fn describe(self, detail: &str, f: &mut fmt::Formatter<'_>) -> fmt::Result;
}

impl<K> Reason<K> {
    /// A reason of this kind.
    pub fn new(kind: K, detail: impl Into<Message>) -> Self {
        Self { kind, detail: detail.into() }
    }
}

impl<K: Kind> Reason<K> {
    /// The sentence in both forms.
    pub(crate) fn message(&self) -> Message {
        self.detail.map(|detail| Self::new(self.kind, String::from(detail)).to_string())
    }
}

impl<K: Kind, T: Into<Message>> From<T> for Reason<K> {
    fn from(text: T) -> Self {
        Self::new(K::default(), text)
    }
}

impl<K: Kind> fmt::Display for Reason<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.kind.describe(&self.detail, f)
    }
}

/// Why there is no session with another node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum NoContact {
    /// Its daemon answered and refused the session, so its host is up. The detail is the daemon's message.
    Refused,
    /// Its daemon answered, but its release is too old. It may run the resource.
    TooOld,
    /// Its host is up and nothing listens on the port.
    NotListening,
    /// The two nodes do not have the same secret.
    SecretsDiffer,
    /// Any other reason.
    #[default]
    Other,
}

impl Kind for NoContact {
    fn describe(self, detail: &str, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused => write!(f, "refused: {detail}"),
            Self::TooOld | Self::NotListening | Self::SecretsDiffer | Self::Other => f.write_str(detail),
        }
    }
}
