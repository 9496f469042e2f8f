//! The I/O shell around `hastmon-core`: sockets, processes, clocks, and the two loops that execute the core's
//! decisions.
//!
//! [`daemon`] is the daemon's loop and [`worker`] that of a worker. Each is one `select!` and one `match` over
//! actions. [`ctl`] is hastmonctl.

pub mod checker;
pub mod cli;
mod config_file;
pub mod ctl;
pub mod daemon;
mod door;
pub mod feeder;
mod fence;
mod file_name;
pub mod forker;
#[cfg(test)]
mod format_tests;
pub mod guardian;
mod history;
mod includes;
mod ipc;
mod leftover;
mod manual;
mod net;
mod note;
pub mod os;
mod outbox;
pub mod parts;
mod resolver;
mod script;
mod session;
mod store;
mod text;
mod text_file;
pub mod unit_upkeep;
mod ways;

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
