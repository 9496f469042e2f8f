//! Checks the changes of an `apply` against this host, beyond the checks of a plain reload. A mistake would reach every
//! node, so likely mistakes are refused too. Unchanged settings are not checked: their faults must not hold up a change.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::path::Path;
use std::time::Duration;

use hastmon_core::config::{Address, CheckFailure, Config, Part, Resource};
use hastmon_core::health::{ProbeKind, ProbeState};
use hastmon_core::node::Daemon;
use hastmon_core::resource::Supervisor;
use hastmon_core::types::{Role, State};
use hastmon_directory::review;
use hastmon_host::cluster::apply::Report;
use hastmon_host::helper::parts::server_lines_fault;
use hastmon_host::helper::probes;
use hastmon_host::net::source_to;
use hastmon_host::os::realtime::Starter;
use hastmon_host::plugin_of;
use hastmon_host::script::file::why_it_cannot_start;
use hastmon_part::server::audit::not_listening;
use hastmon_probes::Outcome;

use crate::daemon::probes::try_all;
use crate::daemon::replicas::server_addresses;
use crate::daemon::sockets::listen_addresses;

/// The pause after a failed attempt of a new probe. It is short because the operator is waiting.
const RETRY: Duration = Duration::from_millis(200);

/// The configuration in effect, and the state of its resources on this node.
pub(super) struct InUse {
    config: Config,
    resources: BTreeMap<String, ResourceInUse>,
}

struct ResourceInUse {
    settings: Resource,
    role: Role,
    /// The resource runs here, is not paused, and no probe fails.
    is_healthy: bool,
    /// The port of its database server.
    port: Option<u16>,
}

impl InUse {
    pub(super) fn of(daemon: &Daemon) -> Self {
        let resource = |of: &Supervisor| {
            let runs = (of.role(), of.state()) == (Role::Primary, Some(State::Run)) && !of.is_paused();
            let in_use = ResourceInUse {
                settings: of.settings().clone(),
                role: of.role(),
                port: of.copy_report().and_then(|report| report.port),
                is_healthy: runs && of.health().probes().all(|(probe, _)| probe.state != ProbeState::Failing),
            };
            (of.settings().name.clone(), in_use)
        };
        Self { config: daemon.config().clone(), resources: daemon.resources().iter().map(resource).collect() }
    }

