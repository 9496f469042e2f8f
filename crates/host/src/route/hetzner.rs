//! Floating IPs of Hetzner Cloud. An assignment is asynchronous, and has no condition.

use std::net::IpAddr;

use hastmon_core::route::{Call, Fault, Reading};
use serde_json::json;

use super::rest::{Rest, escape, list, text};
use super::{Api, only_server};

const API: Rest = Rest("https://api.hetzner.cloud/v1");
/// The API cannot search by address. A page has 50 floating IPs, and a project usually a limit of 10.
const MAX_PAGES: u32 = 10;

pub(super) struct Hetzner;

impl Api for Hetzner {
    fn own_id(&self, call: &Call) -> Result<String, Fault> {
        let found = API.get(call, &format!("/servers?name={}", escape(&call.node)))?;
        only_server(call, list(&found, "/servers")?.iter().map(|server| text(server, "/id")).collect())
    }

    fn current(&self, call: &Call, _: &str) -> Result<Reading, Fault> {
        let address = |text: &str| text.trim_end_matches("/64").parse::<IpAddr>().ok();
        for page in 1..=MAX_PAGES {
            let found = API.get(call, &format!("/floating_ips?per_page=50&page={page}"))?;
            let mut all = list(&found, "/floating_ips")?.iter();
            if let Some(ip) = all.find(|ip| address(&text(ip, "/ip")) == address(&call.route.target)) {
                return Ok(Reading { holder: text(ip, "/server"), handle: text(ip, "/id"), ..Reading::default() });
            }
            if text(&found, "/meta/pagination/next_page").is_empty() {
                break;
            }
        }
        Err(Fault::denied("the token's project has no such floating IP"))
    }

    fn assign(&self, call: &Call, own_id: &str, seen: &Reading) -> Result<(), Fault> {
        let path = format!("/floating_ips/{}/actions/assign", escape(&seen.handle));
        API.send(call, "POST", &path, &json!({ "server": own_id.parse::<u64>().ok() })).map(drop)
    }
}
