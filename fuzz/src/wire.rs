//! Fuzz targets for the wire formats: any bytes decode to a value or an error, and every value survives a round trip.

use std::fmt::Debug;
use std::net::SocketAddr;

use hastmon_core::config::Algorithm;
use hastmon_core::lease::record::VoteRecord;
use hastmon_core::wire::bundle::Bundle;
use hastmon_core::wire::frame::{self, CONTROL_LIMIT, HEADER_SIZE, Header, HeaderError, NETWORK_LIMIT, Version};
use hastmon_core::wire::nv::{DecodeError, List};
use hastmon_core::wire::peer::{HeartbeatReply, Hello, PeerMessage, Welcome};
use hastmon_core::wire::reply::{PerResource, ReloadReply, Reply, RoleReply, StatusReply};
use hastmon_core::wire::request::{Request, Via};
use hastmon_core::wire::v0_session::{Heartbeat, LegacyReply};
use hastmon_core::wire::v0_signature::Signature;

use super::input::FuzzInput;

/// Fuzzes a name-value list without its frame.
pub fn nv(data: &[u8]) {
    match List::decode(data) {
        Ok(list) => {
            let bytes = list.encode();
            assert!(bytes.len() <= data.len(), "{} bytes become {}", data.len(), bytes.len());
            assert_eq!(List::decode(&bytes).as_ref(), Ok(&list));
        }
        Err(error) => assert!(!error.to_string().is_empty()),
    }
    let made = FuzzInput::new(data).list();
    assert_eq!(List::decode(&made.encode()), Ok(made));
}

/// Fuzzes framing. The first byte chooses the size limit, the second how the rest is fragmented. Fragmentation must not
/// change the result.
pub fn frame(data: &[u8]) {
    let mut input = FuzzInput::new(data);
    let limit = [NETWORK_LIMIT, CONTROL_LIMIT, 64, 0][input.below(4)];
    let pieces = input.byte();
    let stream = input.bytes(data.len());
    let whole = read_stream(stream, limit, |_| usize::MAX);
    let mut seed = pieces;
    let in_pieces = read_stream(stream, limit, |missing| {
        seed = seed.wrapping_mul(5).wrapping_add(17);
        // Deliver short reads, often a single byte.
        if seed & 0x40 == 0 { 1 } else { missing.min(usize::from(seed)) }
    });
    assert_eq!(whole, in_pieces);
    for list in whole.0 {
        let message = frame::encode(Version::V0, &list, limit).expect("what was taken can be sent");
        assert_eq!(read_stream(&message, limit, |_| 3), (vec![list], StreamEnd::Closed));
    }
}

/// How a stream ends.
#[derive(Debug, PartialEq, Eq)]
enum StreamEnd {
    Closed,
    Truncated,
    Header(HeaderError),
    Malformed(DecodeError),
}

/// Reads the messages of a stream as the daemon does (`MessageReader` in `crates/host/src/net.rs`). `arrives`
/// returns how many of the missing bytes are available.
fn read_stream(mut stream: &[u8], limit: usize, mut arrives: impl FnMut(usize) -> usize) -> (Vec<List>, StreamEnd) {
    let mut messages = Vec::new();
    let mut buffer: Vec<u8> = Vec::new();
    loop {
        let missing = match buffer.first_chunk::<HEADER_SIZE>() {
            None => HEADER_SIZE - buffer.len(),
            Some(header) => {
                let header = match Header::decode(*header, &[Version::V0], limit) {
                    Ok(header) => header,
                    Err(error) => return (messages, StreamEnd::Header(error)),
                };
                assert!(header.size <= limit);
                match buffer.get(HEADER_SIZE..HEADER_SIZE + header.size).map(List::decode) {
                    Some(Ok(list)) => {
                        messages.push(list);
                        buffer.clear();
                        continue;
                    }
                    Some(Err(error)) => return (messages, StreamEnd::Malformed(error)),
                    None => HEADER_SIZE + header.size - buffer.len(),
                }
            }
        };
        let (part, rest) = stream.split_at(arrives(missing).clamp(1, missing).min(stream.len()));
        if part.is_empty() {
            return (messages, if buffer.is_empty() { StreamEnd::Closed } else { StreamEnd::Truncated });
        }
        buffer.extend(part);
        stream = rest;
    }
}

/// Runs `check` on the bytes decoded as a list, and on a list generated from the protocol's field names.
fn each_list(data: &[u8], check: impl Fn(&List)) {
    if let Ok(list) = List::decode(data) {
        check(&list);
    }
    check(&FuzzInput::new(data).list());
}

