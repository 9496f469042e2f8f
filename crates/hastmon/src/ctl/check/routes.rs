//! Checks the routes that this node may have to move. Moves nothing.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use hastmon_core::config::{Config, Resource, Route};
use hastmon_core::route::Call;
use hastmon_core::types::Role;

use super::Findings;
use crate::config_file::OTHERS_MAY_READ;
use crate::route;

/// Checks the clients and the token files. With `run`, it also reads each route.
pub(super) fn check(config: &Config, run: bool, found: &mut Findings) {
    for resource in config.resources.iter().filter(|resource| resource.role_on_start != Role::Witness) {
        for route in &resource.routes {
            let node = resource.own_name(&config.node);
            let needs_address = route.provider.is_dns() && route.own_id(node, &resource.own_addresses).is_none();
            let fault = if run || needs_address { read(resource, route, node).err() } else { route::fault(route) };
            if let Some(why) = fault {
                found.error(format!("{route}: {why}"));
            }
            let is_public =
                |path: &&str| fs::metadata(path).is_ok_and(|it| it.permissions().mode() & OTHERS_MAY_READ != 0);
            if let Some(path) = route.token_file().filter(is_public) {
                found.warning(format!("{path} holds a token, and is readable by all users: chmod 600 {path}"));
            }
        }
    }
}

fn read(resource: &Resource, route: &Route, node: &str) -> Result<(), String> {
    let own_id = route.own_id(node, &resource.own_addresses);
    let (resource, node, route) = (resource.name.clone(), node.to_owned(), route.clone());
    let call = Call { id: 0, resource, node, route, own_id, epoch: None, replaces: None };
    route::perform(&call).map(drop).map_err(|fault| crate::script::printable::line(&fault.text))
}
