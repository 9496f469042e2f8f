//! Requests between nodes on behalf of an operator, and the cluster-wide view and history that are built from them.
//! The daemon sends these requests, because it has the secret and the addresses that are in effect.

pub mod alert_notes;
pub mod apply;
pub mod apply_key;
pub mod call;
pub mod causes;
mod choice;
mod cut_link;
mod headline;
pub mod history;
pub mod images;
mod merge;
pub mod peer;
pub mod print;
pub mod report;
pub mod status;
pub mod survey;
pub mod transfer;
pub mod trial;
pub mod view;
