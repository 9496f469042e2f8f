//! Finds DRBD traffic on a public network. DRBD cannot encrypt, so a new resource is refused there.

use std::path::Path;

use hastmon_core::config::{Config, DrbdLine, Resource};
use hastmon_core::replication::{CopyDetail, CopyState};
use hastmon_host::route::local::is_public;

use super::Remarks;
use super::network::ResolvedNames;
use crate::client::about;
use crate::forward::detail_of;

pub(super) fn check(resource: &Resource, control: &Path, names: &mut ResolvedNames, found: &mut Remarks) {
    match exposure(resource, names, found) {
        Some(why) if is_new(resource, control) => found.error(why),
        Some(why) => found.warning(why),
        None => {}
    }
}

/// Why this resource may not be created.
pub(crate) fn refusal(resource: &Resource) -> Option<String> {
    exposure(resource, &mut ResolvedNames::default(), &mut Remarks::default())
}

/// The refusals of the resources that have no copy yet.
pub(crate) fn new_exposures(config: &Config, control: &Path) -> Vec<String> {
    let exposed = config.resources.iter().filter_map(|resource| Some((resource, refusal(resource)?)));
    exposed.filter(|(resource, _)| is_new(resource, control)).map(|(_, why)| why).collect()
}

/// Whether the daemon shows that the resource has no copy yet.
fn is_new(resource: &Resource, control: &Path) -> bool {
    let copies = || detail_of(control, &resource.name).and_then(|detail| detail.replication).map(|data| data.copies);
    about(control).is_some() && copies().is_none_or(|all| !all.is_empty() && all.iter().all(awaits_init))
}

/// Whether a device waits for `replica init`. It is `Empty` if it holds nothing that is recognized, and otherwise `Down`.
pub(crate) fn awaits_init(copy: &CopyDetail) -> bool {
    copy.needs_operator && matches!(copy.state, Some(CopyState::Empty | CopyState::Down))
}

/// A resource that is defined in DRBD's own files has its addresses there.
fn exposure(resource: &Resource, names: &mut ResolvedNames, found: &mut Remarks) -> Option<String> {
    let part = resource.exec.replicated_part()?;
    let options = part.drbd_options()?;
    if options.is_protected || !matches!(part.drbd(), Some(DrbdLine::Device { .. })) {
        return None;
    }
    let peers = resource.peer_names.iter().filter(|(_, node)| resource.data_nodes().any(|name| name == node.as_str()));
    let peers: Vec<_> = peers.map(|(address, _)| address).collect();
    // A witness has both data nodes as its peers.
    let own = resource.own_addresses.iter().take(2_usize.saturating_sub(peers.len()));
    let paths = peers.into_iter().chain(own).filter_map(|address| address.paths().nth(options.network));
    let ip = paths.flat_map(|path| names.ips(path, found)).find(|ip| is_public(*ip))?;
    Some(format!(
        "{}: DRBD sends its data unencrypted, and {ip} is a public address. Select a private network or a tunnel with \
         network= on the drbd line. If nobody else can read that path, as with IPsec, add protected=on instead",
        resource.name
    ))
}

#[cfg(test)]
mod tests {
    use hastmon_core::config::{NodeName, load};

    use super::*;

    /// The refusal on `node`, if b has the addresses `peer`.
    fn refused(node: &str, peer: &str, part: &str) -> String {
        let text = format!(
            "secret \"only for these tests\"\nnode a 10.0.0.1 10.1.0.1\nnode b {peer}\nwitness w 192.0.2.3 10.1.0.3\n\
             resource db {{\n{part}\n}}\n"
        );
        let resource = load(&text, &NodeName::new(node).unwrap()).config.unwrap().resources.remove(0);
        refusal(&resource).unwrap_or_default()
    }

    #[test]
    fn only_private_ranges_are_not_public() {
        for ip in ["10.0.0.1", "172.31.0.1", "100.127.0.1", "127.0.0.2", "fd00::1", "fe80::1", "::ffff:192.168.0.1"] {
            assert!(!is_public(ip.parse().unwrap()), "{ip}");
        }
        for ip in ["198.51.100.1", "172.32.0.1", "100.128.0.1", "2001:db8::1"] {
            assert!(is_public(ip.parse().unwrap()), "{ip}");
        }
    }

    #[test]
    fn drbd_is_exposed_only_on_the_network_that_it_uses() {
        let peer = "192.0.2.2 10.1.0.2";
        for node in ["a", "b", "w"] {
            assert!(refused(node, peer, "drbd /dev/sdb").contains("192.0.2.2 is a public address"), "{node}");
            for part in ["drbd /dev/sdb network=2", "drbd /dev/sdb protected=on", "drbd r0", "postgresql /db"] {
                assert_eq!(refused(node, peer, part), "", "{node}: {part}");
            }
        }
    }
}