    fn kept<'a>(&'a self, new: &'a Config) -> impl Iterator<Item = (&'a ResourceInUse, &'a Resource)> {
        new.resources.iter().filter_map(|new| Some((self.resources.get(&new.name)?, new)))
    }

    /// Why `new` would not work here. Blocks on files and name lookups.
    pub(super) fn faults(&self, new: &Config) -> Vec<String> {
        let old = || self.resources.values().map(|old| &old.settings);
        let own = paths(old().flat_map(|old| &old.own_addresses));
        let peers = paths(old().flat_map(|old| &old.remotes));
        let mut faults: Vec<String> = self.kept(new).filter_map(|(old, new)| directory_fault(old, new)).collect();
        let old_lines = |new: &Resource| self.resources.get(&new.name).map(|old| old.settings.server_lines());
        let changed = new.resources.iter().filter(|new| old_lines(new) != Some(new.server_lines()));
        faults.extend(changed.filter_map(server_lines_fault));
        for (text, address) in paths(new.resources.iter().flat_map(|new| &new.own_addresses)) {
            // Behind a router that forwards its address, the host does not have the old one either.
            if !own.contains_key(&text) && own.values().all(|old| is_own(old)) && !is_own(address) {
                faults.push(format!(
                    "{text} is not an address of this host: correct it, or add it to an interface first"
                ));
            }
        }
        let added = paths(new.resources.iter().flat_map(|new| &new.remotes)).into_iter();
        faults
            .extend(added.filter(|(text, _)| !peers.contains_key(text)).filter_map(|(_, peer)| peer_fault(peer, new)));
        let mut scripts: BTreeSet<_> =
            new.resources.iter().filter(|new| new.role_on_start != Role::Witness).flat_map(|new| &new.notify).collect();
        scripts.retain(|path| Path::new(path).is_absolute() && old().all(|old| old.notify.as_ref() != Some(path)));
        faults.extend(
            scripts.iter().filter_map(|path| Some(format!("notify {path}: {}", why_it_cannot_start(Path::new(path))?))),
        );
        if new.resources.iter().any(|new| new.role_on_start != Role::Witness) {
            let added = new.alerts.iter().filter(|target| !self.config.alerts.contains(target));
            faults.extend(
                added.filter_map(hastmon_host::alert::delivery::missing_program).map(|why| format!("alert: {why}")),
            );
        }
        let routes = new.resources.iter().filter(|new| new.role_on_start != Role::Witness).flat_map(|new| &new.routes);
        let routes = routes.filter(|route| old().all(|old| !old.routes.contains(route)));
        faults.extend(routes.filter_map(|route| Some(format!("{route}: {}", hastmon_host::route::fault(route)?))));
        let device = new.hardware_watchdog.as_ref().filter(|_| new.hardware_watchdog != self.config.hardware_watchdog);
        faults.extend(
            device
                .filter(|path| !Path::new(path).exists())
                .map(|path| format!("hardware_watchdog: {path} does not exist")),
        );
        faults
    }

    /// The resources whose database server does not listen on an address that `new` gives to them.
    pub(super) fn restarts(&self, new: &Config) -> Vec<String> {
        let needs_restart = |(old, new): &(&ResourceInUse, &Resource)| {
            let (before, mut added) = (server_addresses(&old.settings), server_addresses(new));
            added.retain(|address| !before.contains(address));
            old.port.is_some_and(|port| not_listening(&added, port).next().is_some())
        };
        self.kept(new).filter(needs_restart).map(|(_, new)| new.name.clone()).collect()
    }

    /// Adds the findings about new or changed `directory` lines to `report`, and returns their faults. `file` has `new`.
    pub(super) fn review_directories(&self, new: &Config, file: &Path, report: &mut Report) -> Vec<String> {
        let mut faults = Vec::new();
        for resource in new.resources.iter().filter(|new| new.role_on_start != Role::Witness) {
            let old = self.resources.get(&resource.name);
            let is_new =
                |part: &&Part| old.is_none_or(|old| old.settings.exec.file_parts().all(|known| known != *part));
            for part in resource.exec.file_parts().filter(is_new) {
                let (found, path) = (review(part, new, file), part.data_location().unwrap_or_default());
                let about = |why: &String| format!("{}: {part}: {why}", resource.name);
                faults.extend(found.errors.iter().map(about));
                report.warnings.extend(found.warnings.iter().map(about));
                report.new_directories.push((path.to_owned(), !found.is_missing));
                if found.is_missing && old.is_some_and(|old| old.role == Role::Primary) {
                    report.warnings.push(Report::missing_directory(path));
                }
            }
        }
        faults
    }

    /// Runs the new probes, because a mistyped one takes a healthy service down. Returns warnings, or the refusal.
    pub(super) async fn try_probes(&self, starter: &Starter, config: &Config) -> Result<Vec<String>, String> {
        let (mut warnings, mut subjects, mut runs) = (Vec::new(), Vec::new(), Vec::new());
        let untried = |about| format!("{about} has not been tried, and can move or restart the resource if it fails");
        for (old, new) in self.kept(config) {
            for (kind, probe) in
                probes::all(new).filter(|added| probes::all(&old.settings).all(|known| known != *added))
            {
                let about = format!("{}: {kind} {}", new.name, probe.target);
                let (can_try, reacts) = match kind {
                    ProbeKind::Check => {
                        (old.is_healthy && old.settings.exec == new.exec, new.on_check_failure != CheckFailure::Log)
                    }
                    ProbeKind::Require => (matches!(old.role, Role::Primary | Role::Secondary), true),
                };
                if can_try {
                    subjects.push((about, kind, old.is_healthy && reacts));
                    runs.push((probes::for_trial(probe, RETRY, new, config.own_name()), probe.fall));
                } else if old.role == Role::Primary {
                    warnings.push(untried(about));
                }
            }
        }
        for ((about, kind, interrupts), outcome) in subjects.into_iter().zip(try_all(starter, runs).await) {
            match outcome {
                Some(Outcome::Passed(_)) => {}
                Some(Outcome::Failed(why)) if interrupts => {
                    return Err(format!(
                        "{about} fails ({why}), which would interrupt the resource. Correct the line, or make it pass first"
                    ));
                }
                Some(Outcome::Failed(why)) if kind == ProbeKind::Require => {
                    warnings.push(format!("{about} fails ({why}), so this node will NOT take over"))
                }
                Some(Outcome::Failed(why)) => warnings.push(format!("{about} fails ({why})")),
                Some(Outcome::Skipped(_)) | None => warnings.push(untried(about)),
            }
        }
        Ok(warnings)
    }
}

