//! The other nodes, and the names and connection strings used for replication between them.

use std::net::IpAddr;
use std::time::Duration;

use hastmon_part::server::listening::Expected;
use hastmon_replica::{CopyId, Upstream};

use super::instance::Instance;
use super::side::Entry;
use super::tls;

/// The database role that standbys log in as.
pub(super) const ROLE: &str = "hastmon_replication";
/// The start of the names of hastmon's replication slots.
pub(super) const SLOT_PREFIX: &str = "hastmon_";
/// How much of a node's name fits into a name of 63 bytes, beside the prefix, a checksum and a copy ID.
const MAX_NODE_CHARS: usize = 28;
/// The usual time for a login, after which the next network is tried.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Detects a dead network path within about five seconds, also while connecting.
const TIMEOUTS: &str = "tcp_user_timeout=5000 keepalives_idle=2 keepalives_interval=1";

/// The nodes that hold copies of the database.
#[derive(Clone)]
pub(super) struct Cluster {
    /// The resource's name.
    pub(super) resource: String,
    /// This node's name.
    pub(super) node: String,
    /// The other data nodes, with their host names or IP addresses.
    pub(super) peers: Vec<(String, Vec<String>)>,
    /// The floating addresses at which clients expect the server.
    pub(super) addresses: Vec<IpAddr>,
    /// All addresses on which the server must listen.
    pub(super) expected: Expected,
    /// Whether commits wait for the in-sync copies.
    pub(super) is_synchronous: bool,
    /// The password of the replication role. It is the same on all nodes.
    pub(super) password: String,
}

/// The `application_name` of a standby. With the copy's ID in it, a rebuilt copy cannot acknowledge for the old one.
pub(super) fn standby_name(node: &str, copy: CopyId) -> String {
    format!("{}_{copy}", identifier(node))
}

/// The copy's ID in a [`standby_name`].
pub(super) fn copy_of(standby_name: &str) -> Option<CopyId> {
    u64::from_str_radix(standby_name.rsplit_once('_')?.1, 16).ok().map(CopyId)
}

/// The slot that the copy `source` keeps for a node. With the source's ID in it, a standby cannot stream from other
/// data that later appears at the same address.
pub(super) fn slot_name(node: &str, source: CopyId) -> String {
    format!("{SLOT_PREFIX}{}_{source}", identifier(node))
}

/// A node's name in the characters that a slot allows. A checksum keeps altered names distinct.
fn identifier(node: &str) -> String {
    let allowed = |letter: char| if letter.is_ascii_alphanumeric() { letter.to_ascii_lowercase() } else { '_' };
    let plain: String = node.chars().take(MAX_NODE_CHARS).map(allowed).collect();
    let checksum = node.bytes().fold(0_u32, |sum, byte| sum.wrapping_mul(257).wrapping_add(byte.into()));
    if plain == node { plain } else { format!("{plain}_{checksum:08x}") }
}

/// The connection string for the primary. It contains no password.
pub(super) fn conninfo(instance: &Instance, primary: &Upstream) -> String {
    let pair = |name: &str, value: &str| format!("{name}='{}'", value.replace('\\', r"\\").replace('\'', r"\'"));
    let mut pairs = vec![pair("host", &primary.hosts.join(","))];
    pairs.extend(primary.port.map(|port| format!("port={port}")));
    pairs.push(pair("passfile", &instance.path(Entry::Password).to_string_lossy()));
    pairs.extend(["sslmode", "sslrootcert"].iter().filter_map(|name| Some(pair(name, instance.option(name)?))));
    if tls::needs_channel_binding(instance) {
        pairs.push("channel_binding=require".to_owned());
    }
    format!("{} user={ROLE} dbname=postgres connect_timeout={} {TIMEOUTS}", pairs.join(" "), CONNECT_TIMEOUT.as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slot_names_are_valid_and_distinct() {
        let long = "x".repeat(80);
        let nodes = ["db-1", "db.1", "db_1", "DB_1", "'\"", &long, &long[1..]];
        let names: std::collections::BTreeSet<_> = nodes.iter().map(|node| slot_name(node, CopyId(7))).collect();
        assert_eq!(names.len(), nodes.len());
        for name in names {
            assert!(name.len() <= 63 && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_')));
        }
    }
}
