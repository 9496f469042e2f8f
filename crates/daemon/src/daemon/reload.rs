//! Reloads the configuration outside the main loop, because its file system may hang. Rejects a configuration that
//! cannot work on this host. The core decides how to apply one that can.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::rc::Rc;

use hastmon_core::config::{Address, Config, FenceAgent, Probe, Program, Resource};
use hastmon_core::node::Daemon;
use hastmon_core::types::Role;
use hastmon_host::config_file::LoadError;
use hastmon_host::helper::{fence_agent, probes};
use hastmon_host::net::why_nobody_reaches;
use hastmon_host::os::realtime::Starter;
use hastmon_host::os::thread;
use hastmon_host::script::fence::agents_in_use;
use hastmon_host::script::file::why_it_cannot_start;

use super::part_checks;
use super::sockets::{SocketError, Sockets, listen_addresses};

/// Why a reload failed, so that the daemon keeps its current configuration.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReloadError {
    #[error(transparent)]
    Load(#[from] LoadError),
    #[error(transparent)]
    Socket(#[from] SocketError),
    #[error("Cannot read the configuration in a separate thread: {0}")]
    System(#[from] io::Error),
    /// Faults with which the new configuration would not work on this node.
    #[error("{}", .0.join("; "))]
    Parts(Vec<String>),
}

impl ReloadError {
    /// The full text for the operator.
    pub(super) fn report(self) -> String {
        match self {
            Self::Load(LoadError::Invalid { report, .. }) => report,
            Self::Parts(faults) => faults.join("\n"),
            other => other.to_string(),
        }
    }
}

/// Runs `load` in a thread, checks its configuration, and opens the sockets that it needs in addition to those in use.
pub(super) fn read<T: Send + 'static, F: FnOnce() -> Result<(Config, T), ReloadError> + Send + 'static>(
    daemon: &Daemon,
    load: F,
    in_use: Sockets,
    starter: Rc<Starter>,
    adoption: part_checks::Adoption,
) -> impl Future<Output = Result<(Box<Config>, Sockets, T), ReloadError>> + use<T, F> {
    let parts = part_checks::check_targets(daemon);
    let needed = daemon.resources().iter().filter(|of| matches!(of.role(), Role::Primary | Role::Secondary));
    let fences = needed.clone().map(|of| (of.settings().name.clone(), of.settings().fence.clone())).collect();
    let needed = needed.map(|of| (of.settings().name.clone(), of.settings().exec.clone())).collect();
    let probed =
        daemon.resources().iter().map(|of| (of.settings().name.clone(), ProbesInUse::of(of.settings(), of.role())));
    let probed: BTreeMap<_, _> = probed.collect();
    let agents = daemon.config().fence_agents.clone();
    let listens = daemon.config().listen.clone();
    let load = move || -> Result<_, ReloadError> {
        let (config, extra) = load()?;
        let listen = listen_addresses(&config.listen)?;
        let scripts = config.resources.iter().filter_map(|new| fault_of_new_script(new, &needed));
        let scripts = scripts.chain(config.resources.iter().filter_map(|new| fault_of_new_fence(new, &fences)));
        let listen_fault =
            listen.first().filter(|_| config.listen != listens).and_then(|at| fault_of_new_listen(&config, at.ip()));
        let probes = config.resources.iter().flat_map(|new| faults_of_new_probes(new, probed.get(&new.name)));
        let faults: Vec<_> =
            scripts.chain(probes).chain(faults_of_new_agents(&config, &agents)).chain(listen_fault).collect();
        Ok((config, listen, faults, extra))
    };
    async move {
        let (config, listen, mut faults, extra) = thread::run("configuration", load).await??;
        faults.extend(part_checks::faults_of_new(&starter, &config, &parts, &adoption).await);
        if !faults.is_empty() {
            return Err(ReloadError::Parts(faults));
        }
        let sockets = Sockets::open(&config, &listen, Some(&in_use))?;
        Ok((Box::new(config), sockets, extra))
    }
}

/// Why the new listen address would cut this node off from its peers. Blocks while it resolves their names.
fn fault_of_new_listen(config: &Config, ip: IpAddr) -> Option<String> {
    let why = why_nobody_reaches(&config.listen, ip)?;
    let remotes = config.resources.iter().flat_map(|resource| &resource.remotes);
    let remotes: BTreeMap<String, &Address> = remotes.map(|remote| (remote.to_string(), remote)).collect();
    let mut found = remotes.into_values().filter_map(|remote| listen_addresses(remote).ok()).flatten();
    found.any(|at| !at.ip().to_canonical().is_loopback()).then_some(why)
}

/// Why a changed script could not start the resource after the old one has stopped it. `needed` holds the current
/// programs of the primaries and secondaries here.
fn fault_of_new_script(new: &Resource, needed: &BTreeMap<String, Program>) -> Option<String> {
    let Program::Script(path) = &new.exec else { return None };
    let file = Path::new(path);
    if *needed.get(&new.name)? == new.exec || new.role_on_start == Role::Witness || file.is_relative() {
        return None;
    }
    Some(format!("{}: exec {path}: {}", new.name, why_it_cannot_start(file)?))
}

/// Why a changed fence script cannot be run, which would otherwise go unnoticed until it is needed. `fences` holds the
/// current scripts of the primaries and secondaries here.
fn fault_of_new_fence(new: &Resource, fences: &BTreeMap<String, Option<String>>) -> Option<String> {
    let is_needed = *fences.get(&new.name)? != new.fence && new.role_on_start != Role::Witness;
    let path = new.fence_script().filter(|path| is_needed && Path::new(path).is_absolute())?;
    Some(format!("{}: fence {path}: {}", new.name, why_it_cannot_start(Path::new(path))?))
}

/// Why changed fence agents cannot be called on this host.
fn faults_of_new_agents(config: &Config, old: &[FenceAgent]) -> Vec<String> {
    let changed = agents_in_use(config, config.resources.iter()).filter(|(agent, _)| !old.contains(agent));
    changed
        .filter_map(|(agent, _)| Some(format!("fence_agent {}: {}", agent.node, fence_agent::fault(agent)?)))
        .collect()
}

/// The probes that a resource has before the reload.
struct ProbesInUse {
    probes: Vec<Probe>,
    is_witness: bool,
}

impl ProbesInUse {
    fn of(resource: &Resource, role: Role) -> Self {
        Self {
            probes: probes::all(resource).map(|(_, probe)| probe.clone()).collect(),
            is_witness: role == Role::Witness,
        }
    }
}

/// Why new probes can never run here, which would move or restart a healthy service. A fault of a probe that is already
/// in use does not hold up other changes.
fn faults_of_new_probes(new: &Resource, old: Option<&ProbesInUse>) -> Vec<String> {
    if new.role_on_start == Role::Witness || old.is_some_and(|old| old.is_witness) {
        return Vec::new();
    }
    let added = probes::all(new).filter(|(_, probe)| old.is_none_or(|old| !old.probes.contains(probe)));
    let fault = |(kind, probe)| {
        probes::fault(new, kind, probe).map(|why| format!("{}: {kind} {}: {why}", new.name, probe.target))
    };
    added.filter_map(fault).collect()
}

#[cfg(test)]
mod tests {
    use hastmon_core::config::{NodeName, load};

    use super::*;

    fn resource(line: &str) -> Resource {
        let text = format!("node a 192.0.2.1\nnode b 192.0.2.2\nresource web {{\nunit x\n{line}\n}}\n");
        load(&text, &NodeName::new("a").unwrap()).config.unwrap().resources.remove(0)
    }

    #[test]
    fn only_a_new_probe_that_cannot_run_is_refused() {
        let (sound, broken) = (resource("check command true"), resource("check command /no/such"));
        let faults = |old, role| faults_of_new_probes(&broken, Some(&ProbesInUse::of(old, role)));
        assert_eq!(faults(&sound, Role::Primary), ["web: check command /no/such: /no/such does not exist"]);
        assert_eq!(faults_of_new_probes(&broken, None).len(), 1);
        assert!(faults(&broken, Role::Primary).is_empty() && faults(&sound, Role::Witness).is_empty());
    }
}