/// Each path of these addresses once, by its text.
fn paths<'a>(addresses: impl Iterator<Item = &'a Address>) -> BTreeMap<String, &'a Address> {
    addresses.flat_map(Address::paths).map(|path| (path.to_string(), path)).collect()
}

fn is_own(address: &Address) -> bool {
    let is_here = |at: &SocketAddr| {
        !UdpSocket::bind((at.ip(), 0)).is_err_and(|error| error.kind() == io::ErrorKind::AddrNotAvailable)
    };
    listen_addresses(address).is_ok_and(|found| found.iter().any(is_here))
}

/// Why no other node can be reached at this address. Sends nothing to it.
fn peer_fault(peer: &Address, config: &Config) -> Option<String> {
    let is_self = |at: &SocketAddr| {
        !at.ip().is_loopback()
            && at.port() == config.listen.port
            && source_to(at.ip()).is_ok_and(|from| from == at.ip())
    };
    let why = match listen_addresses(peer) {
        Err(_) => "cannot be looked up",
        Ok(found) if found.iter().all(|at| source_to(at.ip()).is_err()) => "has no route from this host",
        Ok(found) if found.iter().all(is_self) => "belongs to this host itself",
        Ok(_) => return None,
    };
    Some(format!("the address {peer} of another node {why}: correct it"))
}

/// Why a database could not continue in its new directory. In the role init, the operator manages the data.
fn directory_fault(old: &ResourceInUse, new: &Resource) -> Option<String> {
    let (part, new_part) = (old.settings.exec.database()?, new.exec.database()?);
    let Part::Replicated { path, .. } = new_part else { return None };
    let keeps_copy = matches!(old.role, Role::Primary | Role::Secondary) && new.role_on_start != Role::Witness;
    if !keeps_copy || !part.is_same_kind(new_part) {
        return None;
    }
    let why = plugin_of(part)?.move_fault(path)?;
    Some(format!("{}: {why}", new.name))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use hastmon_core::config::{NodeName, load};

    use super::*;

    #[test]
    fn changes_that_cannot_work_on_this_host_are_found() {
        let lab = tempfile::tempdir().unwrap();
        for (name, identifier) in [("main", 1), ("other", 2)] {
            fs::create_dir_all(lab.path().join(name).join("global")).unwrap();
            fs::write(lab.path().join(name).join("global/pg_control"), [identifier; 64]).unwrap();
        }
        fs::create_dir(lab.path().join("empty")).unwrap();
        let old = format!(
            "secret unused\nnode a 127.0.0.1\nnode b 127.0.0.2\nresource db {{\npostgresql {}/main\n}}",
            lab.path().display()
        );
        let parse = |text: &str| load(text, &NodeName::new("a").unwrap()).config.unwrap();
        for (word, slip, why) in [
            ("/main", "/empty", "one standby at a time"),
            ("/main", "/mian", "does not exist"),
            ("/main", "/other", "holds another database"),
            ("/main", "/main/.", ""),
            ("127.0.0.1", "203.0.113.77", "not an address of this host"),
            ("}", "notify /no/such\n}", "notify /no/such"),
        ] {
            let mut config = parse(&old);
            let db = ResourceInUse {
                settings: config.resources.remove(0),
                role: Role::Secondary,
                is_healthy: true,
                port: None,
            };
            let found = InUse { config, resources: [("db".into(), db)].into() }
                .faults(&parse(&old.replace(word, slip)))
                .concat();
            assert!(found.contains(why) && found.is_empty() == why.is_empty(), "{slip}: {found}");
        }
    }
}
