//! Gives a stack the networks that it had on the last primary. Docker up to 26 hands out subnets in turn, so after some
//! rehearsals it would choose one that firewall rules do not expect, or that hides a LAN in 192.168.0.0/16.

use std::time::Duration;

use serde_json::Value;

use super::engine::Engine;
use super::model::Model;
use crate::container::text;
use crate::images::{Network, Surroundings};

/// Marks a network that hastmon has created, and may therefore remove.
pub(super) const OWN_LABEL: &str = "hastmon.created";

/// The names of the networks that match all filters.
pub(super) fn list(engine: &Engine, filters: &[String], until: Option<Duration>) -> Result<Vec<String>, String> {
    Ok(engine.run(&["network", "ls", "--format={{.Name}}"], filters, until)?.lines().map(str::to_owned).collect())
}

/// Adds the definitions of the stack's networks that exist.
pub(super) fn describe(engine: &Engine, model: &Model, found: &mut Surroundings, until: Option<Duration>) {
    let describe = |name: &String| {
        let output = engine.run(&["network", "inspect", "--"], std::slice::from_ref(name), until).ok()?;
        Some((name.clone(), definition(serde_json::from_str::<Vec<Value>>(&output).ok()?.first()?)))
    };
    found.networks.extend(model.external_networks.iter().filter_map(describe));
    // Podman takes the first free subnet.
    if !engine.is_podman() {
        for (name, text) in &model.chosen_subnets {
            found.own_networks.extend(describe(name).map(|(name, network)| (name, (text.clone(), network))));
        }
    }
}

/// Reads the description of Docker or of Podman.
fn definition(network: &Value) -> Network {
    let field =
        |docker: &str, podman: &str| network.pointer(docker).or(network.pointer(podman)).unwrap_or(&Value::Null);
    let pairs = |option: &str, map: &Value| -> Vec<String> {
        let all = map.as_object().into_iter().flatten().filter(|(name, _)| *name != OWN_LABEL);
        all.map(|(name, value)| format!("--{option}={name}={}", value.as_str().unwrap_or_default())).collect()
    };
    let mut found = Network::default();
    found.options.extend(field("/Driver", "/driver").as_str().map(|driver| format!("--driver={driver}")));
    for (flag, docker, podman) in [("--internal", "/Internal", "/internal"), ("--ipv6", "/EnableIPv6", "/ipv6_enabled")]
    {
        if field(docker, podman).as_bool() == Some(true) {
            found.options.push(flag.to_owned());
        }
    }
    if matches!(text(network, "/driver"), "macvlan" | "ipvlan") {
        found.options.push(format!("--opt=parent={}", text(network, "/network_interface")));
    }
    found.options.extend(pairs("opt", field("/Options", "/options")));
    found.options.extend(pairs("label", field("/Labels", "/labels")));
    for subnet in field("/IPAM/Config", "/subnets").as_array().into_iter().flatten() {
        for (option, key) in [
            ("subnet", "Subnet"),
            ("subnet", "subnet"),
            ("gateway", "Gateway"),
            ("gateway", "gateway"),
            ("ip-range", "IPRange"),
        ] {
            let value = subnet.get(key).and_then(Value::as_str).filter(|value| !value.is_empty());
            found.addresses.extend(value.map(|value| format!("--{option}={value}")));
        }
        found.addresses.extend(pairs("aux-address", subnet.get("AuxiliaryAddresses").unwrap_or(&Value::Null)));
    }
    found
}

/// Creates the networks that this host lacks. Compose creates those of its own that remain.
pub(super) fn provide(
    engine: &Engine,
    model: &Model,
    known: &Surroundings,
    until: Option<Duration>,
) -> Result<(), String> {
    let is_unchanged =
        |(name, (text, _)): &(&String, &(String, Network))| model.chosen_subnets.get(*name) == Some(text);
    let own: Vec<_> = known.own_networks.iter().filter(is_unchanged).collect();
    if own.is_empty() && model.external_networks.is_empty() {
        return Ok(());
    }
    let present = list(engine, &[], until)?;
    let create = |name: &String, options: &[String], addresses: &[String]| {
        let last = [format!("--label={OWN_LABEL}=1"), "--".to_owned(), name.clone()];
        engine.run(&["network", "create"], &[options, addresses, &last].concat(), until)
    };
    // Either kind may find its subnet given to another network of this host.
    for (name, (_, Network { options, addresses })) in own {
        if !present.contains(name) && !engine.is_podman() {
            let _ = create(name, options, addresses);
        }
    }
    for name in model.external_networks.iter().filter(|name| !present.contains(name)) {
        let Network { options, addresses } = known.networks.get(name).ok_or_else(|| {
            format!("the external network {name} is missing: create it on the primary, or start the stack that defines it first")
        })?;
        create(name, options, addresses).or_else(|_| create(name, options, &[]))?;
    }
    Ok(())
}

/// Removes a network unless a container has it, even a stopped one.
pub(super) fn remove_if_unused(engine: &Engine, name: &str, until: Option<Duration>) {
    let users = engine.run(&["ps", "-aq", &format!("--filter=network={name}")], &[], until);
    if users.is_ok_and(|users| users.trim().is_empty()) {
        // The rehearsal shows whether a network that remains is in the way.
        let _ = engine.run(&["network", "rm", "--", name], &[], until);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn both_engines_give_the_same_options() {
        let labels = json!({"com.docker.compose.network": "proxy", OWN_LABEL: "1"});
        let docker = json!({"Driver": "bridge", "Internal": true, "EnableIPv6": false, "Options": {}, "Labels": labels,
            "IPAM": {"Config": [{"Subnet": "10.9.0.0/24", "Gateway": "10.9.0.1", "IPRange": ""}]}});
        let podman = json!({"driver": "bridge", "internal": true, "ipv6_enabled": false, "labels": labels,
            "subnets": [{"subnet": "10.9.0.0/24", "gateway": "10.9.0.1"}]});
        for network in [docker, podman] {
            let Network { options, addresses } = definition(&network);
            assert_eq!(options, ["--driver=bridge", "--internal", "--label=com.docker.compose.network=proxy"]);
            assert_eq!(addresses, ["--subnet=10.9.0.0/24", "--gateway=10.9.0.1"]);
        }
    }
}
