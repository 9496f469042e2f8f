//! The decisions that concern several nodes: the sequences of the operator's commands, and the view of the whole cluster.
//! Like the core, this crate does no I/O, and `no_std` enforces that.
#![no_std]

extern crate alloc;

pub mod call;
pub mod detach;
pub mod drain;
pub mod maintenance;
pub mod procedure;
pub mod rollout;
pub mod takeover;
pub mod verdict;
pub mod view;
