//! A DNS record at Cloudflare. The record must exist, because two nodes that create it would leave two.

use hastmon_core::route::{Call, Fault, Reading};
use serde_json::{Value, json};

use super::Api;
use super::dns::{self, Record, needs_address, record_type};
use super::local::addresses_in;
use super::rest::{Rest, escape, list, text};

const API: Rest = Rest("https://api.cloudflare.com/client/v4");
/// The TTL that means "automatic", and the seconds that it stands for.
const AUTOMATIC_TTL: u32 = 1;
const AUTOMATIC_TTL_S: u32 = 300;

pub(super) struct Cloudflare;

fn records(call: &Call) -> String {
    format!("/zones/{}/dns_records", call.route.option("zone").unwrap_or_default())
}

fn record(found: &Value) -> Record {
    let ttl_s = match text(found, "/ttl").parse() {
        Ok(AUTOMATIC_TTL) | Err(_) => AUTOMATIC_TTL_S,
        Ok(seconds) => seconds,
    };
    Record { kind: text(found, "/type"), value: text(found, "/content"), ttl_s }
}

impl Api for Cloudflare {
    fn own_id(&self, call: &Call) -> Result<String, Fault> {
        Err(needs_address(call))
    }

    /// The handle has the ID of each record, and the version its TTL, which a write must repeat.
    fn current(&self, call: &Call, own_id: &str) -> Result<Reading, Fault> {
        let found = API.get(call, &format!("{}?name.exact={}", records(call), escape(&call.route.target)))?;
        let all = list(&found, "/result")?;
        let mut reading = dns::reading(call, own_id, &all.iter().map(record).collect::<Vec<_>>())?;
        let (mut ids, mut ttls) = (Vec::new(), Vec::new());
        for kind in addresses_in(own_id).into_iter().map(record_type) {
            let of_kind: Vec<&Value> = all.iter().filter(|record| text(record, "/type") == kind).collect();
            let [record] = of_kind.as_slice() else {
                let (count, more) = (of_kind.len(), reading.warning.map_or(String::new(), |text| format!("; {text}")));
                return Err(Fault::denied(format!(
                    "the name must have exactly one {kind} record, and has {count}{more}"
                )));
            };
            ids.push(text(record, "/id"));
            ttls.push(text(record, "/ttl"));
            reading.is_proxied |= record.pointer("/proxied") == Some(&Value::Bool(true));
        }
        Ok(Reading { handle: ids.join(","), version: ttls.join(","), ..reading })
    }

    fn assign(&self, call: &Call, own_id: &str, seen: &Reading) -> Result<(), Fault> {
        for (ip, (id, ttl)) in addresses_in(own_id).into_iter().zip(seen.handle.split(',').zip(seen.version.split(',')))
        {
            let ttl = ttl.parse().unwrap_or(AUTOMATIC_TTL);
            let body =
                json!({ "type": record_type(ip), "name": call.route.target, "content": ip.to_string(), "ttl": ttl });
            API.send(call, "PATCH", &format!("{}/{}", records(call), escape(id)), &body)?;
        }
        Ok(())
    }

    fn compare(&self, call: &Call, own_id: &str, _: &[String]) -> Result<Vec<String>, Fault> {
        Ok(dns::foreign_addresses(call, own_id))
    }
}
