//! The encryption of a protocol 1 session: `Noise_NNpsk2_25519_ChaChaPoly_SHA256`. Seals and unseals lists, does no
//! I/O, and never prints a secret.
//!
//! A sealed list has one pair, `noise`, with a Noise message whose payload is the encoded list. In the first message of
//! a connection, `noise` has an empty payload and accompanies the other fields. They are its prologue, so any change to
//! them is detected. `psk2` mixes the key into the answer. The first message therefore proves nothing about its sender
//! (except by a tag), the answer authenticates the server, and the next sealed list authenticates the client. Both
//! sides contribute fresh random values, so a replay is useless.

use hastmon_core::config::{Key, Secret};
use hastmon_core::wire::MissingField;
use hastmon_core::wire::frame::{self, NETWORK_LIMIT, PLAINTEXT_LIMIT, TooLarge, Version};
use hastmon_core::wire::nv::List;
pub(super) use hastmon_core::wire::tag::NOISE;
use hkdf::Hkdf;
use sha2::Sha256;
use snow::{Builder, HandshakeState, TransportState};
use zeroize::Zeroizing;

use super::SessionError;
use crate::net::NetError;

/// The protocol name. It is part of every derived key and every prologue.
const PROTOCOL: &[u8] = b"hastmon protocol 1";
/// The protocol version, also used in the key derivation.
const VERSION: u8 = 1;
const PATTERN: &str = "Noise_NNpsk2_25519_ChaChaPoly_SHA256";
/// The position of the pre-shared key, as given by the pattern's name.
const PSK_POSITION: u8 = 2;

/// The field of a first message that names the resource, to which the key is bound.
const RESOURCE: &str = "resource";
/// The field with a second copy of the answer, sealed with the other of two secrets.
const SECOND_NOISE: &str = "noise2";

/// The overhead of a handshake message: a public key and a tag.
const HANDSHAKE_OVERHEAD: usize = 32 + 16;
/// The overhead of any later message: a tag.
const TAG_SIZE: usize = 16;

/// The maximum number of messages per direction and session. It is far below the 64-bit counter that must never wrap,
/// and lasts 34 years at one message per millisecond.
const MAX_MESSAGES: u64 = 1 << 40;

/// The client's side of a handshake, between its first message and the answer.
pub(super) struct Handshake {
    /// Boxed, or every future that waits for an answer would reserve space for it, even without a key.
    state: Box<HandshakeState>,
    /// The pre-shared key of each valid secret, the configured one first.
    psks: Vec<Psk>,
}

impl Handshake {
    /// Starts a handshake. Also returns the first message to send: `hello` with its `noise` field.
    #[inline(never)]
    pub(super) fn begin(key: &Key, hello: &List) -> Result<(Self, List), SessionError> {
        let hello = without_noise(hello);
        encode_checked(&hello)?;
        let psks = derive_all(key, &hello)?;
        // The key is not used before the answer.
        let psk = psks.first().ok_or(SessionError::Mismatch)?;
        let mut state = builder(psk, &prologue(&hello))?.build_initiator().map_err(SessionError::Noise)?;
        let message = write(HANDSHAKE_OVERHEAD, &[], |payload, out| state.write_message(payload, out))?;
        Ok((Self { state: Box::new(state), psks }, hello.with_u8s(NOISE, &message)))
    }

    /// Completes the handshake with the sealed answer. Returns the cipher, the answer, and whether only the previous
    /// secret opened it.
    #[inline(never)]
    pub(super) fn finish(self, sealed: &List) -> Result<(Cipher, List, bool), SessionError> {
        let Self { mut state, psks } = self;
        for (at, psk) in psks.iter().enumerate() {
            state.set_psk(PSK_POSITION.into(), psk.as_slice()).map_err(SessionError::Noise)?;
            for message in [NOISE, SECOND_NOISE].into_iter().filter_map(|name| sealed.u8s(name)) {
                // A failed read leaves the state unchanged.
                if let Ok(answer) = read(message, |message, out| state.read_message(message, out)) {
                    let state = state.into_transport_mode().map_err(SessionError::Noise)?;
                    return Ok((Cipher { state }, decode(&answer)?, at > 0));
                }
            }
        }
        Err(SessionError::Mismatch)
    }
}

