//! Checks the routes that this node may have to move. Moves nothing.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use hastmon_core::config::{Config, Resource, Route};
use hastmon_core::route::Call;
use hastmon_core::types::Role;
use hastmon_host::config_file::OTHERS_MAY_READ;
use hastmon_host::route;

use super::{ErrorKind, Findings};

/// Checks the clients and the token files. With `run`, it also reads each route.
pub(super) fn check(config: &Config, run: bool, found: &mut Findings) {
    for resource in config.resources.iter().filter(|resource| resource.role_on_start != Role::Witness) {
        for route in &resource.routes {
            let node = resource.own_name(&config.node);
            let needs_address = route.provider.is_dns() && route.own_id(node, &resource.own_addresses).is_none();
            if let Some(why) = route::program_fault(route) {
                found.error(format!("{route}: {why}"));
            } else if let Some((path, why)) = route.token_file().zip(route::token_fault(route)) {
                found.error_of(ErrorKind::TokenFile(path.to_owned()), format!("{route}: {why}"));
            } else if (run || needs_address)
                && let Err(why) = read(resource, route, node)
            {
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
    route::perform(&call).map(drop).map_err(|fault| hastmon_host::script::printable::line(&fault.text))
}

#[cfg(test)]
mod tests {
    use hastmon_core::config::{NodeName, load};

    use super::super::CheckReport;
    use super::*;

    #[test]
    fn excusing_a_token_file_keeps_another_error_with_the_same_ending() {
        let text = "node a 127.0.0.1\nresource r {\nexec /x\nroute /bin/sh 203.0.113.9 token_file=/no/token\n}";
        let config = load(text, &NodeName::new("a").unwrap()).config.unwrap();
        let mut report = CheckReport::default();
        check(&config, false, &mut report.found);
        let other = format!("another subject: {}", report.found.errors[0].text);
        report.found.error(other.clone());
        report.excuse(&ErrorKind::TokenFile("/no/token".into()));
        assert_eq!(report.found.error_texts(), [other]);
    }
}
