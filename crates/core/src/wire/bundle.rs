//! What two daemons say over a link that all of their resources share. Each resource has a session in it, which is a conversation of protocol 1
//! (`peer.rs`). The hello that opens the connection is that of its first session, with one field more; a node that does not echo that field knows no
//! bundles, and the connection is that session alone. Decides what a message says; never whether it is due.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use super::Lacks;
use super::nv::List;

/// Sessions that are repeated in one message. The daemon that hears it does for each what a beat takes, and shall not be late for others.
pub const MAX_AGAIN: usize = 512;

/// Items in one message, for the same reason.
pub const MAX_ITEMS: usize = 128;

/// No item is added to a message beyond so many bytes: half of what a frame may have.
const FULL_BYTES: usize = 32 << 10;

const ITEM_HEAD_BYTES: usize = 1 + 8 + 4;
const FIRST_SESSION: &str = "first_session";
const ENDS: &str = "ends";

/// Adds to a hello, or to its welcome, that bundles follow, in which this conversation has that number.
pub fn with_first_session(message: List, number: u64) -> List {
    message.with_u64(FIRST_SESSION, number)
}

/// Reads that.
pub fn first_session(message: &List) -> Option<u64> {
    message.u64(FIRST_SESSION)
}

/// Adds to an answer that its daemon is being stopped.
pub(crate) fn of_one_that_ends(message: List) -> List {
    message.with_u8(ENDS, 1)
}

/// Reads that.
pub(crate) fn is_of_one_that_ends(message: &List) -> bool {
    message.flag(ENDS)
}

/// One message of a link. Each of the caller is answered.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Bundle {
    /// Counts from 1, and is echoed in the answer. 0: it answers no message as a whole.
    pub round: u64,
    /// From the caller: these sessions say their last beat again, before any item. In the answer: of those, these would hear something else than last time.
    pub again: Vec<u64>,
    /// In the answer: of those, these have got the vote all the same.
    pub voted: Vec<u64>,
    /// What happens in sessions, by their numbers.
    pub items: Vec<(u64, Item)>,
}

/// What a beat that is repeated would be answered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Echo {
    Same,
    /// Something new, with the vote.
    Voted,
    Other,
}

/// Something happens in a session. Messages are encoded lists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Item {
    /// It begins, with this hello.
    Open(Vec<u8>),
    /// A message; the first answer is the welcome.
    Say(Vec<u8>),
    /// It ends. In the place of the welcome: not over this link; a connection of its own tells why.
    Close,
}

impl Item {
    fn parts(&self) -> (u8, &[u8]) {
        match self {
            Self::Open(message) => (1, message),
            Self::Say(message) => (2, message),
            Self::Close => (3, &[]),
        }
    }
}

impl Bundle {
    /// With as many of these items as fit.
    pub(crate) fn fill(self, waiting: &mut VecDeque<(u64, Item)>) -> Self {
        let mut bytes = 0;
        let fitting = waiting.iter().take(MAX_ITEMS).take_while(|(_, item)| {
            bytes += item.parts().1.len();
            bytes <= FULL_BYTES
        });
        let count = fitting.count().max(1).min(waiting.len());
        Self { items: waiting.drain(..count).collect(), ..self }
    }

    /// The message. An item is its kind, its session, the length of its message and that; numbers with their least byte first.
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
            .with_u64s("again", &self.again)
            .with_u64s("voted", &self.voted)
            .with_u8s("items", &items)
    }

    /// Reads it.
    ///
    /// # Errors
    /// What it lacks, or has too much of.
    pub fn decode(list: &List) -> Result<Self, Lacks> {
        let round = list.u64("round").ok_or_else(|| Lacks::field("round"))?;
        let sessions = |name| {
            Some(list.u64s(name).unwrap_or_default().to_vec())
                .filter(|all| all.len() <= MAX_AGAIN)
                .ok_or_else(|| Lacks::field(name))
        };
        let (mut bytes, mut items) = (list.u8s("items").unwrap_or_default(), Vec::new());
        while !bytes.is_empty() {
            items.push(item(&mut bytes).filter(|_| items.len() < MAX_ITEMS).ok_or_else(|| Lacks::field("items"))?);
        }
        Ok(Self { round, again: sessions("again")?, voted: sessions("voted")?, items })
    }
}

fn item(bytes: &mut &[u8]) -> Option<(u64, Item)> {
    let (kind, rest) = bytes.split_first()?;
    let (session, rest) = rest.split_first_chunk()?;
    let (length, rest) = rest.split_first_chunk()?;
    let (message, rest) = rest.split_at_checked(u32::from_le_bytes(*length).try_into().ok()?)?;
    *bytes = rest;
    let item = match kind {
        1 => Item::Open(message.to_vec()),
        2 => Item::Say(message.to_vec()),
        3 => Item::Close,
        _ => return None,
    };
    Some((u64::from_le_bytes(*session), item))
}
