//! The notice that the package prints before its removal: which resources no node will run afterwards.

use hastmon_core::config::{Part, Program, Resource};
use hastmon_core::restriction::Maintenance;
use hastmon_core::types::Role;
use hastmon_core::wire::detail::StatusDetail;
use hastmon_host::config_file::ConfigSource;
use hastmon_host::os::sysexits;
use hastmon_part::detached::DetachMark;

use crate::cli::CtlArgs;
use crate::client::{ControlError, about, control_in_use, print};
use crate::forward::detail_of;

pub(crate) fn print_notice(args: &CtlArgs) -> Result<u8, ControlError> {
    let (config, control) = (ConfigSource::new(&args.common)?.read()?.0, control_in_use(args)?);
    let has_daemon = about(&control).is_some();
    for resource in &config.resources {
        let name = &resource.name;
        let detail = if has_daemon { detail_of(&control, name) } else { None };
        if DetachMark::new(name, config.own_name()).is_set() {
            print(&format!(
                "hastmon: {name} is detached and keeps running. Remove \"hastmonctl is-primary\" from its jobs.\n"
            ))?;
        } else if !detail.as_ref().is_some_and(survives) {
            print(&warning(resource, detail.and_then(|detail| detail.runs_on)))?;
        }
    }
    Ok(sysexits::OK)
}

/// Whether the resource can run without this node. The last of two nodes continues after an orderly shutdown.
fn survives(detail: &StatusDetail) -> bool {
    let others: Vec<Role> = detail.nodes.iter().filter(|of| of.node != detail.node).filter_map(|of| of.role).collect();
    let has_quorum = others.len() > detail.nodes.len() / 2 || detail.nodes.len() == 2;
    let has_host = others.iter().any(|role| matches!(role, Role::Primary | Role::Secondary));
    (has_quorum && has_host) || matches!(detail.restrictions.maintenance(), Some((Maintenance::Detach, _)))
}

fn warning(resource: &Resource, runs_on: Option<String>) -> String {
    let (name, exec) = (&resource.name, &resource.exec);
    let mut lines = vec![match runs_on {
        Some(node) => format!("WARNING: {name} will STOP on {node}, because too few nodes remain: {exec}"),
        None => format!("WARNING: {name} is stopped here, and will not start at boot: {exec}"),
    }];
    let parts: &[Part] = if let Program::Parts(parts) = exec { parts } else { &[] };
    let units: Vec<&str> = parts
        .iter()
        .filter_map(|part| if let Part::Unit(unit) = part.plain() { Some(unit.as_str()) } else { None })
        .collect();
    if !units.is_empty() {
        lines.push(format!("If no node runs it any more, run on ONE host: systemctl enable --now {}", units.join(" ")));
    }
    lines.push(format!("To keep all of it, install and start hastmon again, and first run: hastmonctl detach {name}"));
    format!("hastmon: {}\n", lines.join("\n  "))
}
