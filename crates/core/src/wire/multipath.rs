//! The fields that combine several connections into one multipath link. They are added to other protocol 1 messages.
//! This module defines only their encoding.

use super::MissingField;
use super::nv::List;

/// Fields of a first message that identify the connection as one path of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PathHeader {
    /// The link's ID, chosen at random by the connecting node.
    pub link: u64,
    /// The index of this path among the addresses being connected to.
    pub number: u8,
    /// Whether the link is already up over another path. A receiver that does not know the link must then report that
    /// instead of starting a new one.
    pub joins: bool,
}

impl PathHeader {
    /// Adds these fields to a first message.
    #[must_use]
    pub fn add_to(self, hello: List) -> List {
        hello.with_u64("link", self.link).with_u8("way", self.number).with_flag("joins", self.joins)
    }

    /// Reads the fields from a first message. Returns `None` for a single-path link.
    pub fn decode(hello: &List) -> Option<Self> {
        Some(Self { link: hello.u64("link")?, number: hello.u8("way")?, joins: hello.flag("joins") })
    }

    /// Marks the reply to a first message to indicate that the link may have several paths.
    #[must_use]
    pub fn accept_multipath(answer: List) -> List {
        answer.with_u8("ways", 1)
    }

    /// Whether the reply allows several paths.
    pub fn is_multipath_accepted(answer: &List) -> bool {
        answer.flag("ways")
    }
}

/// Fields of every later message: its sequence number, and the acknowledgement of the peer's messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SequenceHeader {
    /// The sequence number, counted from 1 in each direction of a link; `None` for a pure acknowledgement.
    pub number: Option<u64>,
    /// All messages up to this number have been received.
    pub acked: u64,
}

impl SequenceHeader {
    /// Adds these fields to a message.
    #[must_use]
    pub fn add_to(self, message: List) -> List {
        let list = message.with_u64("link_heard", self.acked);
        list.with_some(self.number, |list, number| list.with_u64("link_number", number))
    }

    /// Reads the fields from a message.
    ///
    /// # Errors
    /// Fails if the message has no acknowledgement field.
    pub fn decode(message: &List) -> Result<Self, MissingField> {
        let acked = message.u64("link_heard").ok_or_else(|| MissingField::field("link_heard"))?;
        Ok(Self { number: message.u64("link_number"), acked })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn multipath_fields_round_trip_and_are_absent_unless_added() {
        let hello = List::new().with_str("node", "a");
        assert_eq!((PathHeader::decode(&hello), PathHeader::is_multipath_accepted(&hello)), (None, false));
        for joins in [false, true] {
            let path = PathHeader { link: u64::MAX, number: 3, joins };
            assert_eq!(PathHeader::decode(&path.add_to(hello.clone())), Some(path));
        }
        assert!(PathHeader::is_multipath_accepted(&PathHeader::accept_multipath(hello.clone())));
        for number in [None, Some(7)] {
            let header = SequenceHeader { number, acked: 9 };
            assert_eq!(SequenceHeader::decode(&header.add_to(hello.clone())), Ok(header));
        }
        assert!(SequenceHeader::decode(&hello).is_err());
    }
}