/// The server's side: takes the `noise` of the first message and returns the sealed answer. With two secrets the answer
/// is sealed with each, because only the client's next message shows which one it has. There is one cipher per secret,
/// the configured one first.
pub(super) fn respond(
    key: &Key,
    first: &List,
    message: &[u8],
    answer: &List,
) -> Result<(Vec<Cipher>, List), SessionError> {
    let hello = without_noise(first);
    let (mut ciphers, mut messages) = (Vec::new(), Vec::new());
    for psk in derive_all(key, &hello)? {
        let (cipher, sealed) = respond_by(&psk, &hello, message, answer)?;
        ciphers.push(cipher);
        messages.push(sealed);
    }
    // Randomize the order, because a long answer has only the first copy.
    if messages.len() > 1 && hastmon_sys::random::number().is_ok_and(|number| number % 2 == 0) {
        messages.reverse();
    }
    let both = [NOISE, SECOND_NOISE].into_iter().zip(&messages);
    let both = both.fold(List::new(), |list, (name, message)| list.with_u8s(name, message));
    // A long answer fits only once. A client that retries eventually gets the other copy.
    let sealed = match (frame::encode(Version::V1, &both, NETWORK_LIMIT), messages.first()) {
        (Err(_), Some(one)) => List::new().with_u8s(NOISE, one),
        _ => both,
    };
    Ok((ciphers, sealed))
}

fn respond_by(psk: &Psk, hello: &List, message: &[u8], answer: &List) -> Result<(Cipher, Vec<u8>), SessionError> {
    let mut state = builder(psk, &prologue(hello))?.build_responder().map_err(SessionError::Noise)?;
    if !read(message, |message, out| state.read_message(message, out))?.is_empty() {
        return Err(SessionError::Mismatch);
    }
    let sealed = write(HANDSHAKE_OVERHEAD, &encode_checked(answer)?, |payload, out| state.write_message(payload, out))?;
    let state = state.into_transport_mode().map_err(SessionError::Noise)?;
    Ok((Cipher { state }, sealed))
}

/// Both directions of an established session. Its counters make each message valid at one position only.
pub(super) struct Cipher {
    state: TransportState,
}

impl Cipher {
    pub(super) fn seal(&mut self, list: &List) -> Result<List, SessionError> {
        let payload = encode_checked(list)?;
        if self.state.sending_nonce() >= MAX_MESSAGES {
            return Err(SessionError::Exhausted);
        }
        let sealed = write(TAG_SIZE, &payload, |payload, out| self.state.write_message(payload, out))?;
        Ok(List::new().with_u8s(NOISE, &sealed))
    }

    pub(super) fn unseal(&mut self, sealed: &List) -> Result<List, SessionError> {
        if self.state.receiving_nonce() >= MAX_MESSAGES {
            return Err(SessionError::Exhausted);
        }
        let message = sealed.u8s(NOISE).ok_or(SessionError::Mismatch)?;
        decode(&read(message, |message, out| self.state.read_message(message, out))?)
    }
}

/// Encodes a list, or fails if it is too large to send.
pub(super) fn encode_checked(list: &List) -> Result<Vec<u8>, SessionError> {
    let bytes = list.encode();
    if bytes.len() > PLAINTEXT_LIMIT {
        return Err(NetError::from(TooLarge { size: bytes.len(), limit: PLAINTEXT_LIMIT }).into());
    }
    Ok(bytes)
}

/// The pre-shared key derived from a secret for one resource.
type Psk = Zeroizing<[u8; 32]>;

/// Derives the key of each valid secret, the configured one first.
fn derive_all(key: &Key, hello: &List) -> Result<Vec<Psk>, SessionError> {
    key.secrets().map(|secret| derive(secret, hello)).collect()
}

/// HKDF-SHA256 of the secret, bound to the protocol and the resource. If resources share a secret, a session of one is
/// useless for another. The key's algorithm setting is not used.
fn derive(secret: &Secret, hello: &List) -> Result<Psk, SessionError> {
    let resource = hello.str(RESOURCE).ok_or_else(|| NetError::from(MissingField(RESOURCE.into())))?;
    let mut psk = Zeroizing::new([0; 32]);
    Hkdf::<Sha256>::new(Some(PROTOCOL), secret.as_bytes())
        .expand_multi_info(&[&[VERSION], resource.as_bytes()], psk.as_mut())
        // This fails only for an output length that SHA256 cannot give, and the length is fixed.
        .map_err(|_| SessionError::Mismatch)?;
    Ok(psk)
}

