//! The keyed digests by which two hosts compare files and passwords.

use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::Sha256;

/// The first 64 bits of an HMAC.
pub(super) fn digest(key: &str, pieces: &[&[u8]]) -> u64 {
    let Ok(mut mac) = Hmac::<Sha256>::new_from_slice(key.as_bytes()) else { return 0 };
    pieces.iter().for_each(|piece| mac.update(piece));
    mac.finalize().into_bytes().first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))
}
