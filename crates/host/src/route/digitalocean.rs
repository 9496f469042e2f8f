//! Reserved IPs of DigitalOcean. An assignment is asynchronous, and has no condition.

use hastmon_core::route::{Call, Fault, Reading};
use serde_json::json;

use super::rest::{Rest, escape, items, list, text};
use super::{Api, Server, about_server, only_server};

const API: Rest = Rest("https://api.digitalocean.com/v2");

pub(super) struct DigitalOcean;

/// The path of the reserved IP, and its key in an answer.
fn place(call: &Call) -> (String, &'static str) {
    match call.route.address() {
        Some(ip) if ip.is_ipv6() => (format!("/reserved_ipv6/{ip}"), "reserved_ipv6"),
        _ => (format!("/reserved_ips/{}", call.route.target), "reserved_ip"),
    }
}

impl Api for DigitalOcean {
    fn own_id(&self, call: &Call) -> Result<String, Fault> {
        let found = API.get(call, &format!("/droplets?name={}", escape(&call.node)))?;
        only_server(call, list(&found, "/droplets")?.iter().map(|droplet| text(droplet, "/id")).collect())
    }

    fn current(&self, call: &Call, _: &str) -> Result<Reading, Fault> {
        let (path, key) = place(call);
        let found = API.get(call, &path)?;
        if !text(&found, &format!("/{key}/ip")).parse().is_ok_and(|ip| call.route.covers(ip)) {
            return Err(Fault::unavailable("the API's answer lacks the reserved IP"));
        }
        Ok(Reading { holder: text(&found, &format!("/{key}/droplet/id")), ..Reading::default() })
    }

    fn assign(&self, call: &Call, own_id: &str, _: &Reading) -> Result<(), Fault> {
        let body = json!({ "type": "assign", "droplet_id": own_id.parse::<u64>().ok() });
        API.send(call, "POST", &format!("{}/actions", place(call).0), &body).map(drop)
    }

    fn compare(&self, call: &Call, id: &str, nodes: &[String]) -> Result<Vec<String>, Fault> {
        let found = API.get(call, &format!("/droplets/{}", escape(id))).map_err(|fault| about_server(id, &fault))?;
        let addresses = items(&found, "/droplet/networks/v4").iter().map(|it| text(it, "/ip_address")).collect();
        Server { id, name: text(&found, "/droplet/name"), addresses }.require_this_host(call, nodes)?;
        Ok(Vec::new())
    }
}
