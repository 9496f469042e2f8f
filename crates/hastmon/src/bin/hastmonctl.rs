//! The control tool; by its title also what it tries the parts of a resource with.

use std::process::ExitCode;

use hastmon::{cli, ctl, parts};

fn main() -> ExitCode {
    if std::env::args_os().next().is_some_and(|title| title == parts::TITLE) {
        return parts::main();
    }
    match cli::parse_ctl(std::env::args_os()) {
        Ok(args) => ctl::main(&args),
        Err(exit) => exit.report(),
    }
}