/// Fuzzes the first message of a connection.
pub fn request(data: &[u8]) {
    each_list(data, |list| {
        let signature = Signature::decode(list);
        if let Some(signature) = &signature {
            check_signature(signature);
        }
        match Request::decode(list) {
            Ok(request) => {
                for via in [Via::ControlSocket, Via::Network(None), Via::Network(signature.as_ref())] {
                    let sent = request.encode(via);
                    assert_eq!(Request::decode(&sent).as_ref(), Ok(&request), "{via:?}");
                    let signed = if let Via::Network(Some(signature)) = via { Some(signature.clone()) } else { None };
                    assert_eq!(Signature::decode(&sent), signed);
                }
            }
            Err(error) => {
                assert!(!error.to_string().is_empty() && error.reply_code().is_none_or(|code| code.to_wire() > 0))
            }
        }
    });
}

/// Checks that a fuzzed signature never verifies, and that a correct one does.
fn check_signature(signature: &Signature) {
    let client = SocketAddr::from(([192, 0, 2, 1], 40_000));
    let server = SocketAddr::from(([0x2001, 0xdb8, 0, 0, 0, 0, 0, 1], 8458));
    for algorithm in Algorithm::ALL {
        for our_now_s in [0, signature.now_s, u64::MAX] {
            assert!(signature.verify(algorithm, b"a secret", our_now_s, client, server).is_err());
        }
        let right = Signature::new(algorithm, b"a secret", signature.now_s, client, server);
        assert_eq!(right.verify(algorithm, b"a secret", signature.now_s, client, server), Ok(()));
    }
}

/// Fuzzes the messages between a primary and a secondary in protocol 0.
pub fn session(data: &[u8]) {
    each_list(data, |list| {
        check_round_trip(list, Heartbeat::decode, Heartbeat::encode);
        check_round_trip(list, LegacyReply::decode, LegacyReply::encode);
    });
}

/// Fuzzes the replies to role, status and reload requests.
pub fn reply(data: &[u8]) {
    each_list(data, |list| {
        check_round_trip(list, RoleReply::decode, RoleReply::encode);
        check_round_trip(list, StatusReply::decode, StatusReply::encode);
        check_round_trip(list, ReloadReply::decode, ReloadReply::encode);
        check_reply::<hastmon_core::types::Role>(list);
        check_reply::<hastmon_core::wire::reply::ResourceStatus>(list);
    });
}

/// Fuzzes the peer messages of protocol 1 and the on-disk vote record.
pub fn peer(data: &[u8]) {
    let check = |list: &List| {
        check_round_trip(list, Hello::decode, Hello::encode);
        check_round_trip(list, Welcome::decode, Welcome::encode);
        check_round_trip(list, |list| PeerMessage::decode(list, "b"), PeerMessage::encode);
        check_round_trip(list, HeartbeatReply::decode, HeartbeatReply::encode);
        check_round_trip(list, Bundle::decode, Bundle::encode);
        if let Ok(hello) = Hello::decode(list) {
            assert!(hello.common_protocol().is_none_or(|protocol| protocol == 1));
        }
    };
    if let Ok(list) = List::decode(data) {
        check(&list);
    }
    check(&FuzzInput::new(data).peer_list());
    match VoteRecord::from_text(&String::from_utf8_lossy(data)) {
        Ok(record) => assert_eq!(VoteRecord::from_text(&record.to_text()), Ok(record)),
        Err(error) => assert!(!error.to_string().contains(char::is_control)),
    }
}

/// Checks that a reply has no more entries than its message has pairs.
fn check_reply<T: PerResource + Debug>(list: &List) {
    match Reply::<T>::decode(list) {
        Ok(Reply::Entries(entries)) => {
            assert!(entries.len() <= list.pairs().len());
            assert!(entries.iter().all(|entry| !matches!(entry.outcome, Err(0))));
        }
        Ok(Reply::Failed(error)) => assert_ne!(error, 0),
        Err(lacks) => assert!(!lacks.to_string().is_empty()),
    }
}

/// Checks that a decoded value fits in a frame and survives encoding and decoding again.
fn check_round_trip<T: Debug + PartialEq, E: Debug + PartialEq>(
    list: &List,
    decode: impl Fn(&List) -> Result<T, E>,
    encode: impl Fn(&T) -> List,
) {
    let Ok(value) = decode(list) else { return };
    let sent = frame::encode(Version::V0, &encode(&value), CONTROL_LIMIT).expect("it was smaller when it came");
    let body = sent.get(HEADER_SIZE..).unwrap_or_default();
    let again = List::decode(body).expect("what we send is a list");
    assert_eq!(decode(&again), Ok(value));
}
