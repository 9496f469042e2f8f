//! The authentication tag of a protocol 1 first message, with which a node proves that it has the key before it gets a
//! reply. A reply would allow offline guessing of the secret, so a client at an unconfigured address gets none without
//! a tag.
//!
//! This module encodes tags, verifies them and detects replays. Authorization happens elsewhere. The tag is an
//! HMAC-SHA256, keyed with the secret, of all other pairs: node, resource, and the Noise message with its fresh public
//! key. An eavesdropper can also test guessed secrets against the tag, so it is sent only after a connection without it
//! has failed.
//!
//! The tag is a second pair named `noise`, and the last pair of the message. All versions exclude every pair with that
//! name from the prologue and read only the first one. Under any other name, the Noise message and the tag would depend
//! on each other.

use alloc::collections::{BTreeSet, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;

use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use super::nv::{List, Value};
use crate::config::{Address, Key};

/// The name of the field that carries a Noise message.
pub const NOISE: &str = "noise";
/// The field that marks a refusal which a tag would have prevented.
const WANTED: &str = "tag_wanted";
/// The field of a hello that lists the sender's addresses according to its own configuration.
const OWN_ADDRESSES: &str = "called";
/// A domain separation prefix, so that no other value derived from the secret can serve as a tag.
const PURPOSE: &[u8] = b"hastmon protocol 1 first message";
/// The size of one tag in bytes. While the secret is being changed, a message has two tags.
const SIZE: usize = 32;
/// Maximum number of messages stored for replay detection: twice those of a thousand resources from four nodes over two
/// networks. This takes about half a MiB, and only nodes that have the key can fill it.
const MAX_SEEN: usize = 16_384;

/// The result of checking the first message from an unknown address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TagCheck {
    /// The sender is the named node of the resource and has the key.
    Authenticated(String),
    /// The message looks like the first attempt of a node with a key. A real node will reconnect at once with a tag.
    NoTagYet,
    /// The sender is unauthenticated.
    Unauthenticated,
}

/// Adds the tag to a first message that already contains its Noise message.
#[must_use]
pub fn add(first: List, key: &Key) -> List {
    let covered = first.encode();
    let tags: Vec<u8> =
        key.secrets().filter_map(|secret| hmac(secret.as_bytes(), &[PURPOSE, &covered])).flatten().collect();
    first.with_u8s(NOISE, &tags)
}

/// Adds the sender's own configured addresses to a hello. They distinguish a replaced host from its successor, which
/// has the same name and key.
#[must_use]
pub fn with_own_addresses(hello: List, addresses: &[Address]) -> List {
    let places: Vec<String> = addresses.iter().flat_map(Address::paths).map(Address::endpoint_key).collect();
    hello.with_str(OWN_ADDRESSES, &places.join(","))
}

/// The endpoint keys of the sender according to its own configuration, separated by commas.
pub(crate) fn own_addresses(hello: &List) -> &str {
    hello.str(OWN_ADDRESSES).unwrap_or_default()
}

/// Whether the sender's own configuration lists the sender at this address.
pub(crate) fn lists_own_address(hello: &List, address: &Address) -> bool {
    let places = own_addresses(hello);
    address.paths().map(Address::endpoint_key).any(|place| places.split(',').any(|listed| listed == place))
}

/// Whether a first message has a Noise message, and no tag.
pub(crate) fn is_missing(first: &List) -> bool {
    first.pairs().filter(|(name, _)| *name == NOISE).count() == 1
}

/// Verifies the tag against each secret. Returns an ID of the message for replay detection, or `None` if the tag is
/// invalid.
pub(crate) fn verify(first: &List, key: &Key) -> Option<u64> {
    let (NOISE, Value::U8s(tags)) = first.pairs().last()? else { return None };
    let others = first.pairs().take(first.pairs().len() - 1);
    let covered = others.fold(List::new(), |list, (name, value)| list.with(name, value.clone()));
    if !is_missing(&covered) || ![SIZE, 2 * SIZE].contains(&tags.len()) {
        return None;
    }
    let covered = covered.encode();
    let mut is_right = subtle::Choice::from(0);
    for secret in key.secrets() {
        let expected = hmac(secret.as_bytes(), &[PURPOSE, &covered])?;
        tags.chunks(SIZE).for_each(|tag| is_right |= tag.ct_eq(&expected));
    }
    // The ID must not depend on the tags, because an attacker could swap two tags or omit one.
    let name = || Sha256::digest(&covered).first_chunk().copied().map(u64::from_le_bytes);
    bool::from(is_right).then(name)?
}

/// Marks a refusal to indicate that the client may retry with a tag.
pub(crate) fn request_tag(refusal: List) -> List {
    refusal.with_flag(WANTED, true)
}

