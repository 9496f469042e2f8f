//! Checks the configured addresses from this host: whether names resolve, whether peers can reach the listen address,
//! and whether they accept this host's source address. Resolves names, but sends nothing to other nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs as _};

use hastmon_core::config::reachability::{self, NodeAddresses};
use hastmon_core::config::{Address, Config, Host, Resource};
use hastmon_host::net::{is_of_family, source_to, why_nobody_reaches};
use tokio::net::TcpSocket;

use super::Remarks;

/// A cache of resolved host names.
#[derive(Debug, Default)]
pub(super) struct ResolvedNames(BTreeMap<String, Vec<IpAddr>>);

impl ResolvedNames {
    /// Resolves an address. A failed lookup is only a warning, because DNS may be down temporarily.
    pub(super) fn ips(&mut self, address: &Address, found: &mut Remarks) -> Vec<IpAddr> {
        let name = match &address.host {
            Host::Ip(ip) => return vec![ip.to_canonical()],
            Host::Name(name) => name,
        };
        let ips = self.0.entry(name.clone()).or_insert_with(|| match (name.as_str(), 0_u16).to_socket_addrs() {
            Ok(ips) => {
                let ips: Vec<IpAddr> = ips.map(|address| address.ip().to_canonical()).collect();
                if ips.is_empty() {
                    found.warning(format!("the name {name} has no address"));
                }
                ips
            }
            Err(error) => {
                found.warning(format!("the name {name} cannot be looked up: {error}"));
                Vec::new()
            }
        });
        ips.iter().copied().filter(|ip| is_of_family(address.family, ip)).collect()
    }

    /// The peer addresses that a node accepts, as IP addresses where they resolve.
    pub(super) fn node_addresses(
        &mut self,
        node: &str,
        config: &Config,
        resource: &Resource,
        found: &mut Remarks,
    ) -> NodeAddresses {
        let mut allowed = BTreeSet::new();
        for address in resource.remotes.iter().chain(&resource.friends).chain(&config.friends) {
            let ips = self.ips(address, found);
            let name = match &address.host {
                Host::Ip(ip) => ip.to_string(),
                Host::Name(name) => name.to_ascii_lowercase(),
            };
            allowed.insert(ips.first().map_or(name, ToString::to_string));
        }
        NodeAddresses { name: node.to_string(), allowed }
    }
}

/// Checks that peers can reach this node's listen address. `daemon_runs`: a daemon is already running.
pub(super) fn check_listen(config: &Config, names: &mut ResolvedNames, daemon_runs: bool, found: &mut Remarks) {
    let all_remotes = || config.resources.iter().flat_map(|resource| &resource.remotes);
    let are_elsewhere = all_remotes().any(|remote| names.ips(remote, found).iter().any(|ip| !ip.is_loopback()));
    let listen = &config.listen;
    check_metrics(config, daemon_runs, found);
    // The daemon takes the first address that it can bind.
    let ips = names.ips(listen, found);
    let usable = ips.iter().find(|ip| try_to_bind(SocketAddr::new(**ip, 0)).is_ok());
    let Some(ip) = usable.or(ips.first()).copied() else {
        // A running daemon has cached the name's last address.
        if !daemon_runs {
            found.error(format!(
                "listen {listen}: the name has no usable address, so hastmon cannot start: write an IP address"
            ));
        }
        return;
    };
    if let Some(why) = why_nobody_reaches(listen, ip).filter(|_| are_elsewhere) {
        return found.error(why);
    }
    for own_address in
        config.resources.first().into_iter().flat_map(|resource| &resource.own_addresses).flat_map(Address::paths)
    {
        let ips = names.ips(own_address, found);
        if ip.is_ipv4() && !ips.is_empty() && ips.iter().all(|ip| ip.is_ipv6() && !ip.is_loopback()) {
            found.warning(format!(
                "{own_address} has only IPv6 addresses, but this node listens on {listen}: write `listen [::]:{}`",
                listen.port
            ));
        }
    }
    // Fall back to IPv4, as the daemon does on a host without IPv6.
    let is_missing = ip.is_unspecified()
        && is_of_family(listen.family, &Ipv4Addr::UNSPECIFIED.into())
        && try_to_bind(SocketAddr::new(ip, 0)).is_err();
    let ip = if is_missing { Ipv4Addr::UNSPECIFIED.into() } else { ip };
    let try_port = |port| try_to_bind(SocketAddr::new(ip, port));
    match try_port(0) {
        Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => {
            found.error(format!("listen {listen}: {ip} is not an address of this host"));
        }
        Err(error) => found.error(format!("listen {listen}: hastmon cannot listen on {ip}: {error}")),
        Ok(()) if daemon_runs => {}
        Ok(()) => match try_port(listen.port) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => found.warning(format!(
                "listen {listen}: port {} is taken, by another program or another hastmon",
                listen.port
            )),
            // The daemon may run as another user.
            Err(error) => found.warning(format!("listen {listen}: this user cannot use port {}: {error}", listen.port)),
            Ok(()) => {}
        },
    }
}

