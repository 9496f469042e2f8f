//! Checks parts across all resources: no address, directory or unit belongs to two resources, and no floating address
//! is a node's own address.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString as _};

use super::super::address::Host;
use super::super::diagnostic::Problems;
use super::super::drbd::DrbdLine;
use super::super::params::Scope;
use super::super::problem::Problem;
use super::super::program::Part;
use super::super::syntax::Section;

/// Checks the parts of all resources.
pub(super) fn check(file: &Section, problems: &mut Problems) {
    let mut owners: BTreeMap<(&'static str, String), &str> = BTreeMap::new();
    for resource in file.sections(Scope::Resource) {
        for line in resource.node_sections.iter().flat_map(|own| &own.parts).filter(|line| line.part.is_address()) {
            if !resource.damaged && !resource.parts.iter().any(|common| line.part.replaces(&common.part)) {
                problems.report(line.value.clone(), &Problem::AddressOnOneNode);
            }
        }
        for line in &resource.parts {
            if let Part::Address { address, .. } = &line.part
                && let Some(node) =
                    file.node_lines.iter().find(|node| node.address.paths().any(|path| path.host == Host::Ip(*address)))
            {
                problems.report(line.value.clone(), &Problem::AddressOfNode { node: &node.name });
            }
            let Some((part, identity)) = line.part.exclusive_key() else { continue };
            if let Some(other) = owners.insert((part, identity), &resource.name) {
                problems.report(line.value.clone(), &Problem::PartTwice { part, other });
            } else if let Some(DrbdLine::Device { port, .. }) = line.part.drbd()
                && let Some(other) = owners.insert(("port", port.to_string()), &resource.name)
            {
                problems.report(line.value.clone(), &Problem::DrbdPortTwice { port, other });
            }
        }
    }
}

impl Part {
    /// The kind and identity of a part that only one resource may own. A device is not exclusive: it may be mounted in
    /// several directories of one host.
    pub fn exclusive_key(&self) -> Option<(&'static str, String)> {
        match self {
            Part::Address { .. } => self
                .scoped_address()
                .map(|(ip, zone)| ("this address", ip.to_string() + "%" + zone.unwrap_or_default())),
            Part::Filesystem { directory, .. } => Some(("this directory", directory.clone())),
            Part::Compose(line) => Some(("this stack", line.directory.clone())),
            Part::Optional(part) => part.exclusive_key(),
            Part::Unit(name) => Some(("this unit", name.strip_suffix(".service").unwrap_or(name).to_string())),
            Part::Replicated { kind, path, options } => Some((kind.row().exclusive_key)(path, options)),
            Part::Ocf { .. } | Part::Process(_) | Part::Exec(_) | Part::ReplicatedExec(_) => None,
        }
    }
}
