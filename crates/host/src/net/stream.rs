//! The transport of [`hastmon_parts::channel`]. Two daemons authenticate a connection and agree on a key for it
//! ([`admission`]). Their replica helpers then take it over and carry the bytes ([`relay`]), so a helper never has the
//! secret, and a daemon never has the data.

pub mod admission;
pub mod relay;
#[cfg(test)]
mod tests;
mod window;

/// The random key of one stream.
pub type StreamKey = [u8; 32];
