//! The `hastmon` binary. Depending on its process title, it runs as the daemon, the fork server, the status runner, the
//! hardware watchdog feeder, a tunnel, or the helper for parts, probes, replicas, images, routes or units.

#[path = "../commit.rs"]
mod commit;

use std::ffi::OsStr;
use std::process::ExitCode;

use hastmon_daemon::helper::{fork_server, images, replica, route, status_runner, tunnel, watchdog_feeder};
use hastmon_daemon::{daemon, unit_upkeep};
use hastmon_host::cli;
use hastmon_host::helper::{fence_agent, parts, probes};
use hastmon_host::os::init;

fn main() -> ExitCode {
    match std::env::args_os().next().as_deref().and_then(OsStr::to_str) {
        Some(fork_server::TITLE) => return fork_server::main(),
        Some(status_runner::TITLE) => return status_runner::main(),
        Some(watchdog_feeder::TITLE) => return watchdog_feeder::main(),
        Some(fence_agent::TITLE) => return fence_agent::main(),
        Some(parts::TITLE) => return parts::main(),
        Some(probes::TITLE) => return probes::main(),
        Some(replica::TITLE) => return replica::main(),
        Some(images::TITLE) => return images::main(),
        Some(route::TITLE) => return route::main(),
        Some(tunnel::TITLE) => return tunnel::main(),
        Some(unit_upkeep::TITLE) => return unit_upkeep::main(),
        _ => {}
    }
    match cli::parse_daemon(std::env::args_os()) {
        Ok(args) if init::is_first_process() => init::main(args.foreground),
        Ok(args) => daemon::main(&args),
        Err(exit) => exit.report(commit::id()),
    }
}
