//! The `hastmon` binary. Depending on its process title, it runs as the daemon, the fork server, the status runner, the
//! hardware watchdog feeder or the helper for parts.

use std::ffi::OsStr;
use std::process::ExitCode;

use hastmon::os::init;
use hastmon::{checker, cli, daemon, feeder, forker, parts, unit_upkeep};

fn main() -> ExitCode {
    match std::env::args_os().next().as_deref().and_then(OsStr::to_str) {
        Some(forker::TITLE) => return forker::main(),
        Some(checker::TITLE) => return checker::main(),
        Some(feeder::TITLE) => return feeder::main(),
        Some(parts::TITLE) => return parts::main(),
        Some(unit_upkeep::TITLE) => return unit_upkeep::main(),
        _ => {}
    }
    match cli::parse_daemon(std::env::args_os()) {
        Ok(args) if init::is_first_process() => init::main(args.foreground),
        Ok(args) => daemon::main(&args),
        Err(exit) => exit.report(),
    }
}
