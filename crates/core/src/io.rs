//! The inputs, actions and identifiers that the state machines and the daemon process exchange.

pub(crate) mod action;
pub(crate) mod caller;
pub mod clients;
pub(crate) mod ids;
pub(crate) mod input;
pub mod path_health;
pub(crate) mod session;
