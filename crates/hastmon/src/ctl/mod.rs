//! hastmonctl: `commands.rs` leads from the command line to a file or folder for each command, and `client.rs` asks the daemon.
//! It shares the configuration, the history and the parts with the daemon. Neither daemon nor worker uses anything of this room.

mod check;
mod client;
mod commands;
mod drill;
mod exec;
mod leave;
mod others;
mod probe;
mod replies;
mod setup;
mod shorten;
mod trial;
mod upgrade;
pub(crate) mod view;
mod watch;

pub use commands::main;

#[expect(clippy::disallowed_methods, reason = "hastmonctl has no loop that this could hold up")]
fn sleep(span: std::time::Duration) {
    std::thread::sleep(span);
}
