//! Finds the two addresses of a DRBD connection. Names are resolved in a thread, because a name service that is down
//! must not delay a thaw or a takeover.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs as _, UdpSocket};
use std::time::Duration;

use hastmon_part::job::Job;
use hastmon_part::store::replica::ReplicaSetup;

/// How long the first lookup is waited for. Later ones are not.
const FIRST_WAIT: Duration = Duration::from_secs(1);

/// The address of this node, and that of its peer.
pub(super) type Ends = Result<[IpAddr; 2], String>;

/// The latest result, and the lookup that is in progress.
#[derive(Default)]
pub(super) struct Lookup {
    result: Option<Ends>,
    pending: Option<Job<[IpAddr; 2]>>,
}

impl Lookup {
    /// Returns the latest result, and begins a new lookup unless one is in progress.
    pub(super) fn ends(&mut self, setup: &ReplicaSetup, network: usize) -> Ends {
        if self.pending.is_none() {
            let hosts = [setup.own_hosts.get(network), setup.peers.first().and_then(|(_, hosts)| hosts.get(network))];
            let hosts = hosts.map(Option::<&String>::cloned);
            // Without a thread, the next call tries again.
            self.pending = Job::try_start(move || find(hosts)).ok();
        }
        let wait = if self.result.is_none() { FIRST_WAIT } else { Duration::ZERO };
        if let Some(ends) = Job::finish(&mut self.pending, wait) {
            self.result = Some(ends);
        }
        self.result.get_or_insert_with(|| Err("the name service does not answer".to_owned())).clone()
    }
}

fn resolve(host: Option<String>) -> Result<IpAddr, String> {
    let host = host.ok_or("DRBD needs the addresses of both nodes: use `node` lines")?;
    let found = (host.as_str(), 0).to_socket_addrs().into_iter().flatten().map(|address| address.ip());
    // Both nodes must choose the same one of several addresses.
    found.min_by_key(|ip| (ip.is_loopback(), *ip)).ok_or_else(|| format!("cannot resolve the name {host}"))
}

fn find([own, peer]: [Option<String>; 2]) -> Ends {
    let (own, peer) = (resolve(own)?, resolve(peer)?);
    if !own.is_loopback() || peer.is_loopback() {
        return Ok([own, peer]);
    }
    // Debian resolves a host's own name to 127.0.1.1. Connecting a UDP socket shows the real address, and sends nothing.
    let any = if peer.is_ipv4() { IpAddr::from(Ipv4Addr::UNSPECIFIED) } else { Ipv6Addr::UNSPECIFIED.into() };
    let source =
        UdpSocket::bind((any, 0)).and_then(|socket| socket.connect(SocketAddr::new(peer, 1)).and(socket.local_addr()));
    Ok([source.map_err(|error| format!("cannot find this host's address towards {peer}: {error}"))?.ip(), peer])
}
