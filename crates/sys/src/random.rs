//! Random numbers from the kernel. A function fails only if the kernel has no source for them.

use std::io;
use std::time::UNIX_EPOCH;

/// Fills a buffer with bytes that are fit for a key.
pub fn fill(bytes: &mut [u8]) -> io::Result<()> {
    getrandom::fill(bytes).map_err(|error| io::Error::other(error.to_string()))
}

/// A number that cannot be guessed.
pub fn number() -> Result<u64, String> {
    getrandom::u64().map_err(|error| format!("cannot get a random number: {error}"))
}

/// A secret of 32 hexadecimal digits.
pub fn token() -> io::Result<String> {
    let mut bytes = [0; 16];
    fill(&mut bytes).map(|()| format!("{:032x}", u128::from_le_bytes(bytes)))
}

/// A number that differs for each call. It need not be secret, so the clock is the fallback.
pub fn identifier() -> u64 {
    let time = || UNIX_EPOCH.elapsed().unwrap_or_default();
    number().unwrap_or_else(|_| time().as_secs() << 32 | u64::from(time().subsec_nanos()))
}
