//! A DNS record on a server that accepts dynamic updates. Each lease writes its epoch into a TXT record beside it, and
//! each update requires the text that was read, so the server refuses a late one.

use hastmon_core::route::{Call, Fault, Reading};

use super::Api;
use super::client::{self, Client};
use super::dns::{self, Record, needs_address, record_type};
use super::local::addresses_in;

pub(super) const DIG: Client = Client { program: "dig", package: "bind9-dnsutils" };
pub(super) const NSUPDATE: Client = Client { program: "nsupdate", package: "bind9-dnsutils" };
/// Clients cache the old address for this many seconds after a failover.
const DEFAULT_TTL: &str = "5";

pub(super) struct Rfc2136;

/// The key file, the servers and their port.
fn options(call: &Call) -> [&str; 3] {
    [("token_file", ""), ("server", ""), ("port", "53")]
        .map(|(name, default)| call.route.option(name).unwrap_or(default))
}

fn marker(call: &Call) -> String {
    format!("\"epoch={}\"", call.epoch.unwrap_or_default())
}

/// The records in the answer to a query. The query is signed, so a standby also proves its key.
fn query(call: &Call, server: &str, name: &str, kind: &str) -> Result<Vec<Record>, Fault> {
    let [key, _, port] = options(call);
    let mut command = DIG.command()?;
    command.args(["-r", "-k", key, "-p", port, &format!("@{server}"), "-q", name, "-t", kind]);
    let options = "+tcp +norecurse +time=4 +tries=1 +noall +comments +answer +additional";
    let ended = client::run(command.args(options.split(' ')), "")?;
    let records = || ended.output.lines().filter_map(parse_record);
    match ended.output.split_once("status: ").and_then(|(_, rest)| rest.split(',').next()) {
        Some("NOERROR" | "NXDOMAIN") if records().any(|(_, record)| record.kind == "TSIG") => {}
        // With a file that it cannot parse, dig sends the query unsigned.
        Some("NOERROR" | "NXDOMAIN") => {
            return Err(Fault::denied(format!("{key} has no key in the format of tsig-keygen")));
        }
        Some(code @ ("NOTAUTH" | "REFUSED")) => {
            return Err(Fault::denied(format!("{server} refuses the key or the name ({code})")));
        }
        Some(code) => return Err(Fault::unavailable(format!("{server} answers {code}"))),
        // This is the exit code for no reply.
        None if ended.code == Some(9) => return Err(Fault::unreachable(format!("{server} does not answer"))),
        None => return Err(Fault::unreachable(format!("dig cannot look up {server}, or cannot use {key}"))),
    }
    let is_asked = |record: &Record| record.kind == kind || record.kind == "CNAME";
    Ok(records()
        .filter(|(owner, _)| owner.eq_ignore_ascii_case(name))
        .map(|(_, record)| record)
        .filter(is_asked)
        .collect())
}

/// The owner and the record in a line of dig, which separates the columns by spaces after a long name.
fn parse_record(line: &str) -> Option<(&str, Record)> {
    let words: Vec<&str> = line.split_whitespace().collect();
    let [owner, ttl, _class, kind, value @ ..] = words.as_slice() else { return None };
    Some((*owner, Record { kind: (*kind).to_owned(), value: value.join(" "), ttl_s: ttl.parse().ok()? }))
}

/// Reads the name at one server, which becomes the handle.
fn read_at(call: &Call, server: &str, own_id: &str) -> Result<Reading, Fault> {
    let name = format!("{}.", call.route.target);
    let texts = query(call, server, &format!("_hastmon.{name}"), "TXT")?.into_iter().map(|record| record.value);
    // Another text comes from a wildcard, and would fail as the condition of an update.
    let version = texts.filter(|text| text.starts_with("\"epoch=")).collect::<Vec<_>>().join("\n");
    let mut records = query(call, server, &name, "A")?;
    records.extend(query(call, server, &name, "AAAA")?);
    let is_outdated = call.epoch.is_some() && version != marker(call);
    Ok(Reading { handle: server.to_owned(), version, is_outdated, ..dns::reading(call, own_id, &records)? })
}

impl Api for Rfc2136 {
    fn own_id(&self, call: &Call) -> Result<String, Fault> {
        Err(needs_address(call))
    }

    fn current(&self, call: &Call, own_id: &str) -> Result<Reading, Fault> {
        let [_, servers, _] = options(call);
        let mut servers = servers.split(',');
        let first = read_at(call, servers.next().unwrap_or_default(), own_id);
        first.or_else(|fault| servers.find_map(|server| read_at(call, server, own_id).ok()).ok_or(fault))
    }

    fn assign(&self, call: &Call, own_id: &str, seen: &Reading) -> Result<(), Fault> {
        let ([key, servers, port], name) = (options(call), &call.route.target);
        let server = servers.split(',').find(|server| *server == seen.handle).unwrap_or(servers);
        let (ttl, txt) = (call.route.option("ttl").unwrap_or(DEFAULT_TTL), format!("_hastmon.{name}."));
        let mut lines = vec![format!("server {server} {port}")];
        lines.extend(seen.version.lines().map(|old| format!("prereq yxrrset {txt} TXT {old}")));
        lines.extend(seen.version.is_empty().then(|| format!("prereq nxrrset {txt} TXT")));
        lines.push(format!("del {txt} TXT\nadd {txt} {ttl} TXT {}", marker(call)));
        for ip in addresses_in(own_id) {
            let kind = record_type(ip);
            lines.push(format!("del {name}. {kind}\nadd {name}. {ttl} {kind} {ip}"));
        }
        lines.push("send\n".to_owned());
        let ended = client::run(NSUPDATE.command()?.args(["-v", "-t", "8", "-k", key]), &lines.join("\n"))?;
        match ended.error.rsplit(' ').next() {
            _ if ended.code == Some(0) => Ok(()),
            Some(code) if code.starts_with("NOTAUTH") || code == "REFUSED" => Err(Fault::denied(ended.error)),
            _ => Err(Fault::unavailable(ended.error)),
        }
    }

    fn compare(&self, call: &Call, own_id: &str, _: &[String]) -> Result<Vec<String>, Fault> {
        Ok(dns::foreign_addresses(call, own_id))
    }
}
