//! The messages of a link that all resources of two daemons share. Each resource has a session in the link, which
//! carries protocol 1 (`peer.rs`). The connection opens with the hello of its first session, extended by one field. A
//! node that does not echo this field does not support bundles, and the connection then carries only that session. This
//! module defines the format, not when to send.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use super::MissingField;
use super::nv::List;

/// Maximum number of repeated sessions in one message. The receiver processes a heartbeat for each of them, and that
/// must not delay its other work.
pub const MAX_REPEATED: usize = 512;

/// Maximum number of items in one message, so that processing it does not delay the receiver's other work.
pub const MAX_ITEMS: usize = 128;

/// No further item is added to a message beyond this many bytes, which is half the maximum frame size.
const MAX_PAYLOAD_BYTES: usize = 32 << 10;

const ITEM_HEAD_BYTES: usize = 1 + 8 + 4;
const FIRST_SESSION: &str = "first_session";
const SHUTTING_DOWN: &str = "ends";

/// Marks a hello or welcome as the start of a bundled link, in which this session has the given number.
pub fn with_first_session(message: List, number: u64) -> List {
    message.with_u64(FIRST_SESSION, number)
}

/// Returns the number of the first session if the message starts a bundled link.
pub fn first_session(message: &List) -> Option<u64> {
    message.u64(FIRST_SESSION)
}

/// Marks a reply as coming from a daemon that is shutting down.
pub(crate) fn with_shutdown_flag(message: List) -> List {
    message.with_u8(SHUTTING_DOWN, 1)
}

/// Whether the reply comes from a daemon that is shutting down.
pub(crate) fn has_shutdown_flag(message: &List) -> bool {
    message.flag(SHUTTING_DOWN)
}

/// One message of a link. Every bundle from the connecting node gets a reply.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Bundle {
    /// Counts from 1 and is echoed in the reply. 0 marks a bundle that is not the reply to a whole request.
    pub round: u64,
    /// In a request: the sessions that repeat their last heartbeat, processed before any item. In a reply: those of
    /// them whose heartbeat reply has changed.
    pub repeated: Vec<u64>,
    /// In a reply: the sessions whose heartbeat reply has changed but whose vote was still granted.
    pub voted: Vec<u64>,
    /// The session events, each with its session number.
    pub items: Vec<(u64, BundleItem)>,
}

/// How the reply to a repeated heartbeat compares with the previous reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RepeatOutcome {
    Unchanged,
    /// The reply has changed, but the vote is granted.
    ChangedWithVote,
    Changed,
}

/// An event in a session. Messages are encoded name-value lists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BundleItem {
    /// Opens the session with this hello.
    Open(Vec<u8>),
    /// A message of the session. The first reply is the welcome.
    Message(Vec<u8>),
    /// Closes the session. Sent instead of a welcome, it refuses the session on this link; a dedicated connection then
    /// gets the reason.
    Close,
}

impl BundleItem {
    fn parts(&self) -> (u8, &[u8]) {
        match self {
            Self::Open(message) => (1, message),
            Self::Message(message) => (2, message),
            Self::Close => (3, &[]),
        }
    }
}

impl Bundle {
    /// Moves as many waiting items into the bundle as fit.
    pub(crate) fn fill(self, waiting: &mut VecDeque<(u64, BundleItem)>) -> Self {
        let mut bytes = 0;
        let fitting = waiting.iter().take(MAX_ITEMS).take_while(|(_, item)| {
            bytes += item.parts().1.len();
            bytes <= MAX_PAYLOAD_BYTES
        });
        let count = fitting.count().max(1).min(waiting.len());
        Self { items: waiting.drain(..count).collect(), ..self }
    }

    /// Encodes the bundle. Each item consists of its kind, its session number, the message length and the message.
    /// Numbers are little-endian.
    pub fn encode(&self) -> List {
        let mut items =
            Vec::with_capacity(self.items.iter().map(|(_, item)| ITEM_HEAD_BYTES + item.parts().1.len()).sum());
        for (session, item) in &self.items {
            let (kind, message) = item.parts();
            items.push(kind);
            items.extend(session.to_le_bytes());
            items.extend(u32::try_from(message.len()).unwrap_or(u32::MAX).to_le_bytes());
            items.extend_from_slice(message);
        }
        List::new()
            .with_u64("round", self.round)
            .with_u64s("again", &self.repeated)
            .with_u64s("voted", &self.voted)
            .with_u8s("items", &items)
    }

    /// Decodes a bundle.
    ///
    /// # Errors
    /// Fails if a field is missing or malformed, or has too many entries.
    pub fn decode(list: &List) -> Result<Self, MissingField> {
        let round = list.u64("round").ok_or_else(|| MissingField::field("round"))?;
        let sessions = |name| {
            Some(list.u64s(name).unwrap_or_default().to_vec())
                .filter(|all| all.len() <= MAX_REPEATED)
                .ok_or_else(|| MissingField::field(name))
        };
        let (mut bytes, mut items) = (list.u8s("items").unwrap_or_default(), Vec::new());
        while !bytes.is_empty() {
            items.push(
                decode_item(&mut bytes)
                    .filter(|_| items.len() < MAX_ITEMS)
                    .ok_or_else(|| MissingField::field("items"))?,
            );
        }
        Ok(Self { round, repeated: sessions("again")?, voted: sessions("voted")?, items })
    }
}

fn decode_item(bytes: &mut &[u8]) -> Option<(u64, BundleItem)> {
    let (kind, rest) = bytes.split_first()?;
    let (session, rest) = rest.split_first_chunk()?;
    let (length, rest) = rest.split_first_chunk()?;
    let (message, rest) = rest.split_at_checked(u32::from_le_bytes(*length).try_into().ok()?)?;
    *bytes = rest;
    let item = match kind {
        1 => BundleItem::Open(message.to_vec()),
        2 => BundleItem::Message(message.to_vec()),
        3 => BundleItem::Close,
        _ => return None,
    };
    Some((u64::from_le_bytes(*session), item))
}
