//! The facts, the text and the delivery of alerts. [`hastmon_core::alert`] decides who sends them, and when.

pub mod delivery;
pub mod facts;
pub mod message;
