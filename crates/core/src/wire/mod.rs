//! The wire formats: conversion between bytes and typed messages.
//!
//! This module decides whether bytes form a message and what it contains. Authorization and replies are handled
//! elsewhere.
//! The layers, from the outside in, are [`frame`] (version and size), [`nv`] (name-value pairs) and the messages.
//!
//! Protocol 0 consists of [`request`] (the first message of a connection) with its [`v0_signature`], [`v0_session`]
//! (between a primary and a secondary), and [`reply`] (to set role and status) with the extension [`detail`].
//! Protocol 1 consists of [`peer`] and, for many resources at once, [`bundle`]; [`multipath`] and [`tag`] add fields
//! to both.
//!
//! `tests/recorded_traffic.rs` checks the formats against traffic recorded from legacy daemons.

mod audit;
pub mod bundle;
pub mod detail;
mod findings;
pub mod frame;
pub mod last_release;
mod message;
pub(crate) mod notice;
pub mod nv;
pub mod operation;
pub mod peer;
mod probes;
mod reasons;
pub mod remote_status;
mod replication;
pub mod reply;
pub mod request;
mod routes;
pub mod sentences;
pub mod tag;
pub mod v0_session;
pub mod v0_signature;
mod vetoes;
mod warnings;

pub mod multipath;

use alloc::string::String;

/// Maximum message size on the control socket, in bytes without the header. It allows a status reply for 10,000
/// resources, each with a dozen remotes and five extra lines. Any client that can open this socket is trusted not to
/// exhaust the daemon's memory.
pub const CONTROL_LIMIT: usize = 32 << 20;

/// The version of this program, as sent to peers.
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Error: a required field of a message is missing or invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the message has no valid `{0}`: the peer is not hastmon, or is an unknown version of it")]
pub struct MissingField(
    /// The name of the missing field.
    pub String,
);

impl MissingField {
    fn field(name: &str) -> Self {
        Self(name.into())
    }
}

/// Reads the error number of a reply. Both 0 and a missing field mean success.
fn error_number(fields: nv::Fields<'_>, name: &str) -> Option<i16> {
    fields.i16(name).filter(|&number| number != 0)
}
