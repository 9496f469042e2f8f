//! The providers of `route` lines. Each says where a route points, and points it here. The core decides when.
//!
//! All functions block, so the daemon calls them in a helper process. To add a provider, implement `Api`.

mod aws;
mod client;
mod cloudflare;
mod digitalocean;
mod hetzner;
mod rest;
mod rfc2136;
mod script;

use std::net::IpAddr;
use std::path::Path;

use hastmon_core::config::{Provider, Route};
use hastmon_core::route::{Answer, Call, Fault, Reading};

use crate::config_file::{secret_file, text_file};
use crate::script::file::why_it_cannot_start;

/// The largest file of credentials. That of AWS may have several profiles.
const MAX_CREDENTIALS: usize = 64 << 10;

/// One provider.
trait Api {
    /// The provider's ID of this node, in the form that readings have.
    fn own_id(&self, call: &Call) -> Result<String, Fault>;
    /// Reads the server at which the route points.
    fn current(&self, call: &Call, own_id: &str) -> Result<Reading, Fault>;
    /// Points the route at this node.
    fn assign(&self, call: &Call, own_id: &str, seen: &Reading) -> Result<(), Fault>;
}

/// The provider of a route, and the programs that it runs.
fn provider_of(route: &Route) -> (Box<dyn Api>, &'static [client::Client]) {
    match &route.provider {
        Provider::Hetzner => (Box::new(hetzner::Hetzner), &[rest::CURL]),
        Provider::DigitalOcean => (Box::new(digitalocean::DigitalOcean), &[rest::CURL]),
        Provider::Cloudflare => (Box::new(cloudflare::Cloudflare), &[rest::CURL]),
        Provider::AwsElastic => (Box::new(aws::Elastic), &[aws::AWS]),
        Provider::AwsPrivate => (Box::new(aws::Private), &[aws::AWS]),
        Provider::Rfc2136 => (Box::new(rfc2136::Rfc2136), &[rfc2136::DIG, rfc2136::NSUPDATE]),
        Provider::Script(path) => (Box::new(script::Script(path.clone())), &[]),
    }
}

/// Makes one call.
pub fn perform(call: &Call) -> Result<Answer, Fault> {
    if let Some(why) = fault(&call.route) {
        return Err(Fault::denied(why));
    }
    let (api, _) = provider_of(&call.route);
    let own_id = call.own_id.clone().map_or_else(|| api.own_id(call), Ok)?;
    match &call.replaces {
        Some(seen) => api.assign(call, &own_id, seen).map(|()| Answer::Accepted),
        None => api.current(call, &own_id).map(|reading| Answer::Read(own_id, reading)),
    }
}

/// Why the provider cannot be called on this host. Sends nothing.
pub fn fault(route: &Route) -> Option<String> {
    program_fault(route).or_else(|| token_fault(route))
}

/// Why the script or a client of the provider cannot be run.
pub fn program_fault(route: &Route) -> Option<String> {
    let (_, clients) = provider_of(route);
    let script = if let Provider::Script(path) = &route.provider { Some(path) } else { None };
    let script = script.and_then(|path| Some(format!("{path}: {}", why_it_cannot_start(Path::new(path))?)));
    script.or_else(|| clients.iter().find_map(|client| client.path().err()))
}

/// Why the token file is unusable.
pub fn token_fault(route: &Route) -> Option<String> {
    let path = Path::new(route.token_file()?);
    match route.provider {
        Provider::Hetzner | Provider::DigitalOcean | Provider::Cloudflare => secret_file::read_line(path).err(),
        Provider::AwsElastic | Provider::AwsPrivate | Provider::Rfc2136 | Provider::Script(_) => {
            read_credentials(path).err()
        }
    }
}

/// The content of a token file of any provider.
pub fn read_credentials(path: &Path) -> Result<zeroize::Zeroizing<String>, String> {
    match text_file::read_included(path, MAX_CREDENTIALS) {
        Ok(text) if text.len() > MAX_CREDENTIALS => Err(format!("{} is too large for a token file", path.display())),
        Ok(text) if text.trim().is_empty() => Err(format!("{} is empty", path.display())),
        found => found.map_err(|error| format!("{}: {error}", path.display())),
    }
}

/// The error of a DNS provider for a node whose `node` line has a host name.
fn needs_address(call: &Call) -> Fault {
    Fault::denied(format!("the name needs an IP address for this node: add {}=IP to the line", call.node))
}

/// The type of the record that points at an address.
fn record_type(address: &str) -> &'static str {
    if address.contains(':') { "AAAA" } else { "A" }
}

/// Returns `own` if `found` is the same address, which may be spelled differently.
fn spelled_like(own: &str, found: &str) -> String {
    let is_same = own.parse::<IpAddr>().is_ok_and(|own| found.parse() == Ok(own));
    if is_same { own } else { found }.to_owned()
}

/// The only result of a search for this node's server.
fn only_server(call: &Call, mut found: Vec<String>) -> Result<String, Fault> {
    let (count, node) = (found.len(), &call.node);
    let why = || Fault::denied(format!("the provider has {count} servers named {node}: add {node}=ID to the line"));
    found.pop().filter(|_| count == 1).ok_or_else(why)
}
