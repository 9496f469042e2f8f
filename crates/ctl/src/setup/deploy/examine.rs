//! Collects the facts about this host for `setup --deploy`. Changes nothing.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener, TcpStream, ToSocketAddrs as _};
use std::path::Path;
use std::time::Duration;

use hastmon_core::config::{Address, Config, Host, Part, Program, ReplicatedKind, Resource, Route};
use hastmon_core::types::Role;
use hastmon_core::wire::request::ALL_RESOURCES;
use hastmon_host::config_file::snapshot::Snapshot;
use hastmon_host::config_file::{ConfigSource, LoadError};
use hastmon_host::helper::parts::{footprint, named};
use hastmon_host::plugin_of;
use hastmon_left_behind::{Inventory, Order, Scope, elsewhere, is_compared};
use hastmon_part::adoption::Adoption;
use hastmon_sys::host::host_name;
use hastmon_sys::systemctl;

use super::protocol::{Daemon, Database, Facts, Tree};
use super::ssh::INSTALLED;
use crate::upgrade::service::SYSTEMD;
use crate::{check, client, cluster};

/// Leaves time for one lost packet.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// `source` has this host's files, and `config` is loaded from `files`, which would replace them.
pub(super) fn examine(source: &ConfigSource, config: &Config, files: &Snapshot) -> Result<Facts, String> {
    let (node, here) = (source.node(), host_name());
    if here != node && here.split('.').next() != Some(node) {
        return Err(format!(
            "that host is called {here}: use this name, or run there: hostnamectl set-hostname {node}"
        ));
    }
    if !Path::new(SYSTEMD).exists() {
        return Err("that host does not run systemd: set it up by hand, with setup but without --deploy".to_string());
    }
    if config.resources.is_empty() {
        let kinds: Vec<_> = ReplicatedKind::ALL.iter().map(|kind| format!("--{}", kind.keyword())).collect();
        let kinds = kinds.join(", ");
        return Err(format!("there is no service to run: add --unit, {kinds}, --process, --exec or --address"));
    }
    let mut facts = Facts { is_installed: is_installed(), ..Facts::default() };
    let (control, managed) = compare(source, config, files, &mut facts)?;
    let (_, mut checked) =
        check::check(&source.as_if(files), Some(Path::new(&control)), false).map_err(|error| error.to_string())?;
    for resource in &config.resources {
        facts.replicates |= resource.replication.is_some();
        if resource.role_on_start != Role::Witness {
            let is_managed = |part: &Part| {
                managed.iter().any(|old| {
                    old.plain() == part.plain() || (old.is_replicated() && old.data_location() == part.data_location())
                })
            };
            parts(resource).iter().try_for_each(|part| examine_part(resource, part, is_managed(part), &mut facts))?;
            let built = named(parts(resource), resource.own_name(&config.node), std::slice::from_ref(&resource.name))?;
            let new = parts(resource).iter().zip(built).filter(|(part, _)| !is_managed(part));
            let running = new.filter(|(_, it)| it.part.adoption().is_some_and(Adoption::runs_unmanaged));
            facts.running.extend(running.map(|(_, it)| (resource.name.clone(), it.name)));
            resource.routes.iter().for_each(|route| examine_token(route, &mut facts));
        }
    }
    facts.has_served = !facts.trees.is_empty() && has_served(Path::new(&control));
    // The plan copies the missing token files and disables the units, and `check` runs again after that.
    for path in &facts.missing_tokens {
        checked.excuse(&check::ErrorKind::TokenFile(path.clone()));
    }
    for unit in &facts.enabled {
        checked.excuse(&check::ErrorKind::Part(Part::Unit(unit.clone()).to_string()));
        checked.excuse(&check::ErrorKind::Part(Part::Optional(Part::Unit(unit.clone()).into()).to_string()));
    }
    if facts.voters.is_none() {
        let compared = config.resources.iter().filter(|it| is_compared(it) && it.role_on_start != Role::Witness);
        facts.inventories = compared.map(|resource| (resource.name.clone(), inventory(config, resource))).collect();
    }
    let (errors, remarks) = checked.errors_and_remarks();
    facts.errors.splice(..0, errors);
    facts.remarks = remarks;
    if facts.daemon.is_none() {
        let port = config.listen.port;
        if TcpListener::bind(("0.0.0.0", port)).is_err_and(|error| error.kind() == ErrorKind::AddrInUse) {
            facts.errors.push(format!("another program has port {port}: stop it, or write {node}=ADDRESS:PORT"));
        }
        let peers = config.resources.first().into_iter().flat_map(|resource| &resource.peer_names);
        facts.errors.extend(peers.filter_map(|(address, name)| why_blocked(name, address, None)));
    }
    Ok(facts)
}

/// The plan may be shown on a witness, so this has no key, and thus no passwords. The daemons compare those at the end.
fn inventory(config: &Config, resource: &Resource) -> Inventory {
    let order =
        Order { scope: Scope::Host, elsewhere: elsewhere(&resource.name, &config.resources), ..Order::default() };
    let footprint = footprint(parts(resource), resource.own_name(&config.node), &resource.name);
    Inventory::of(&footprint, parts(resource), &resource.local_paths, &order)
}

