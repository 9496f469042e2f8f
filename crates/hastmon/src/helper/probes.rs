//! The helper process that runs the health probes of a node. A probe that hangs or floods stays out of the daemon, and
//! does not get its raised priority.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

use hastmon_core::config::{HttpProbe, Probe, ProbeTarget};
use hastmon_probes::{Http, Target};

use crate::os::{process::self_program, title};

/// The title of this process, which selects it.
pub const TITLE: &str = "hastmon probes";

/// The command that starts the helper. It reads requests from its input and writes reports to its output.
pub(crate) fn command() -> io::Result<Command> {
    let mut command = Command::new(self_program()?);
    command.arg0(TITLE).stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0);
    Ok(command)
}

/// Runs probes until the daemon closes the input.
#[must_use]
pub fn main() -> ExitCode {
    title::set_short_name();
    hastmon_probes::serve()
}

/// Converts a configured probe into what the helper runs. `retry` is the time from a failed attempt to the next one.
pub(crate) fn runnable(probe: &Probe, retry: Duration, resource: &str, node: &str) -> hastmon_probes::Probe {
    let target = match probe.target.clone() {
        ProbeTarget::Http(HttpProbe { url, status, body, host, ca_file, insecure }) => {
            Target::Http(Http { url, status, body, host, ca_file, insecure })
        }
        ProbeTarget::Tcp { host, port } => Target::Tcp { host, port },
        ProbeTarget::Unit(name) => Target::Unit(name),
        ProbeTarget::Process(name) => Target::Process(name),
        ProbeTarget::Link(name) => Target::Link(name),
        ProbeTarget::Ping(hosts) => Target::Ping(hosts),
        ProbeTarget::Command(words) => Target::Command(words),
    };
    let environment = [("HASTMON_RESOURCE", resource), ("HASTMON_NODE", node)];
    let environment = environment.map(|(name, value)| (name.to_string(), value.to_string())).into();
    hastmon_probes::Probe { target, interval: probe.interval, timeout: probe.timeout, retry, environment }
}
