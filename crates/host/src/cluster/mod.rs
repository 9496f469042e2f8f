//! Requests between nodes on behalf of an operator, and the cluster-wide view and history that are built from them.
//! The daemon sends these requests, because it has the secret and the addresses that are in effect.

pub mod apply;
pub mod apply_key;
pub mod history;
pub mod images;
pub mod incoming;
pub mod peer;
pub mod survey;
pub mod transfer;
pub mod trial;
