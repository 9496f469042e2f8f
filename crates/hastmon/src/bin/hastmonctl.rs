//! The `hastmonctl` binary. Under another process title, it also runs as the helper that tests the parts of a resource.

#[path = "../commit.rs"]
mod commit;

use std::process::ExitCode;

use hastmon_ctl::cli;
use hastmon_host::helper::{fence_agent, parts};

fn main() -> ExitCode {
    if std::env::args_os().next().is_some_and(|title| title == parts::TITLE) {
        return parts::main();
    }
    if std::env::args_os().next().is_some_and(|title| title == fence_agent::TITLE) {
        return fence_agent::main();
    }
    match cli::parse_ctl(std::env::args_os()) {
        Ok(args) => hastmon_ctl::main(&args),
        Err(exit) => exit.report(commit::id()),
    }
}