fn prologue(hello: &List) -> Vec<u8> {
    [PROTOCOL, &hello.encode()].concat()
}

fn builder<'a>(psk: &'a [u8; 32], prologue: &'a [u8]) -> Result<Builder<'a>, SessionError> {
    let pattern = PATTERN.parse().map_err(SessionError::Noise)?;
    Builder::new(pattern)
        .psk(PSK_POSITION, psk)
        .and_then(|builder| builder.prologue(prologue))
        .map_err(SessionError::Noise)
}

pub(super) fn without_noise(list: &List) -> List {
    let others = list.pairs().filter(|(name, _)| *name != NOISE);
    others.fold(List::new(), |list, (name, value)| list.with(name, value.clone()))
}

/// Builds a Noise message with this payload.
fn write(
    overhead: usize,
    payload: &[u8],
    with: impl FnOnce(&[u8], &mut [u8]) -> Result<usize, snow::Error>,
) -> Result<Vec<u8>, SessionError> {
    let mut message = vec![0; payload.len() + overhead];
    let size = with(payload, &mut message).map_err(SessionError::Noise)?;
    message.truncate(size);
    Ok(message)
}

/// The payload of a Noise message. Every failure means the same: it was not made with this key for this position.
fn read(
    message: &[u8],
    with: impl FnOnce(&[u8], &mut [u8]) -> Result<usize, snow::Error>,
) -> Result<Vec<u8>, SessionError> {
    let mut payload = vec![0; message.len()];
    let size = with(message, &mut payload).map_err(|_| SessionError::Mismatch)?;
    payload.truncate(size);
    Ok(payload)
}

fn decode(bytes: &[u8]) -> Result<List, SessionError> {
    Ok(List::decode(bytes).map_err(NetError::from)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::secure::tests::{hello, key};

    fn pair() -> (Cipher, Cipher) {
        let (handshake, first) = Handshake::begin(&key("one"), &hello()).unwrap();
        let (mut theirs, sealed) = respond(&key("one"), &first, first.u8s(NOISE).unwrap(), &List::new()).unwrap();
        (handshake.finish(&sealed).unwrap().0, theirs.remove(0))
    }

    #[test]
    fn derived_key_depends_only_on_secret_and_resource() {
        let derived =
            |secret, resource| derive(&key(secret).secret, &List::new().with_str(RESOURCE, resource)).unwrap();
        assert_eq!(derived("one", "web"), derived("one", "web"));
        assert_ne!(derived("one", "web"), derived("two", "web"));
        assert_ne!(derived("one", "web"), derived("one", "db"));
        // Computed with another implementation (Python's hmac): nodes of different versions must agree on it.
        assert_eq!(derived("one", "web").as_slice()[..8], EXPECTED);
    }

    /// The first bytes of the key of resource "web" with the secret "one".
    const EXPECTED: [u8; 8] = [0x99, 0x40, 0xc9, 0x2b, 0x0a, 0xbb, 0x16, 0x5b];

    #[test]
    fn a_session_ends_before_its_counters_do() {
        let (mut ours, mut theirs) = pair();
        let sealed = ours.seal(&List::new()).unwrap();
        theirs.state.set_receiving_nonce(MAX_MESSAGES);
        assert!(matches!(theirs.unseal(&sealed), Err(SessionError::Exhausted)));
    }

    #[test]
    fn largest_allowed_list_can_be_sealed_but_no_larger_one() {
        // A pair has 14 bytes around a value that is a multiple of 8.
        let largest = (PLAINTEXT_LIMIT - 14) / 8 * 8;
        let list = |size| List::new().with_u8s("x", &vec![7; size]);
        let (mut ours, mut theirs) = pair();
        let sealed = ours.seal(&list(largest)).unwrap();
        assert_eq!(theirs.unseal(&sealed).unwrap(), list(largest));
        let error = ours.seal(&list(largest + 1)).unwrap_err();
        assert!(matches!(error, SessionError::Net(NetError::TooLarge(_))), "{error}");
    }
}
