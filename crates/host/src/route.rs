//! The providers of `route` lines. Each says where a route points, and points it here. The core decides when.
//!
//! All functions block, so the daemon calls them in a helper process. To add a provider, implement `Api`.

mod aws;
mod client;
mod cloudflare;
mod digitalocean;
mod dns;
mod hetzner;
mod hetzner_alias;
pub mod local;
pub mod reach;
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
    /// For `check --run`: compares the provider's facts with this host, and returns warnings. Changes nothing.
    fn compare(&self, _call: &Call, _own_id: &str, _nodes: &[String]) -> Result<Vec<String>, Fault> {
        Ok(Vec::new())
    }
}

/// The provider of a route, and the programs that it runs.
fn provider_of(route: &Route) -> (Box<dyn Api>, &'static [client::Client]) {
    match &route.provider {
        Provider::Hetzner => (Box::new(hetzner::Hetzner), &[rest::CURL]),
        Provider::HetznerAlias => (Box::new(hetzner_alias::HetznerAlias), &[rest::CURL]),
        Provider::DigitalOcean => (Box::new(digitalocean::DigitalOcean), &[rest::CURL]),
        Provider::Cloudflare => (Box::new(cloudflare::Cloudflare), &[rest::CURL]),
        Provider::AwsElastic => (Box::new(aws::Elastic), aws::programs()),
        Provider::AwsPrivate => (Box::new(aws::Private), aws::programs()),
        Provider::AwsRouteTable => (Box::new(aws::RouteTable), aws::programs()),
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

/// Reads a route, and compares the provider's facts with this host. Returns the reading and the warnings.
pub fn examine(call: &Call, nodes: &[String]) -> Result<(Reading, Vec<String>), Fault> {
    let (api, _) = provider_of(&call.route);
    let own_id = call.own_id.clone().map_or_else(|| api.own_id(call), Ok)?;
    let reading = api.current(call, &own_id)?;
    let mut warnings = api.compare(call, &own_id, nodes)?;
    warnings.extend(reading.warning.clone());
    Ok((reading, warnings))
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
        Provider::Hetzner | Provider::HetznerAlias | Provider::DigitalOcean | Provider::Cloudflare => {
            secret_file::read_line(path).err()
        }
        Provider::AwsElastic
        | Provider::AwsPrivate
        | Provider::AwsRouteTable
        | Provider::Rfc2136
        | Provider::Script(_) => read_credentials(path).err(),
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

/// The provider's description of the server that it takes for this node.
struct Server<'a> {
    id: &'a str,
    name: String,
    addresses: Vec<String>,
}

impl Server<'_> {
    /// Fails if the server is another host. Its name counts only if the provider lists no address.
    fn require_this_host(&self, call: &Call, nodes: &[String]) -> Result<(), Fault> {
        let (own, theirs) = (local::addresses(), self.addresses.iter().filter_map(|ip| ip.parse::<IpAddr>().ok()));
        let theirs: Vec<IpAddr> = theirs.filter(|ip| !call.route.covers(*ip)).collect();
        let sign = match theirs.first() {
            Some(first) if !theirs.iter().any(|ip| own.contains(ip)) => format!("has the address {first}"),
            None if self.name != call.node && nodes.contains(&self.name) => format!("is named {}", self.name),
            _ => return Ok(()),
        };
        let (id, node) = (self.id, &call.node);
        Err(Fault::denied(format!("the server {id} {sign}, so it is not this host: set {node}=ID to the right one")))
    }
}

/// Names the server in the fault of a request for its description.
fn about_server(id: &str, fault: &Fault) -> Fault {
    Fault { kind: fault.kind, text: format!("cannot read the server {id}: {}", fault.text) }
}

/// The only result of a search for this node's server.
fn only_server(call: &Call, mut found: Vec<String>) -> Result<String, Fault> {
    let (count, node) = (found.len(), &call.node);
    let why = || Fault::denied(format!("the provider has {count} servers named {node}: add {node}=ID to the line"));
    found.pop().filter(|_| count == 1).ok_or_else(why)
}