/// Whether a refusal invites a retry with a tag.
pub fn is_requested(refusal: &List) -> bool {
    refusal.flag(WANTED)
}

/// The IDs of the latest first messages with valid tags. Each message is accepted only once, so a recording cannot be
/// replayed.
#[derive(Debug, Default)]
pub struct ReplayCache {
    ids: BTreeSet<u64>,
    /// The same IDs, oldest first.
    order: VecDeque<u64>,
}

impl ReplayCache {
    /// Records the ID and returns whether it was new.
    pub(crate) fn insert_if_new(&mut self, id: u64) -> bool {
        if !self.ids.insert(id) {
            return false;
        }
        if self.order.len() == MAX_SEEN {
            self.order.pop_front().map(|oldest| self.ids.remove(&oldest));
        }
        self.order.push_back(id);
        true
    }
}

/// HMAC-SHA256 (RFC 2104).
fn hmac(secret: &[u8], parts: &[&[u8]]) -> Option<[u8; SIZE]> {
    // HMAC accepts a key of any length, so this cannot fail.
    let mac = Hmac::<Sha256>::new_from_slice(secret).ok()?;
    Some(parts.iter().fold(mac, Mac::chain_update).finalize().into_bytes().into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Algorithm, Secret};
    use alloc::format;
    use zeroize::Zeroizing;

    fn key(secret: &str, former: Option<&str>) -> Key {
        let of = |text: &str| Secret::new(Zeroizing::new(text.into()));
        Key { former: former.map(of), ..Key::new(Algorithm::Sha256, of(secret)) }
    }

    fn first(node: &str, resource: &str, noise: u8) -> List {
        List::new().with_str("node", node).with_str("resource", resource).with_u8s(NOISE, &[noise; 48])
    }

    fn tags(tagged: &List) -> Vec<u8> {
        let Some((_, Value::U8s(tags))) = tagged.pairs().last() else { panic!("no tag") };
        tags.to_vec()
    }

    #[test]
    fn hmac_matches_rfc_4231_test_vectors() {
        let hex = |mac: Option<[u8; SIZE]>| mac.unwrap().map(|byte| format!("{byte:02x}")).concat();
        assert_eq!(
            hex(hmac(b"Jefe", &[b"what do ya want ", b"for nothing?"])),
            "5bdcc146bf60754e6a042426089575c75a003f089d2739839dec58b964ec3843"
        );
        assert_eq!(
            hex(hmac(&[0xaa; 131], &[b"Test Using Larger Than Block-Size Key - Hash Key First"])),
            "60e431591ee0b67f0d8a26aacbf5b77f8e0bc6213728c5140546040f0ee37f54"
        );
    }

    #[test]
    fn tag_is_valid_only_for_its_secret_node_resource_and_noise_message() {
        let one = key("one", None);
        let tagged = List::decode(&add(first("b", "web", 1), &one).encode()).unwrap();
        assert!(verify(&tagged, &one).is_some() && !is_missing(&tagged));
        assert_eq!(tagged.u8s(NOISE), Some(&[1; 48][..]), "who knows no tags reads the Noise message");
        assert_eq!(verify(&tagged, &key("two", None)), None);
        let tag = tags(&tagged);
        let more = first("b", "web", 1).with_u8("joins", 1);
        for other in [first("c", "web", 1), first("b", "db", 1), first("b", "web", 2), more] {
            assert_eq!(verify(&other.with_u8s(NOISE, &tag), &one), None);
        }
        for wrong in [&[][..], &tag[..1], &tag[..SIZE - 1], &tag.repeat(3)] {
            assert_eq!(verify(&first("b", "web", 1).with_u8s(NOISE, wrong), &one), None);
        }
        assert_eq!((verify(&List::new(), &one), verify(&tagged.with_u8("behind", 1), &one)), (None, None));
    }

    #[test]
    fn previous_secret_is_accepted_on_both_sides_and_keeps_the_message_id() {
        let (old, new) = (key("one", None), key("two", Some("one")));
        let names = [(&old, &new), (&new, &old), (&new, &new), (&key("three", Some("one")), &new)]
            .map(|(caller, called)| verify(&add(first("b", "web", 1), caller), called).unwrap());
        assert_eq!(names, [names[0]; 4]);
        assert_eq!(verify(&add(first("b", "web", 1), &old), &key("two", None)), None);
    }

    #[test]
    fn only_the_latest_messages_are_remembered() {
        let mut seen = ReplayCache::default();
        let most = MAX_SEEN as u64;
        assert!((0..=most).all(|name| seen.insert_if_new(name)));
        assert!((1..=most).all(|name| !seen.insert_if_new(name)));
        assert_eq!((seen.ids.len(), seen.order.len(), seen.insert_if_new(0)), (MAX_SEEN, MAX_SEEN, true));
    }
}