pub(super) fn is_installed() -> bool {
    let own = std::env::current_exe().and_then(std::fs::read);
    own.is_ok_and(|own| std::fs::read(INSTALLED).is_ok_and(|installed| own == installed))
}

/// Notes the host's present files and daemon. Returns the control socket, and the parts that the daemon has.
fn compare(
    source: &ConfigSource,
    new: &Config,
    files: &Snapshot,
    facts: &mut Facts,
) -> Result<(String, Vec<Part>), String> {
    let path = source.path().display();
    let old = match source.files().and_then(|found| Ok((source.parse(&found)?.0, Snapshot::of(&found)))) {
        Ok((old, old_files)) => {
            facts.diff = Some(old_files.diff(files));
            Some(old)
        }
        Err(LoadError::Missing { .. }) => None,
        Err(error) => return Err(format!("{path} is not a file for this node: correct it, or move it away: {error}")),
    };
    let secrets = |config: &Config| config.resources.iter().find_map(|resource| resource.key.clone());
    if old.as_ref().is_some_and(|old| !old.resources.is_empty() && secrets(old) != secrets(new)) {
        return Err(format!("{path} has another secret. If its cluster no longer exists, move the file away"));
    }
    let config = old.as_ref().unwrap_or(new);
    let (control, mut managed) = (Path::new(&config.control), Vec::new());
    if let Some(about) = client::about(control) {
        let old = old.as_ref().ok_or_else(|| format!("hastmon runs without {path}: restore the file, or stop it"))?;
        let view =
            cluster::fetch(control).map_err(|error| format!("hastmon runs, but may need an upgrade: {error}"))?;
        let own = view.nodes.iter().find(|node| node.name == view.node);
        facts.voters = Some(view.nodes.iter().map(|node| node.name.clone()).collect());
        // The file may have a resource that is not in effect yet.
        let in_effect = old.resources.iter().filter(|it| view.resources.iter().any(|known| known.name == it.name));
        managed.extend(in_effect.flat_map(parts).cloned());
        facts.daemon = Some(Daemon {
            primaries: view.resources.iter().filter_map(|it| Some((it.name.clone(), it.runs_on.clone()?))).collect(),
            version: own.and_then(|node| node.version.clone()).unwrap_or_default(),
            is_edited: about.identity.1 != Config { node: host_name(), ..old.clone() }.digest(),
            up: view.nodes.iter().filter(|node| node.up).map(|node| node.name.clone()).collect(),
            paused: view.resources.iter().filter(|it| it.paused.is_some()).map(|it| it.name.clone()).collect(),
            unseen_primaries: unseen_primaries(control)?,
        });
    } else if Path::new(&config.statedir).exists() {
        facts.voters = old.as_ref().and_then(|old| Some(old.resources.first()?.nodes.clone()));
    }
    Ok((config.control.clone(), managed))
}

/// The resources that an unreachable node may still be serving, each with that node.
fn unseen_primaries(control: &Path) -> Result<Vec<(String, String)>, String> {
    let mut all = Vec::new();
    for entry in client::status(control, &[ALL_RESOURCES.to_owned()])? {
        let Some(detail) = entry.outcome.ok().and_then(|status| status.detail) else { continue };
        // After an interrupted first deployment, no copy has been in sync yet.
        if detail.replication.as_ref().is_none_or(|data| data.copies.iter().any(|copy| copy.is_in_sync)) {
            all.extend(detail.unseen_primaries.into_iter().map(|node| (entry.resource.clone(), node)));
        }
    }
    Ok(all)
}

/// Whether the daemon on this host has seen a primary.
fn has_served(control: &Path) -> bool {
    let entries = client::status(control, &[ALL_RESOURCES.to_owned()]).unwrap_or_default();
    entries.into_iter().filter_map(|entry| entry.outcome.ok()?.detail).any(|detail| {
        detail.runs_on.is_some() || detail.replication.iter().flat_map(|data| &data.copies).any(|copy| copy.is_in_sync)
    })
}

fn examine_token(route: &Route, facts: &mut Facts) {
    if let Some(path) = route.token_file().filter(|path| Path::new(path).symlink_metadata().is_err()) {
        facts.missing_tokens.insert(path.to_owned());
    }
}

pub(in crate::setup) fn parts(resource: &Resource) -> &[Part] {
    if let Program::Parts(parts) = &resource.exec { parts } else { &[] }
}

