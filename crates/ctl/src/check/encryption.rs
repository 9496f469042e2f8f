//! Warns of unprotected replication with a public address. The secret encrypts only hastmon's own messages.

use hastmon_core::config::Resource;
use hastmon_core::types::Role;
use hastmon_host::route::local::is_public;
use hastmon_parts::plugin_of;

use super::Findings;
use super::network::ResolvedNames;

/// The installed page with the remedies.
const GUIDE: &str = "/usr/share/doc/hastmon/docs/encryption.md";

pub(super) fn check(resource: &Resource, names: &mut ResolvedNames, found: &mut Findings) {
    if resource.role_on_start == Role::Witness {
        return;
    }
    let Some(part) = resource.replica_part() else { return };
    let Some(plugin) = plugin_of(&part) else { return };
    let mut public = Vec::new();
    for (address, node) in &resource.peer_names {
        if !resource.data_nodes().any(|name| name == node.as_str()) {
            continue;
        }
        for (_, path) in address.paths().enumerate().filter(|(network, _)| plugin.uses_network(*network)) {
            let ip = names.ips(path, found).into_iter().find(|ip| is_public(*ip));
            public.extend(ip.map(|ip| format!("{node} at {ip}")));
        }
    }
    if !public.is_empty()
        && let Some(why) = plugin.exposure()
    {
        let (name, peers) = (&resource.name, public.join(", "));
        found.warning(format!("{name}: replication with a public address ({peers}) {why}; see {GUIDE}"));
    }
}

#[cfg(test)]
mod tests {
    use hastmon_core::config::{NodeName, load};

    use super::*;

    /// The warnings on `node`, if b has the addresses `peer`.
    fn warnings(node: &str, peer: &str, part: &str) -> String {
        let text = format!(
            "secret \"only for these tests\"\nnode a 10.0.0.1 10.1.0.1\nnode b {peer}\nwitness w 192.0.2.3 10.1.0.3\n\
             resource db {{\n{part}\n}}\n"
        );
        let resource = load(&text, &NodeName::new(node).unwrap()).config.unwrap().resources.remove(0);
        let mut found = Findings::default();
        check(&resource, &mut ResolvedNames::default(), &mut found);
        found.warnings.concat()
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
        assert!(warnings("a", peer, "drbd /dev/sdb").contains("(b at 192.0.2.2) is not encrypted"));
        assert_eq!(warnings("a", peer, "drbd /dev/sdb network=2"), "");
        assert_eq!(warnings("w", peer, "drbd /dev/sdb"), "");
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn redis_is_exposed_on_any_network_until_it_replicates_with_tls() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("redis.conf");
        let part = format!("redis {} user={}", file.display(), rustix::process::geteuid().as_raw());
        std::fs::write(&file, "dir /\ntls-port 6380").unwrap();
        assert!(warnings("a", "10.0.0.2 192.0.2.2", &part).contains("is not encrypted"));
        assert_eq!(warnings("a", "10.0.0.2 10.1.0.2", &part), "");
        std::fs::write(&file, "dir /\ntls-port 6380\ntls-replication yes").unwrap();
        assert_eq!(warnings("a", "10.0.0.2 192.0.2.2", &part), "");
    }
}
