//! Checks the routes that this node may have to move. Moves nothing.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use hastmon_core::config::{Config, Provider, ProxyControl, Resource, Route};
use hastmon_core::route::{Call, Reading};
use hastmon_core::types::Role;
use hastmon_host::config_file::OTHERS_MAY_READ;
use hastmon_host::plugin_of;
use hastmon_host::route::{self, local};
use hastmon_host::script::printable;

use super::{ErrorKind, Remarks};

/// A longer TTL gets a warning. This is Cloudflare's automatic one.
const LONG_TTL_S: u32 = 300;

/// Checks the clients and the token files. With `run`, it also reads each route, and compares it with this host.
pub(super) fn check(config: &Config, run: bool, found: &mut Remarks) {
    check_shared_servers(config, found);
    for resource in config.resources.iter().filter(|resource| resource.role_on_start != Role::Witness) {
        for route in &resource.routes {
            let node = resource.own_name(&config.node);
            let needs_address = route.provider.is_dns() && route.own_id(node, &resource.own_addresses).is_none();
            if let Some(why) = route::program_fault(route) {
                found.error(format!("{route}: {why}"));
            } else if let Some((path, why)) = route.token_file().zip(route::token_fault(route)) {
                found.error_of(ErrorKind::TokenFile(path.to_owned()), format!("{route}: {why}"));
            } else if run || needs_address {
                examine(resource, route, node, found);
            }
            let is_public =
                |path: &&str| fs::metadata(path).is_ok_and(|it| it.permissions().mode() & OTHERS_MAY_READ != 0);
            if let Some(path) = route.token_file().filter(is_public) {
                found.warning(format!("{path} holds a token, and is readable by all users: chmod 600 {path}"));
            }
        }
    }
}

/// A provider translates only one address for a server, so two such routes would displace each other.
fn check_shared_servers(config: &Config, found: &mut Remarks) {
    let mut firsts = BTreeMap::new();
    for resource in config.resources.iter().filter(|resource| resource.role_on_start != Role::Witness) {
        for route in resource.routes.iter().filter(|route| route.is_translated()) {
            let interface = route.id_of(resource.own_name(&config.node)).filter(|id| id.starts_with("eni-"));
            if let Some(other) = firsts.insert((route.provider.is_aws(), interface), route) {
                let advice =
                    if route.provider.is_aws() { "give each its own interface, as NODE=eni-ID" } else { "use one" };
                found.error(format!("{route} and {other} cannot point at this node together: {advice}"));
            }
        }
    }
}

fn examine(resource: &Resource, route: &Route, node: &str, found: &mut Remarks) {
    let own_id = route.own_id(node, &resource.own_addresses);
    let (name, node) = (resource.name.clone(), node.to_owned());
    let call = Call { id: 0, resource: name, node, route: route.clone(), own_id, epoch: None, replaces: None };
    match route::examine(&call, &resource.nodes) {
        Ok((reading, warnings)) => {
            for text in
                warnings.into_iter().chain(missing_address(resource, route)).chain(unfit_record(resource, &reading))
            {
                found.warning(format!("{route}: {}", printable::line(&text)));
            }
        }
        Err(fault) => found.error(format!("{route}: {}", printable::line(&fault.text))),
    }
}

/// The warning for an address whose packets the host would drop. A script of the resource may still add it.
fn missing_address(resource: &Resource, route: &Route) -> Option<String> {
    let needs_none = route.is_name() || route.is_translated() || matches!(route.provider, Provider::Script(_));
    if needs_none || resource.exec.floating_addresses().chain(local::addresses()).any(|ip| route.covers(ip)) {
        return None;
    }
    Some(format!(
        "no `address` line of {} has this address, so the host would drop its packets: add one",
        resource.name
    ))
}

fn unfit_record(resource: &Resource, reading: &Reading) -> Option<String> {
    let is_database = resource.exec.replicated_part().and_then(plugin_of).is_some_and(|it| !it.advice().is_storage);
    let ttl_s = reading.ttl_s;
    if reading.is_proxied {
        return is_database.then(|| "the record is proxied, which passes only HTTP: set it to DNS only".to_owned());
    }
    if ttl_s > LONG_TTL_S {
        return Some(format!("clients may use the old address for {ttl_s} s after a move: lower the record's TTL"));
    }
    let mut poolers = resource.proxies.iter().filter(|proxy| matches!(proxy.control, ProxyControl::Pgbouncer(_)));
    let short = poolers.find(|proxy| proxy.limit.saturating_sub(proxy.wait).as_secs() < u64::from(ttl_s))?;
    let uses_name = resource.exec.floating_addresses().next().is_none();
    uses_name.then(|| format!("{short} releases its clients before the TTL of {ttl_s} s has passed: raise its limit"))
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
