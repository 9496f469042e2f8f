//! hastmonctl. `commands.rs` dispatches the command line to a module for each command, and `client.rs` talks to the
//! daemon. The code for the configuration, the history and the parts is shared with the daemon.

mod alert;
mod apply;
mod check;
pub mod cli;
mod client;
mod cluster;
mod commands;
mod detach;
mod drill;
mod exec;
mod explain;
mod forward;
mod images;
mod import;
mod is_primary;
mod leave;
mod left_behind;
mod man;
mod named_node;
mod operate;
mod postgresql;
mod probe;
mod procedure;
mod remote_status;
mod replica_init;
mod replication;
mod replies;
mod report;
mod setup;
mod shorten;
mod takeover;
mod test_exec;
mod too_old;
mod unlogged;
mod upgrade;
mod verdict;
mod view;
mod waiting;
mod watch;

pub use commands::main;

#[expect(clippy::disallowed_methods, reason = "hastmonctl has no event loop to block")]
fn sleep(span: std::time::Duration) {
    std::thread::sleep(span);
}