fn examine_part(resource: &Resource, part: &Part, is_managed: bool, facts: &mut Facts) -> Result<(), String> {
    let is_added = facts.daemon.is_some() && !is_managed;
    match part {
        Part::Replicated { path, .. } => {
            let survey = plugin_of(part).ok_or("the part does not replicate")?.survey(is_managed)?;
            facts.errors.extend(survey.port.into_iter().flat_map(|port| blocked_data_nodes(resource, port)));
            if resource.data_nodes().count() > 1 {
                facts.errors.extend(survey.obstacle);
            }
            facts
                .trees
                .extend(part.has_files().then(|| Tree { is_added, ..super::trees::survey(&resource.name, path) }));
            let Some(found) = survey.contents else { return Ok(()) };
            facts.databases.push(Database {
                resource: resource.name.clone(),
                directory: found.place.unwrap_or_else(|| path.clone()),
                is_added,
                id: found.database,
                use_sign: found.use_sign,
                is_replica: found.is_replica,
                major: found.major,
                programs: found.programs,
                outer_config: found.outer_config,
                is_replaced_if_unused: found.is_replaced_if_unused,
                series: found.series,
            });
        }
        Part::Optional(part) => examine_part(resource, part, is_managed, facts)?,
        _ if is_managed && !matches!(part, Part::Unit(_)) => {}
        Part::Address { address, prefix, interface, .. } => {
            let taken = hastmon_part::address::Address::new(*address, *prefix, interface.clone()).why_taken();
            let taken = taken.map(|why| format!("{why}: choose an unused address"));
            if is_added { facts.errors.extend(taken) } else { facts.taken.extend(taken) }
        }
        Part::Unit(name) => {
            let answers = |verb, state| systemctl::run(&[verb, "--", name], None).is_ok_and(|ran| ran.output == state);
            let is_enabled = answers("is-enabled", "enabled\n");
            // Where hastmon has run before, the unit may belong to a paused resource. Such a unit is not enabled.
            let is_outside = facts.voters.is_none() || (is_enabled && facts.daemon.is_none());
            if is_outside && answers("is-active", "active\n") {
                facts.active.push(name.clone());
            }
            if is_enabled {
                facts.enabled.push(name.clone());
            }
        }
        Part::Compose(_) => facts.stacks.push(part.to_string()),
        Part::Filesystem { .. } | Part::Ocf { .. } | Part::Process(_) | Part::Exec(_) | Part::ReplicatedExec(_) => {}
    }
    Ok(())
}

/// The other data nodes to which a firewall blocks this port of a part.
fn blocked_data_nodes(resource: &Resource, port: u16) -> impl Iterator<Item = String> {
    let peers = resource.peer_names.iter().filter(|(address, _)| resource.remotes.contains(address));
    peers.filter_map(move |(address, name)| why_blocked(name, address, Some(port)))
}

/// Why no path leads to a port of a peer. A refused connection counts as a path, because nothing listens there yet.
fn why_blocked(name: &str, address: &Address, port: Option<u16>) -> Option<String> {
    let connect = |path: &Address| {
        let port = port.unwrap_or(path.port);
        let target = match &path.host {
            Host::Ip(ip) => SocketAddr::new(*ip, port),
            Host::Name(host) => (host.as_str(), port).to_socket_addrs()?.next().ok_or(ErrorKind::NotFound)?,
        };
        TcpStream::connect_timeout(&target, CONNECT_TIMEOUT)
    };
    let errors = address.paths().map(|path| connect(path).err().filter(|it| it.kind() != ErrorKind::ConnectionRefused));
    let error = errors.collect::<Option<Vec<_>>>()?.into_iter().next()?;
    let port = port.unwrap_or(address.port);
    Some(format!("cannot reach TCP port {port} of {name} ({error}): check its address {address} and the firewall"))
}

// Other systems refuse a connection to a listener whose queue is full.
#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use hastmon_core::config::{NodeName, load};

    use super::*;

    #[test]
    fn blocked_port_of_redis_is_found_and_a_loopback_bind_is_no_fault() {
        let (lab, peer) = (tempfile::tempdir().unwrap(), TcpListener::bind("127.0.0.1:0").unwrap());
        let (file, target) = (lab.path().join("redis.conf"), peer.local_addr().unwrap());
        std::fs::write(&file, format!("dir /\nrequirepass x\nport {}\n", target.port())).unwrap();
        let text = format!("node a 127.0.0.2\nnode b 127.0.0.1\nresource r {{\nredis {file:?} user=root\n}}");
        let resource = load(&text, &NodeName::new("a").unwrap()).config.unwrap().resources.remove(0);
        let errors = || {
            let mut facts = Facts::default();
            examine_part(&resource, &parts(&resource)[0], false, &mut facts).unwrap();
            facts.errors.concat()
        };
        assert_eq!(errors(), "");
        // The earlier connection fills a queue of this size. Linux then drops requests, as a firewall does.
        rustix::net::listen(&peer, 0).unwrap();
        let found = errors();
        assert!(found.starts_with(&format!("cannot reach TCP port {} of b", target.port())), "{found}");
        drop(peer);
        std::fs::write(&file, format!("dir /\nrequirepass x\nbind 127.0.0.1 -::1\nport {}\n", target.port())).unwrap();
        assert_eq!(errors(), "");
    }
}
