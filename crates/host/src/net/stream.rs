//! The transport of [`hastmon_part::store::channel`]. Two daemons authenticate a connection and agree on a key for it
//! ([`admission`]). Their replica helpers then take it over and carry the bytes ([`relay`]), so a helper never has the
//! secret, and a daemon never has the data. A connection between two database servers gets a process of its own
//! ([`tunnel`]).

pub mod admission;
pub mod relay;
#[cfg(test)]
mod tests;
pub mod tunnel;
mod window;

/// The random key of one stream.
pub type StreamKey = [u8; 32];