/// These are warnings, because the daemon starts without metrics if it cannot listen for them.
fn check_metrics(config: &Config, daemon_runs: bool, found: &mut Remarks) {
    let Some(metrics @ Address { host: Host::Ip(ip), port, .. }) = &config.metrics else { return };
    let overlaps = |listen: &IpAddr| listen == ip || ip.is_unspecified() || listen.is_unspecified();
    if *port == config.listen.port && matches!(&config.listen.host, Host::Ip(listen) if overlaps(listen)) {
        return found.warning(format!(
            "metrics {metrics}: `listen` has the same port, so there will be no metrics: choose another port"
        ));
    }
    // A running daemon already holds the port, so test only the address.
    if let Err(error) = try_to_bind(SocketAddr::new(*ip, if daemon_runs { 0 } else { *port })) {
        found.warning(format!(
            "metrics {metrics}: {error}, so there will be no metrics: choose an address of this host and a free port"
        ));
    }
}

/// Tests whether the address can be bound. The socket never listens, so nobody can connect to it.
fn try_to_bind(address: SocketAddr) -> io::Result<()> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.set_reuseaddr(true)?;
    socket.bind(address)
}

/// Checks that the other nodes accept this node's connections. `nodes`: the address list of each node of the resource.
/// `own`: this node's name.
pub(super) fn check_outbound(
    config: &Config,
    resource: &Resource,
    nodes: &[NodeAddresses],
    own: &str,
    names: &mut ResolvedNames,
    found: &mut Remarks,
) {
    for sentence in reachability::refusal_warnings(nodes) {
        found.warning(format!("{}: {sentence}", resource.name));
    }
    let bound = names.ips(&config.listen, found).first().copied().filter(|ip| !ip.is_unspecified());
    let addresses = reachability::infer_addresses(nodes);
    let known_as = nodes.iter().zip(addresses).find(|(node, _)| node.name == own).and_then(|(_, address)| address);
    let own_ips: Vec<String> = {
        let paths = resource.own_addresses.iter().flat_map(Address::paths);
        paths.flat_map(|path| names.ips(path, found)).map(|ip| ip.to_string()).collect()
    };
    for remote in resource.remotes.iter().flat_map(Address::paths) {
        let Some(ip) = names.ips(remote, found).first().copied() else { continue };
        if ip.is_loopback() {
            if !bound.is_some_and(|bound| bound.is_loopback()) {
                found.warning(format!("{}: remote {remote} is {ip}, this host itself (see /etc/hosts)", resource.name));
            }
            continue;
        }
        let Ok(source) = source_to(ip) else { continue };
        if source == ip {
            found.warning(format!("{}: remote {remote} is this host itself", resource.name));
            continue;
        }
        let source = bound.unwrap_or(source).to_string();
        let is_known =
            own_ips.contains(&source) || nodes.iter().any(|node| node.name != own && node.allowed.contains(&source));
        // Many hosts resolve their own name to a loopback address. What the peers resolve it to is unknown here.
        let is_local = |known_as: &str| known_as.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        let Some(known_as) = known_as.filter(|known_as| !is_known && !is_local(known_as)) else { continue };
        let is_ours = |ip: IpAddr| {
            !try_to_bind(SocketAddr::new(ip, 0)).is_err_and(|error| error.kind() == io::ErrorKind::AddrNotAvailable)
        };
        let what_to_do = if known_as.parse().is_ok_and(|ip| !is_ours(ip)) {
            format!(
                "No interface here has {known_as}: correct the address of {own} in the configuration, unless a \
                 router forwards that address to this host"
            )
        } else {
            format!("Set `listen {known_as}` in `on {own}`, or add {source} to the `friends` of the others")
        };
        let consequence = if resource.key.is_some() {
            "they accept its connections by the secret alone, so the secret must be long and random"
        } else {
            "they refuse its connections"
        };
        found.warning(format!(
            "this host connects to {remote} from {source}, but the other nodes know it as {known_as}: {consequence}. \
             {what_to_do}"
        ));
    }
}
