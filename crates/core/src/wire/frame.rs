//! The frame around every message: `version: u8`, `size: u32` (little-endian), then `size` bytes.
//!
//! This module decides which versions and sizes are accepted, and does no I/O. The size is checked before any memory is
//! allocated for the message.

use alloc::vec::Vec;

pub use super::CONTROL_LIMIT;
use super::nv::List;

/// The size of the frame header in bytes.
pub const HEADER_SIZE: usize = 5;

/// Maximum size of a network message, in bytes without the header. The largest known message, a status reply for one
/// resource, takes about 400 bytes plus 70 per remote.
pub const NETWORK_LIMIT: usize = 64 << 10;

/// The number of bytes that encryption adds to a protocol 1 list: the header of the pair that carries it, a public key
/// (in the reply to a first message), a tag and padding.
const ENCRYPTION_OVERHEAD: usize = 14 + 32 + 16 + 7;

/// Maximum size of a protocol 1 list. It still fits into a network message after encryption, so any list that can be
/// sent without a key can also be sent with one. The limit also keeps each Noise message below its maximum of 65,535
/// bytes.
pub const PLAINTEXT_LIMIT: usize = NETWORK_LIMIT - ENCRYPTION_OVERHEAD;

/// The supported protocol versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Version {
    /// The protocol of hastmon 0.3, also used by every version on the control socket.
    V0 = 0,
    /// The protocol of nodes that use the lease.
    V1 = 1,
}

impl Version {
    /// The number on the wire.
    pub const fn to_wire(self) -> u8 {
        self as u8
    }
}

/// The decoded frame header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// The protocol version of the message.
    pub version: Version,
    /// The number of bytes that follow, already checked against the limit.
    pub size: usize,
}

/// An unacceptable header. The following bytes cannot be interpreted, so the connection must be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HeaderError {
    /// The protocol version is not accepted.
    #[error(
        "the peer speaks protocol version {0}, which this node does not support: check that the peer is hastmon, \
         and check its version"
    )]
    Version(u8),
    /// The announced size exceeds the limit.
    #[error(transparent)]
    TooLarge(#[from] TooLarge),
}

/// Error: a message exceeds the size limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a message of {size} bytes, but at most {limit} are allowed here")]
pub struct TooLarge {
    /// The size of the message in bytes.
    pub size: usize,
    /// The limit in bytes.
    pub limit: usize,
}

impl Header {
    /// Decodes and validates a header, accepting only `versions`. `limit` is [`NETWORK_LIMIT`] or [`CONTROL_LIMIT`].
    pub fn decode(bytes: [u8; HEADER_SIZE], versions: &[Version], limit: usize) -> Result<Self, HeaderError> {
        let [version, size @ ..] = bytes;
        let known = versions.iter().copied().find(|known| known.to_wire() == version);
        let version = known.ok_or(HeaderError::Version(version))?;
        let size = usize::try_from(u32::from_le_bytes(size)).unwrap_or(usize::MAX);
        if size > limit {
            return Err(TooLarge { size, limit }.into());
        }
        Ok(Self { version, size })
    }
}

/// Encodes a complete frame, ready to be sent. `limit` is the receiver's size limit in bytes.
pub fn encode(version: Version, list: &List, limit: usize) -> Result<Vec<u8>, TooLarge> {
    let body = list.encode();
    let size = body.len();
    let wire_size = u32::try_from(size).ok().filter(|_| size <= limit).ok_or(TooLarge { size, limit })?;
    let mut message = Vec::with_capacity(HEADER_SIZE + size);
    message.push(version.to_wire());
    message.extend(wire_size.to_le_bytes());
    message.extend(body);
    Ok(message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const BOTH: [Version; 2] = [Version::V0, Version::V1];

    #[test]
    fn unsupported_version_is_rejected_with_its_number() {
        assert_eq!(Header::decode([1, 0, 0, 0, 0], &[Version::V0], NETWORK_LIMIT), Err(HeaderError::Version(1)));
        assert_eq!(Header::decode([0, 0, 0, 0, 0], &[Version::V1], NETWORK_LIMIT), Err(HeaderError::Version(0)));
        assert_eq!(Header::decode([2, 0, 0, 0, 0], &BOTH, NETWORK_LIMIT), Err(HeaderError::Version(2)));
        assert_eq!(Header::decode(*b"GET /", &BOTH, NETWORK_LIMIT), Err(HeaderError::Version(b'G')));
    }

    #[test]
    fn size_is_accepted_up_to_the_limit() {
        assert_eq!(
            Header::decode([0, 0, 0, 1, 0], &BOTH, NETWORK_LIMIT),
            Ok(Header { version: Version::V0, size: 65_536 })
        );
        assert_eq!(
            Header::decode([0, 1, 0, 1, 0], &BOTH, NETWORK_LIMIT),
            Err(TooLarge { size: 65_537, limit: NETWORK_LIMIT }.into())
        );
        assert!(Header::decode([0, 1, 0, 1, 0], &BOTH, CONTROL_LIMIT).is_ok());
        assert!(Header::decode([0, 0xff, 0xff, 0xff, 0xff], &BOTH, CONTROL_LIMIT).is_err());
    }

    #[test]
    fn message_above_the_receivers_limit_is_not_encoded() {
        let list = List::new().with_u8s("x", &[7; 100]);
        let size = list.encode().len();
        assert!(encode(Version::V0, &list, size).is_ok());
        assert_eq!(encode(Version::V0, &list, size - 1), Err(TooLarge { size, limit: size - 1 }));
    }

    #[test]
    fn largest_plaintext_still_fits_after_encryption() {
        // The largest possible encrypted reply to a first message.
        let sealed = List::new().with_u8s("noise", &alloc::vec![7; PLAINTEXT_LIMIT + 32 + 16]);
        assert!(encode(Version::V1, &sealed, NETWORK_LIMIT).is_ok());
        const { assert!(PLAINTEXT_LIMIT + 32 + 16 <= 65_535) };
    }

    proptest! {
        #[test]
        fn any_header_gives_a_size_within_the_limit_or_an_error(bytes: [u8; HEADER_SIZE], limit: u32) {
            let limit = limit as usize;
            if let Ok(header) = Header::decode(bytes, &BOTH, limit) {
                prop_assert!(header.size <= limit && bytes[0] <= 1);
            }
        }

        #[test]
        fn header_states_the_version_and_size_of_the_message(text in "[^\0]{0,200}", newer: bool) {
            let version = if newer { Version::V1 } else { Version::V0 };
            let list = List::new().with_str("x", &text);
            let message = encode(version, &list, NETWORK_LIMIT).unwrap();
            let (header, body) = message.split_first_chunk().unwrap();
            let expected = Header { version, size: body.len() };
            prop_assert_eq!(Header::decode(*header, &BOTH, NETWORK_LIMIT), Ok(expected));
            prop_assert_eq!(List::decode(body), Ok(list));
        }
    }
}
