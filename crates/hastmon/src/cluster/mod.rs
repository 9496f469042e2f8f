//! Requests between nodes on behalf of an operator, and the cluster-wide view and history that are built from them.
//! The daemon sends these requests, because it has the secret and the addresses that are in effect.

pub(crate) mod apply;
pub(crate) mod apply_key;
pub(crate) mod call;
pub(crate) mod causes;
mod cut_link;
mod headline;
pub(crate) mod history;
mod merge;
pub(crate) mod peer;
pub(crate) mod report;
pub(crate) mod status;
pub(crate) mod survey;
pub(crate) mod transfer;
pub(crate) mod trial;
pub(crate) mod view;
