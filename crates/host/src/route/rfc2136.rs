//! A DNS record on a server that accepts dynamic updates. Each lease writes its epoch into a TXT record beside it, and
//! each update requires the text that was read, so the server refuses a late one.

use hastmon_core::route::{Call, Fault, Reading};

use super::client::{self, Client};
use super::{Api, needs_address, record_type, spelled_like};

pub(super) const DIG: Client = Client { program: "dig", package: "bind9-dnsutils" };
pub(super) const NSUPDATE: Client = Client { program: "nsupdate", package: "bind9-dnsutils" };
/// Clients cache the old address for this many seconds after a failover.
const DEFAULT_TTL: &str = "5";

pub(super) struct Rfc2136;

/// The key file, the server and its port.
fn options(call: &Call) -> [&str; 3] {
    [("token_file", ""), ("server", ""), ("port", "53")]
        .map(|(name, default)| call.route.option(name).unwrap_or(default))
}

fn marker(call: &Call) -> String {
    format!("\"epoch={}\"", call.epoch.unwrap_or_default())
}

/// The values of a record. The query is signed, so a standby also proves its key.
fn query(call: &Call, name: &str, kind: &str) -> Result<Vec<String>, Fault> {
    let [key, server, port] = options(call);
    let mut command = DIG.command()?;
    command.args(["-r", "-k", key, "-p", port, &format!("@{server}"), "-q", name, "-t", kind]);
    let options = "+tcp +norecurse +time=4 +tries=1 +noall +comments +answer +additional";
    let ended = client::run(command.args(options.split(' ')), "")?;
    match ended.output.split_once("status: ").and_then(|(_, rest)| rest.split(',').next()) {
        Some("NOERROR" | "NXDOMAIN") if ended.output.contains("\tTSIG\t") => {}
        // With a file that it cannot parse, dig sends the query unsigned.
        Some("NOERROR" | "NXDOMAIN") => {
            return Err(Fault::denied(format!("{key} has no key in the format of tsig-keygen")));
        }
        Some(code @ ("NOTAUTH" | "REFUSED")) => {
            return Err(Fault::denied(format!("{server} refuses the key or the name ({code})")));
        }
        Some(code) => return Err(Fault::unavailable(format!("{server} answers {code}"))),
        // This is the exit code for no reply.
        None if ended.code == Some(9) => return Err(Fault::unavailable(format!("{server} does not answer"))),
        None => return Err(Fault::denied(format!("dig cannot use the key file {key} or the server {server}"))),
    }
    let is_asked = |line: &&str| line.split_whitespace().next().is_some_and(|owner| owner.eq_ignore_ascii_case(name));
    let records = ended.output.lines().filter(is_asked).map(|line| line.split_whitespace().skip(3));
    Ok(records.filter_map(|mut words| (words.next()? == kind).then(|| words.collect::<Vec<_>>().join(" "))).collect())
}

impl Api for Rfc2136 {
    fn own_id(&self, call: &Call) -> Result<String, Fault> {
        Err(needs_address(call))
    }

    fn current(&self, call: &Call, own_id: &str) -> Result<Reading, Fault> {
        let version = query(call, &format!("_hastmon.{}.", call.route.target), "TXT")?.join("\n");
        let holder = query(call, &format!("{}.", call.route.target), record_type(own_id))?.join(" and ");
        let is_outdated = call.epoch.is_some() && version != marker(call);
        Ok(Reading { holder: spelled_like(own_id, &holder), handle: String::new(), version, is_outdated })
    }

    fn assign(&self, call: &Call, own_id: &str, seen: &Reading) -> Result<(), Fault> {
        let ([key, server, port], name, kind) = (options(call), &call.route.target, record_type(own_id));
        let (ttl, txt) = (call.route.option("ttl").unwrap_or(DEFAULT_TTL), format!("_hastmon.{name}."));
        let mut lines = vec![format!("server {server} {port}")];
        lines.extend(seen.version.lines().map(|old| format!("prereq yxrrset {txt} TXT {old}")));
        lines.extend(seen.version.is_empty().then(|| format!("prereq nxrrset {txt} TXT")));
        lines.push(format!("del {txt} TXT\nadd {txt} {ttl} TXT {}", marker(call)));
        lines.push(format!("del {name}. {kind}\nadd {name}. {ttl} {kind} {own_id}\nsend\n"));
        let ended = client::run(NSUPDATE.command()?.args(["-v", "-t", "8", "-k", key]), &lines.join("\n"))?;
        match ended.error.rsplit(' ').next() {
            _ if ended.code == Some(0) => Ok(()),
            Some(code) if code.starts_with("NOTAUTH") || code == "REFUSED" => Err(Fault::denied(ended.error)),
            _ => Err(Fault::unavailable(ended.error)),
        }
    }
}
