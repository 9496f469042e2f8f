//! Checks the `Host` header. Without this, any web site could point its own name at this node (DNS rebinding) and read
//! the status through an administrator's browser.

use std::collections::BTreeSet;
use std::net::IpAddr;

use hastmon_core::config::{Address, Host};
use hastmon_core::node::Daemon;
use hastmon_sys::host::host_name;
use hyper::http::uri::Authority;

/// The names that belong to this cluster, in lower case.
#[derive(Debug)]
pub(super) struct KnownHosts(BTreeSet<String>);

impl KnownHosts {
    pub(super) fn of(daemon: &Daemon) -> Self {
        let settings = || daemon.resources().iter().map(|resource| resource.settings());
        let addresses = settings().flat_map(|of| &of.own_addresses).chain([&daemon.config().listen]);
        let named = addresses.flat_map(Address::paths).filter_map(|address| match &address.host {
            Host::Name(name) => Some(name),
            Host::Ip(_) => None,
        });
        let own = ["localhost".to_string(), host_name(), daemon.config().node.clone()];
        Self(settings().flat_map(|of| &of.nodes).chain(named).chain(&own).map(|name| normalized(name)).collect())
    }

    /// Whether the header is an IP address or a known name. Any port is allowed, because of tunnels.
    pub(super) fn allow(&self, header: &[u8]) -> bool {
        Authority::try_from(header).is_ok_and(|authority| {
            let host = authority.host();
            host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok() || self.0.contains(&normalized(host))
        })
    }
}

fn normalized(name: &str) -> String {
    name.trim_end_matches('.').to_ascii_lowercase()
}
