//! The helper processes that both programs use. Each is the binary started under another process title.

pub mod fence_agent;
pub mod parts;
pub mod probes;
