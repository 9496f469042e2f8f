//! `hastmonctl upgrade`: checks the configuration and restarts the daemon with the installed version, without
//! interrupting resources.

mod by_hand;
mod edits;
pub(crate) mod service;

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::time::Duration;

use hastmon_core::types::{Role, State};
use hastmon_core::wire::reply::{Entry, ResourceStatus};
use hastmon_core::wire::request::ALL_RESOURCES;
use hastmon_host::config_file::{ConfigSource, options};
use hastmon_host::os::{clock, sysexits};
use hastmon_host::store::used_by;

use self::service::Service;
use crate::cli::CtlArgs;
use crate::client::{ControlError, about, control_path, done, print, status};
use crate::too_old::{self, Obstacle};
use crate::waiting::Wait;

/// The version to upgrade to. hastmon and hastmonctl are installed together.
const VERSION: &str = env!("CARGO_PKG_VERSION");
const LEGACY_STOPS: &str = "with --legacy-peers, the resources here stop with hastmon, and another node may start them";
/// How long to wait for the state to settle. The new daemon needs a heartbeat or two for its resources, and its peers
/// must reconnect.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a node that is in contact may fail to report its version.
const VERSION_TIMEOUT: Duration = Duration::from_secs(10);
/// The polling interval while waiting.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// This node's state for one resource, which must be restored after the restart.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ResourceSnapshot {
    name: String,
    role: Role,
    state: Option<State>,
    in_reach: Option<u32>,
}

impl ResourceSnapshot {
    fn all(entries: &[Entry<ResourceStatus>]) -> Vec<Self> {
        let of = |entry: &Entry<ResourceStatus>| {
            let status = entry.outcome.as_ref().ok()?;
            let detail = status.detail.as_ref()?;
            Some(Self {
                name: entry.resource.clone(),
                role: status.role,
                state: status.worker.as_ref().map(|worker| worker.state),
                in_reach: detail.reachable,
            })
        };
        entries.iter().filter_map(of).collect()
    }

    /// Whether role, state and reachable nodes are restored to those of `before`.
    fn is_restored(&self, before: &Self) -> bool {
        (self.role, self.state) == (before.role, before.state) && self.in_reach >= before.in_reach
    }
}

/// Runs the command and returns the process exit code.
pub(crate) fn upgrade(args: &CtlArgs) -> Result<u8, ControlError> {
    let source = ConfigSource::new(&args.common)?;
    let (config, mut checked) = crate::check::check(&source, args.control.as_deref(), false).inspect_err(|_| {
        log::error!("Nothing was done, and the daemon keeps running: hastmon {VERSION} cannot use the configuration.");
    })?;
    checked.excuse(&crate::check::ErrorKind::Lockout);
    // No fault of a `directory` line keeps its service from running, and its remedy may need an outage.
    for part in config.resources.iter().flat_map(|resource| resource.exec.file_parts()) {
        checked.excuse(&crate::check::ErrorKind::Part(part.to_string()));
    }
    if checked.has_errors() {
        print(&checked.text())?;
        log::error!("Nothing was done, and the daemon keeps running: fix the errors first.");
        return Ok(sysexits::CONFIG);
    }
    let control = control_path(args)?;
    let mut entries = match status(&control, &[ALL_RESOURCES.to_string()]) {
        Ok(entries) => entries,
        Err(why) => return refuse(sysexits::OSERR, &why),
    };
    let service = Service::find()?.filter(|service| service.is_active && owns_socket(service, &control));
    if let Some(why) = service.as_ref().and_then(version_mismatch) {
        return refuse(sysexits::UNAVAILABLE, &why);
    }
    let service = service.ok_or_else(|| by_hand::RunningDaemon::at(&control));
    if let Some(what) = service.as_ref().map_or_else(by_hand::RunningDaemon::already_upgraded, already_upgraded) {
        return done(&format!("{what}.\n{}", next_steps(&entries)));
    }
    if let Err(obstacle) = check_versions(&control) {
        return refuse(sysexits::REFUSED, &obstacle);
    }
    if let Some(why) = edits::why_interrupts(&control, &config, &entries, checked.is_edited)? {
        return refuse(sysexits::REFUSED, &why);
    }
    // The next daemon will not have resources that were removed from the configuration.
    entries.retain(|entry| config.resource(&entry.resource).is_some());
    let service = match service {
        Ok(service) => service,
        Err(found) => return by_hand::replace(&control, found, &entries, &options(&args.common)),
    };
    if let Some(why) = why_restart_stops(&control, &service) {
        return refuse(sysexits::REFUSED, &why);
    }
    let code = restart(&control, service.log, &ResourceSnapshot::all(&entries), || {
        if service.leaves {
            return service.restart();
        }
        leave(&control)?;
        service.start_after_exit()
    })?;
    if code == sysexits::OK {
        print(&next_steps(&entries))?;
    }
    Ok(code)
}

/// Checks that no daemon or worker is too old. Waits for a node that may be restarting for its own upgrade.
fn check_versions(control: &Path) -> Result<(), String> {
    let until = clock::now() + VERSION_TIMEOUT;
    loop {
        match too_old::check(control, &status(control, &[ALL_RESOURCES.to_string()])?) {
            Err(Obstacle::Unknown(_)) if clock::now() < until => crate::sleep(POLL_INTERVAL),
            result => return result.map_err(|obstacle| obstacle.to_string()),
        }
    }
}

