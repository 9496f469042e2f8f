//! The I/O shell around `hastmon-core`: sockets, processes, clocks, and the two loops that execute the core's
//! decisions.
//!
//! [`daemon`] is the daemon's loop and [`worker`] that of a worker. Each is one `select!` and one `match` over
//! actions.

pub mod daemon;
#[cfg(test)]
mod format_tests;
pub mod helper;
pub mod ipc;
pub mod unit_upkeep;
pub mod worker;

use hastmon_core::event::{Event, Level};

/// Logs an event of a resource, or of the daemon as a whole.
fn log_event(resource: Option<&str>, event: &Event) {
    let level = match event.level() {
        Level::Debug => log::Level::Debug,
        Level::Info => log::Level::Info,
        Level::Warning => log::Level::Warn,
        Level::Error => log::Level::Error,
    };
    match resource {
        Some(resource) => log::log!(target: resource, level, "{event}"),
        None => log::log!(level, "{event}"),
    }
}
