//! Checks who can change this node's configuration with `apply`, and whether the node has missed a change.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use hastmon_cluster::call;
use hastmon_core::config::Config;
use hastmon_core::types::Role;
use hastmon_host::cluster::apply_key::ApplyKey;
use hastmon_host::config_file::check_apply_key;

use super::{Remarks, ResourceNodes};
use crate::client;

/// The daemon answers from memory.
const TIMEOUT: Duration = Duration::from_secs(1);
/// The mode bits for access by others.
const OTHERS: u32 = 0o007;

pub(super) fn check_key(path: &Path, config: &Config, nodes: &ResourceNodes, found: &mut Remarks) {
    let all = || nodes.values().flat_map(|(nodes, _)| nodes);
    let runs_nothing = |name: &&str| all().all(|node| node.name != *name || node.role_on_start == Role::Witness);
    let is_witness = !nodes.is_empty() && runs_nothing(&config.own_name());
    check_apply_key(config).unwrap_or_else(|why| found.error(why.to_owned()));
    let file = ApplyKey::path(path);
    let (Ok(metadata), file) = (file.metadata(), file.display()) else { return };
    if is_witness {
        found.warning(format!("{file} gives this witness power over the data nodes: move it to them"));
    } else if metadata.permissions().mode() & OTHERS != 0 {
        found.warning(format!("{file} is open to all users: chmod 600 {file}"));
    }
}

pub(super) fn check_outdated(control: &Path, found: &mut Remarks) {
    if let Ok(reply) = client::call(control, None, &call::op(call::LINEAGE), TIMEOUT)
        && let Some(advice) = reply.str(call::OUTDATED)
    {
        found.warning(advice.to_owned());
    }
}
