//! Helper processes. Each is the hastmon binary started under another process title.

pub mod fence_agent;
pub mod fork_server;
pub mod parts;
pub mod probes;
pub mod replica;
pub mod route;
pub mod status_runner;
pub mod watchdog_feeder;
