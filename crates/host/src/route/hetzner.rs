//! Floating IPs of Hetzner Cloud. An assignment is asynchronous, and has no condition.

use std::net::IpAddr;

use hastmon_core::route::{Call, Fault, Reading};
use serde_json::{Value, json};

use super::rest::{Rest, escape, items, list, text};
use super::{Api, Server, about_server, only_server};

pub(super) const API: Rest = Rest("https://api.hetzner.cloud/v1");
/// The API cannot search by address. A page has 50 entries, and a project usually far fewer.
const MAX_PAGES: u32 = 10;

pub(super) struct Hetzner;

/// The first entry of a collection, such as `servers`, that is wanted.
pub(super) fn find(call: &Call, collection: &str, is_wanted: impl Fn(&Value) -> bool) -> Result<Option<Value>, Fault> {
    for page in 1..=MAX_PAGES {
        let found = API.get(call, &format!("/{collection}?per_page=50&page={page}"))?;
        let entry = list(&found, &format!("/{collection}"))?.iter().find(|entry| is_wanted(entry));
        if entry.is_some() || text(&found, "/meta/pagination/next_page").is_empty() {
            return Ok(entry.cloned());
        }
    }
    Ok(None)
}

/// The description of a server.
pub(super) fn server(call: &Call, id: &str) -> Result<Value, Fault> {
    let found = API.get(call, &format!("/servers/{}", escape(id))).map_err(|fault| about_server(id, &fault))?;
    found.get("server").cloned().ok_or_else(|| Fault::unavailable("the API's answer lacks the server"))
}

impl Api for Hetzner {
    fn own_id(&self, call: &Call) -> Result<String, Fault> {
        let found = API.get(call, &format!("/servers?name={}", escape(&call.node)))?;
        only_server(call, list(&found, "/servers")?.iter().map(|server| text(server, "/id")).collect())
    }

    fn current(&self, call: &Call, _: &str) -> Result<Reading, Fault> {
        let address = |text: &str| text.trim_end_matches("/64").parse::<IpAddr>().ok();
        let found = find(call, "floating_ips", |ip| address(&text(ip, "/ip")) == address(&call.route.target))?;
        let ip = found.ok_or_else(|| Fault::denied("the token's project has no such floating IP"))?;
        let is_blocked = ip.get("blocked") == Some(&Value::Bool(true));
        let warning =
            is_blocked.then(|| "Hetzner has blocked the address, so no client reaches it: ask its support".into());
        Ok(Reading { holder: text(&ip, "/server"), handle: text(&ip, "/id"), warning, ..Reading::default() })
    }

    fn assign(&self, call: &Call, own_id: &str, seen: &Reading) -> Result<(), Fault> {
        let path = format!("/floating_ips/{}/actions/assign", escape(&seen.handle));
        API.send(call, "POST", &path, &json!({ "server": own_id.parse::<u64>().ok() })).map(drop)
    }

    fn compare(&self, call: &Call, id: &str, nodes: &[String]) -> Result<Vec<String>, Fault> {
        let found = server(call, id)?;
        let mut addresses = vec![text(&found, "/public_net/ipv4/ip")];
        addresses.extend(items(&found, "/private_net").iter().map(|network| text(network, "/ip")));
        Server { id, name: text(&found, "/name"), addresses }.require_this_host(call, nodes)?;
        Ok(Vec::new())
    }
}