/// Why a restart of the service would stop the resources.
fn why_restart_stops(control: &Path, service: &Service) -> Option<String> {
    let change = if service.kills_workers {
        Some("KillMode=process".to_string())
    } else if service.restarts_after_exit && !service.leaves {
        // After `leave`, any start would wait for the delay of the automatic one, which may outlast the lease.
        Some(format!("ExecStop=-{} leave --for-service", service.program.with_file_name("hastmonctl").display()))
    } else {
        None
    };
    if let Some(line) = change {
        return Some(format!(
            "a restart of {} could stop the resources. Add this line to its section [Service]:\n  {line}\nThen run: \
             systemctl daemon-reload; hastmonctl upgrade",
            service.defined_in.display()
        ));
    }
    match about(control) {
        Some(about) if about.can_leave => None,
        Some(_) => Some(format!("{LEGACY_STOPS}:\n  {}", service.restart.join(" "))),
        None => Some("the daemon does not answer. Repeat the command".into()),
    }
}

/// Ends the daemon, and leaves its resources running.
fn leave(control: &Path) -> io::Result<()> {
    match crate::leave::request_leave(control).map_err(io::Error::other)? {
        true => Ok(()),
        false => Err(io::Error::other("the daemon is already shutting down")),
    }
}

/// The message to print if the service already runs the installed version.
fn already_upgraded(service: &Service) -> Option<String> {
    (service.runs_installed() == Some(true)).then(|| format!("hastmon {VERSION} is already running here"))
}

/// Whether the daemon on `control` belongs to the service. Assumes so if a PID is unknown.
fn owns_socket(service: &Service, control: &Path) -> bool {
    let answers = || about(control).and_then(|about| used_by(Path::new(&about.statedir)));
    service.pid.is_none_or(|pid| answers().is_none_or(|answers| answers == pid))
}

fn refuse(code: u8, why: &str) -> Result<u8, ControlError> {
    // The text has several lines, so print it without log formatting.
    hastmon_host::os::log::report(&format!("Nothing was done: {why}"));
    Ok(code)
}

/// An error message if the service would start a program other than the installed version.
fn version_mismatch(service: &Service) -> Option<String> {
    let (program, file) = (service.program.display(), service.defined_in.display());
    match too_old::version_of(&service.program) {
        Ok(version) if version == VERSION => None,
        Ok(version) => Some(format!(
            "{file} starts {program}, which is hastmon {version}; this hastmonctl is {VERSION}.\nIf they are left \
             from a manual installation, remove both, then: systemctl daemon-reload; hastmonctl upgrade"
        )),
        Err(error) => Some(format!("{file} starts {program}, which cannot be run: {error}")),
    }
}

/// Restarts the daemon and waits for the state to settle. The resources keep running meanwhile.
fn restart(
    control: &Path,
    log: &str,
    before: &[ResourceSnapshot],
    restart: impl FnOnce() -> io::Result<()>,
) -> Result<u8, ControlError> {
    let (began, _wait) = (clock::now(), Wait::new("hastmon is being restarted"));
    if let Err(error) = restart() {
        log::error!(
            "hastmon does not start again: {error}. The resources that run here will be stopped, and started on \
             another node. See: {log}"
        );
        return Ok(sysexits::UNAVAILABLE);
    }
    if let Some(name) = wait_until_settled(control, before) {
        log::error!(
            "{name} has not returned to its previous state after {} s. See: hastmonctl explain {name}",
            SETTLE_TIMEOUT.as_secs()
        );
        return Ok(sysexits::REFUSED);
    }
    done(&format!(
        "restarted: hastmon {VERSION}; all is as before after {:.1} s\n",
        clock::now().since(began).as_secs_f64()
    ))
}

/// Waits until all resources are back in their previous state. Returns the name of one that is not, after the timeout.
fn wait_until_settled(control: &Path, before: &[ResourceSnapshot]) -> Option<String> {
    let (until, wait) = (clock::now() + SETTLE_TIMEOUT, Wait::new("hastmon is starting"));
    loop {
        let now = status(control, &[ALL_RESOURCES.to_string()])
            .map(|entries| ResourceSnapshot::all(&entries))
            .unwrap_or_default();
        let is_restored =
            |before: &ResourceSnapshot| now.iter().any(|seen| seen.name == before.name && seen.is_restored(before));
        let other = before.iter().find(|before| !is_restored(before))?;
        if clock::now() >= until {
            return Some(other.name.clone());
        }
        wait.set(format!("{}: it has not returned to its previous state yet", other.name));
        crate::sleep(POLL_INTERVAL);
    }
}

/// A reminder to upgrade the other nodes.
fn next_steps(entries: &[Entry<ResourceStatus>]) -> String {
    let details = entries.iter().filter_map(|entry| entry.outcome.as_ref().ok()?.detail.as_ref());
    let others =
        details.flat_map(|detail| detail.nodes.iter().filter(|of| of.node != detail.node).map(|of| of.node.as_str()));
    let others = Vec::from_iter(BTreeSet::from_iter(others));
    match others.as_slice() {
        [] => String::new(),
        others => format!("Repeat this on the other nodes, one at a time: {}\n", others.join(" ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(state: State, in_reach: u32) -> ResourceSnapshot {
        let state = Some(state);
        ResourceSnapshot { name: "web".into(), role: Role::Primary, state, in_reach: Some(in_reach) }
    }

    #[test]
    fn settled_means_same_state_and_as_many_reachable_nodes() {
        let before = seen(State::Run, 3);
        assert!(seen(State::Run, 3).is_restored(&before));
        assert!(!seen(State::Unknown, 3).is_restored(&before));
        assert!(!seen(State::Run, 2).is_restored(&before));
        assert!(seen(State::Run, 3).is_restored(&seen(State::Run, 2)), "more than before is no fault");
    }
}
