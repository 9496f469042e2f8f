//! The helper process that runs the health probes of a node. A probe that hangs or floods stays out of the daemon, and
//! does not get its raised priority.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

use hastmon_core::config::{HttpProbe, Probe, ProbeTarget, Program, Resource};
use hastmon_core::health::ProbeKind;
use hastmon_probes::{Http, Target};

use super::parts;
use crate::os::{process::self_program, title};

/// The title of this process, which selects it.
pub const TITLE: &str = "hastmon probes";

/// The command that starts the helper. It reads requests from its input and writes reports to its output.
pub fn command() -> io::Result<Command> {
    let mut command = Command::new(self_program()?);
    command.arg0(TITLE).stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0);
    Ok(command)
}

/// Runs probes until the daemon closes the input.
pub fn main() -> ExitCode {
    title::set_short_name();
    hastmon_probes::serve()
}

/// The probes of a resource on this node, checks first.
pub fn all(resource: &Resource) -> impl Iterator<Item = (ProbeKind, &Probe)> {
    let checks = resource.checks.iter().map(|probe| (ProbeKind::Check, probe));
    checks.chain(resource.requirements.iter().map(|probe| (ProbeKind::Require, probe)))
}

/// Why a probe can never run on this node. May block on files. A check runs after the parts are up, so its program or
/// CA file may be on a file system of the resource that is not mounted now.
pub fn fault(resource: &Resource, kind: ProbeKind, probe: &Probe) -> Option<String> {
    let file = match &probe.target {
        ProbeTarget::Http(http) => http.ca_file.as_ref(),
        ProbeTarget::Command(words) => words.first(),
        _ => None,
    };
    if let (ProbeKind::Check, Program::Parts(parts), Some(file)) = (kind, &resource.exec, file)
        && parts::is_on_any(parts, file)
        && !Path::new(file).exists()
    {
        return None;
    }
    hastmon_probes::validate(&runnable(probe, probe.interval, &resource.name, "")).err()
}

/// Like [`runnable`], for a trial outside the resource's own probes. A link may belong to a system container.
pub fn for_trial(probe: &Probe, retry: Duration, resource: &Resource, node: &str) -> hastmon_probes::Probe {
    let units = resource.exec.machines().cloned().collect();
    hastmon_probes::Probe { units, ..runnable(probe, retry, &resource.name, node) }
}

/// Converts a configured probe into what the helper runs. `retry` is the time from a failed attempt to the next one.
pub fn runnable(probe: &Probe, retry: Duration, resource: &str, node: &str) -> hastmon_probes::Probe {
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
    hastmon_probes::Probe {
        target,
        interval: probe.interval,
        timeout: probe.timeout,
        retry,
        environment,
        units: Vec::new(),
    }
}
