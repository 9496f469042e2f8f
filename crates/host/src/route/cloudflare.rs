//! A DNS record at Cloudflare. The record must exist, because two nodes that create it would leave two.

use hastmon_core::route::{Call, Fault, Reading};
use serde_json::json;

use super::rest::{Rest, escape, list, text};
use super::{Api, needs_address, record_type, spelled_like};

const API: Rest = Rest("https://api.cloudflare.com/client/v4");

pub(super) struct Cloudflare;

fn records(call: &Call) -> String {
    format!("/zones/{}/dns_records", call.route.option("zone").unwrap_or_default())
}

impl Api for Cloudflare {
    fn own_id(&self, call: &Call) -> Result<String, Fault> {
        Err(needs_address(call))
    }

    fn current(&self, call: &Call, own_id: &str) -> Result<Reading, Fault> {
        let (kind, name) = (record_type(own_id), escape(&call.route.target));
        let found = API.get(call, &format!("{}?type={kind}&name.exact={name}", records(call)))?;
        match list(&found, "/result")? {
            [record] => {
                let holder = spelled_like(own_id, &text(record, "/content"));
                Ok(Reading { holder, handle: text(record, "/id"), ..Reading::default() })
            }
            all => Err(Fault::denied(format!("the name must have exactly one {kind} record, and has {}", all.len()))),
        }
    }

    fn assign(&self, call: &Call, own_id: &str, seen: &Reading) -> Result<(), Fault> {
        let body = json!({ "type": record_type(own_id), "name": call.route.target, "content": own_id });
        API.send(call, "PATCH", &format!("{}/{}", records(call), escape(&seen.handle)), &body).map(drop)
    }
}
