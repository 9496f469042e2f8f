//! Reserved IPs of DigitalOcean. An assignment is asynchronous, and has no condition.

use hastmon_core::route::{Call, Fault, Reading};
use serde_json::json;

use super::rest::{Rest, escape, list, text};
use super::{Api, only_server};

const API: Rest = Rest("https://api.digitalocean.com/v2");

pub(super) struct DigitalOcean;

impl Api for DigitalOcean {
    fn own_id(&self, call: &Call) -> Result<String, Fault> {
        let found = API.get(call, &format!("/droplets?name={}", escape(&call.node)))?;
        only_server(call, list(&found, "/droplets")?.iter().map(|droplet| text(droplet, "/id")).collect())
    }

    fn current(&self, call: &Call, _: &str) -> Result<Reading, Fault> {
        let found = API.get(call, &format!("/reserved_ips/{}", call.route.target))?;
        if text(&found, "/reserved_ip/ip") != call.route.target {
            return Err(Fault::unavailable("the API's answer lacks the reserved IP"));
        }
        Ok(Reading { holder: text(&found, "/reserved_ip/droplet/id"), ..Reading::default() })
    }

    fn assign(&self, call: &Call, own_id: &str, _: &Reading) -> Result<(), Fault> {
        let body = json!({ "type": "assign", "droplet_id": own_id.parse::<u64>().ok() });
        API.send(call, "POST", &format!("/reserved_ips/{}/actions", call.route.target), &body).map(drop)
    }
}
