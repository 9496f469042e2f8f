//! The helper processes that only the daemon starts. Each is the hastmon binary under another process title.

pub mod fork_server;
pub mod images;
pub mod replica;
pub mod route;
pub mod status_runner;
pub(crate) mod streams;
pub mod tunnel;
pub mod watchdog_feeder;
