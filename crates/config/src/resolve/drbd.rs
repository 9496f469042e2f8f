//! The rules for a resource that has a `drbd` line.

use alloc::format;

use super::super::diagnostic::Problems;
use super::super::drbd::{DEVICE_PREFIX, DrbdLine};
use super::super::params::Name;
use super::super::problem::Problem;
use super::super::program::Part;
use super::super::replication::Replication;
use super::super::syntax::{PartLine, Section};

/// Reports what does not fit the `drbd` line `first` of a resource.
pub(super) fn check(
    file: &Section,
    section: &Section,
    first: &PartLine,
    replication: &Replication,
    problems: &mut Problems,
) {
    let Some(line) = first.part.drbd() else { return };
    if replication.data_nodes.len() != 2 {
        problems.report(first.keyword.clone(), &Problem::DrbdNeedsTwoNodes(replication.data_nodes.len()));
    }
    let network = first.part.drbd_options().map_or(0, |options| options.network);
    let mut data_nodes = file.node_lines.iter().filter(|node| replication.data_nodes.contains(&node.name));
    if data_nodes.any(|node| node.address.paths().count() <= network) {
        problems.report(first.keyword.clone(), &Problem::InvalidDrbd("a data node has no address in this `network`"));
    }
    if let Some(setting) = section.setting(Name::ReplicaOnly) {
        problems
            .report(setting.span.clone(), &Problem::InvalidDrbd("both copies of DRBD can take over: remove this line"));
    }
    for other in &section.parts {
        let Part::Filesystem { device, .. } = &other.part else { continue };
        let is_other_minor = |minor| {
            device.strip_prefix(DEVICE_PREFIX).is_some_and(|rest| rest.parse::<u32>().is_ok())
                && *device != format!("{DEVICE_PREFIX}{minor}")
        };
        let problem = match line {
            DrbdLine::Device { disk, minor, .. } if device == disk || is_other_minor(minor) => {
                Problem::NotTheDrbdDevice(minor)
            }
            _ if other.part.mounts_drbd() && other.keyword.start < first.keyword.start => {
                Problem::InvalidDrbd("parts start in their order: move this line below the `drbd` line")
            }
            _ => continue,
        };
        problems.report(other.value.clone(), &problem);
    }
}
