//! The `route` line: an address or a DNS name that a provider must point at the primary.

use alloc::borrow::Cow;
use alloc::format;
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;
use core::fmt;
use core::net::{IpAddr, Ipv4Addr};
use core::num::NonZeroU16;

use serde::{Deserialize, Serialize};

use super::address::{Address, Host};
use super::format::quote;
use super::mask;
use super::problem::Problem;

/// The most `route` lines of a cluster. With more, reads within the providers' rate limits would be too rare.
pub const MAX_ROUTES: usize = 64;
/// The longest DNS name. No address or provider's ID is longer.
const MAX_WORD_LEN: usize = 253;
/// The most DNS servers of one line. A call has the time to wait for each in turn.
const MAX_SERVERS: usize = 3;
/// The most route tables or ports of one line. Each takes a request of its own.
const MAX_ITEMS: usize = 8;
/// The option of every provider that names the TCP ports of the clients.
const SERVICE_PORT: &str = "service_port";

const FORM: &str = "route PROVIDER ADDRESS [OPTION=VALUE ...] [NODE=ID ...]";
const PROVIDERS: &str = "the provider must be hetzner, hetzner_alias, digitalocean, aws_elastic, aws_private, \
                         aws_route_table, cloudflare, rfc2136, or the absolute path of a script";

/// The party that decides where an address or a name points.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Provider {
    /// A floating IP of Hetzner Cloud.
    Hetzner,
    /// An alias IP in a private network of Hetzner Cloud.
    HetznerAlias,
    /// A reserved IP of DigitalOcean.
    DigitalOcean,
    /// An elastic IP of AWS.
    AwsElastic,
    /// A secondary private address of AWS.
    AwsPrivate,
    /// An address outside the range of a VPC, which route tables of AWS send to one instance.
    AwsRouteTable,
    /// A DNS record at Cloudflare.
    Cloudflare,
    /// A DNS record on a server that accepts dynamic updates.
    Rfc2136,
    /// The user's script with this path.
    Script(String),
}

/// The syntax of one provider's line.
struct Syntax<'a> {
    word: &'a str,
    required: &'static [&'static str],
    optional: &'static [&'static str],
    form: &'static str,
}

impl Provider {
    const BUILT_IN: [Self; 8] = [
        Self::Hetzner,
        Self::HetznerAlias,
        Self::DigitalOcean,
        Self::AwsElastic,
        Self::AwsPrivate,
        Self::AwsRouteTable,
        Self::Cloudflare,
        Self::Rfc2136,
    ];

    fn syntax(&self) -> Syntax<'_> {
        let (word, required, optional, form): (_, &[_], &[_], _) = match self {
            Self::Hetzner => {
                ("hetzner", &["token_file"], &["api"], "route hetzner IP token_file=PATH [NODE=SERVER_ID ...]")
            }
            Self::HetznerAlias => (
                "hetzner_alias",
                &["token_file"],
                &["network", "api"],
                "route hetzner_alias IP token_file=PATH [network=ID] [NODE=SERVER_ID ...]",
            ),
            Self::DigitalOcean => (
                "digitalocean",
                &["token_file"],
                &["api"],
                "route digitalocean IP token_file=PATH [NODE=DROPLET_ID ...]",
            ),
            Self::AwsElastic => (
                "aws_elastic",
                &["region"],
                &["token_file", "api"],
                "route aws_elastic IP region=NAME [token_file=PATH] [NODE=ID ...]",
            ),
            Self::AwsPrivate => (
                "aws_private",
                &["region"],
                &["token_file", "api"],
                "route aws_private IP region=NAME [token_file=PATH] [NODE=ID ...]",
            ),
            Self::AwsRouteTable => (
                "aws_route_table",
                &["region", "table"],
                &["token_file", "api"],
                "route aws_route_table IP region=NAME table=ID[,ID ...] [token_file=PATH] [NODE=ID ...]",
            ),
            Self::Cloudflare => (
                "cloudflare",
                &["zone", "token_file"],
                &["api"],
                "route cloudflare NAME zone=ID token_file=PATH [NODE=IP ...]",
            ),
            Self::Rfc2136 => (
                "rfc2136",
                &["server", "token_file"],
                &["port", "ttl"],
                "route rfc2136 NAME server=HOST token_file=PATH [port=NUMBER] [ttl=SECONDS] [NODE=IP ...]",
            ),
            Self::Script(path) => {
                (path, &[], &["token_file", "ttl"], "route PATH ADDRESS [token_file=PATH] [ttl=SECONDS] [NODE=ID ...]")
            }
        };
        Syntax { word, required, optional, form }
    }

    /// Whether the target is a DNS name, which points at a node's own IP address.
    pub const fn is_dns(&self) -> bool {
        matches!(self, Self::Cloudflare | Self::Rfc2136)
    }

    /// Whether the provider is EC2.
    pub const fn is_aws(&self) -> bool {
        matches!(self, Self::AwsElastic | Self::AwsPrivate | Self::AwsRouteTable)
    }

    fn accepts_target(&self, target: &str) -> bool {
        match self {
            // An IPv6 address of Hetzner is a whole network.
            Self::Hetzner if target.contains(':') => {
                target.strip_suffix("/64").is_some_and(|network| network.parse::<IpAddr>().is_ok())
            }
            Self::DigitalOcean => target.parse::<IpAddr>().is_ok(),
            Self::Hetzner | Self::HetznerAlias | Self::AwsElastic | Self::AwsPrivate | Self::AwsRouteTable => {
                target.parse::<Ipv4Addr>().is_ok()
            }
            Self::Cloudflare | Self::Rfc2136 => {
                let name = target.strip_prefix("*.").unwrap_or(target);
                is_plain(name) && !name.contains(':') && name.parse::<IpAddr>().is_err()
            }
            Self::Script(_) => !target.is_empty() && target.len() <= MAX_WORD_LEN && !target.contains('='),
        }
    }

    fn accepts_id(&self, id: &str) -> bool {
        match self {
            Self::Hetzner | Self::HetznerAlias | Self::DigitalOcean => id.parse::<u64>().is_ok(),
            Self::AwsElastic | Self::AwsPrivate | Self::AwsRouteTable => {
                is_plain(id) && (id.starts_with("i-") || id.starts_with("eni-"))
            }
            Self::Cloudflare | Self::Rfc2136 => {
                let addresses: Vec<_> = id.split(',').map(str::parse::<IpAddr>).collect();
                match addresses.as_slice() {
                    [Ok(_)] => true,
                    [Ok(first), Ok(second)] => first.is_ipv4() != second.is_ipv4(),
                    _ => false,
                }
            }
            Self::Script(_) => !id.is_empty() && id.len() <= MAX_WORD_LEN,
        }
    }
}

/// Whether a word is safe in a URL, in an argument and in a DNS update.
fn is_plain(word: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_' | ':');
    (1..=MAX_WORD_LEN).contains(&word.len()) && !word.starts_with(['-', '.']) && word.chars().all(is_allowed)
}

/// Whether a value has at most `most` valid items, with commas between them.
fn is_list(value: &str, most: usize, is_valid: impl Fn(&str) -> bool) -> bool {
    value.split(',').count() <= most && value.split(',').all(is_valid)
}

/// The addresses in a list, with IPv4 first.
fn addresses_in(list: &str) -> Vec<IpAddr> {
    let mut addresses: Vec<IpAddr> = list.split(',').filter_map(|word| word.parse().ok()).collect();
    addresses.sort();
    addresses
}

/// One `route` line. It is displayed as its name, without options.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Route {
    /// The party to ask.
    pub provider: Provider,
    /// The address or the DNS name.
    pub target: String,
    options: Vec<(String, String)>,
    /// Nodes with the provider's ID of their server, or with their IP address for a DNS name.
    ids: Vec<(String, String)>,
    /// An earlier line has the same DNS name at another server, so the server is part of this line's name.
    #[serde(skip)]
    is_named_by_server: bool,
}

impl Route {
    /// Parses the words after the keyword. An error includes the index of the offending word.
    pub(super) fn parse<'t>(words: &'t [Cow<'t, str>]) -> Result<Self, (usize, Problem<'t>)> {
        let [word, target, pairs @ ..] = words else {
            return Err((words.len(), Problem::IncompletePart { form: FORM }));
        };
        let built_in = Provider::BUILT_IN.into_iter().find(|provider| provider.syntax().word == word);
        let provider = built_in.or_else(|| word.starts_with('/').then(|| Provider::Script(word.to_string())));
        let provider = provider.ok_or((0, Problem::InvalidRoute { why: PROVIDERS, form: FORM }))?;
        let Syntax { required, optional, form, .. } = provider.syntax();
        let invalid = |at, why| (at, Problem::InvalidRoute { why, form });
        if !provider.accepts_target(target) {
            let why =
                if provider.is_dns() { "this is not a DNS name" } else { "this is not an address of that provider" };
            return Err(invalid(1, why));
        }
        let (mut options, mut ids) = (Vec::<(String, String)>::new(), Vec::new());
        for (at, word) in (2..).zip(pairs) {
            let (name, value) = word.split_once('=').ok_or(invalid(at, "this is neither OPTION=VALUE nor NODE=ID"))?;
            if options.iter().chain(&ids).any(|(known, _)| known == name) {
                return Err((at, Problem::ParameterTwice { name }));
            }
            let is_option = required.contains(&name) || optional.contains(&name) || name == SERVICE_PORT;
            if let Some(why) = why_invalid(&provider, is_option, name, value) {
                return Err(invalid(at, why));
            }
            if is_option { &mut options } else { &mut ids }.push((name.into(), value.into()));
        }
        if !required.iter().all(|name| options.iter().any(|(known, _)| known == name)) {
            return Err((words.len(), Problem::IncompletePart { form }));
        }
        let target = if provider.is_dns() { target.trim_end_matches('.').to_lowercase() } else { target.to_string() };
        let route = Self { provider, target, options, ids, is_named_by_server: false };
        if route.mixes_families() {
            return Err(invalid(1, "one node has an IPv4 and an IPv6 address, so each node needs both"));
        }
        Ok(route)
    }

    /// Gives the line a name of its own if it updates the name of an earlier line at another DNS server.
    pub(super) fn after<'a>(mut self, mut earlier: impl Iterator<Item = &'a Self>) -> Self {
        let first = earlier.find(|other| other.provider == self.provider && other.target == self.target);
        self.is_named_by_server = first.is_some_and(|first| first.option("server") != self.option("server"));
        self
    }

    /// The target, if it is one IP address.
    pub fn address(&self) -> Option<IpAddr> {
        self.target.parse().ok()
    }

    /// Whether the target is this address, or the network that contains it.
    pub fn covers(&self, ip: IpAddr) -> bool {
        match (self.target.strip_suffix("/64").map(str::parse::<IpAddr>), ip) {
            (Some(Ok(IpAddr::V6(network))), IpAddr::V6(ip)) => network.to_bits() >> 64 == ip.to_bits() >> 64,
            _ => self.address() == Some(ip),
        }
    }

    /// Whether clients cache where the route points.
    pub fn is_name(&self) -> bool {
        self.provider.is_dns() || self.option("ttl").is_some()
    }

    /// Whether the provider rewrites the address, so that packets arrive at the host's own one.
    pub fn is_translated(&self) -> bool {
        matches!(self.provider, Provider::DigitalOcean | Provider::AwsElastic) && !self.target.contains(':')
    }

    /// The TCP ports of the clients, if the line names them. The list is empty for `none`.
    pub fn service_ports(&self) -> Option<Vec<u16>> {
        Some(self.option(SERVICE_PORT)?.split(',').filter_map(|port| port.parse().ok()).collect())
    }

    /// Whether one node has both an IPv4 and an IPv6 address, and another has not.
    fn mixes_families(&self) -> bool {
        let has_both = |node: &str| self.id_of(node).is_some_and(|id| id.contains(','));
        self.provider.is_dns() && self.nodes().any(has_both) && !self.nodes().all(has_both)
    }

    /// The value of an option.
    pub fn option(&self, name: &str) -> Option<&str> {
        self.options.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    /// The path of the file with the provider's credentials.
    pub fn token_file(&self) -> Option<&str> {
        self.option("token_file")
    }

    /// The ID that the line gives for a node.
    pub fn id_of(&self, node: &str) -> Option<&str> {
        self.ids.iter().find(|(known, _)| known == node).map(|(_, id)| id.as_str())
    }

    /// The provider's ID of a node with these addresses, unless it must be looked up. A DNS name points at the node's
    /// first address by default.
    pub fn own_id(&self, node: &str, addresses: &[Address]) -> Option<String> {
        match (self.id_of(node), addresses.first().map(|address| &address.host)) {
            // The address goes to one of the instance's interfaces.
            (Some(id), _) if self.provider.is_aws() && id.starts_with("i-") => None,
            (Some(id), _) if self.provider.is_dns() => {
                Some(addresses_in(id).iter().map(IpAddr::to_string).collect::<Vec<_>>().join(","))
            }
            (Some(id), _) => Some(id.into()),
            (None, Some(Host::Ip(ip))) if self.provider.is_dns() => Some(ip.to_string()),
            (None, _) => None,
        }
    }

    /// The nodes that the line gives an ID for.
    pub(super) fn nodes(&self) -> impl Iterator<Item = &str> {
        self.ids.iter().map(|(node, _)| node.as_str())
    }

    fn head(&self) -> String {
        format!("route {} {}", quote(self.provider.syntax().word), quote(&self.target))
    }

    /// The configuration line.
    pub(super) fn line(&self) -> String {
        let pairs = self.options.iter().chain(&self.ids);
        pairs.fold(self.head(), |line, (name, value)| format!("{line} {name}={}", quote(value)))
    }
}

fn why_invalid(provider: &Provider, is_option: bool, name: &str, value: &str) -> Option<&'static str> {
    let (is_valid, why) = match name {
        _ if !is_option && mask::is_like_secret(name) => (false, "a token belongs in the file of token_file=PATH"),
        _ if !is_option => {
            (is_plain(name) && provider.accepts_id(value), "this is neither a known option nor a node with its ID")
        }
        "token_file" => (value.starts_with('/'), "token_file must be an absolute path"),
        "api" => {
            let rest = value.strip_prefix("https://").or_else(|| value.strip_prefix("http://"));
            (
                rest.is_some_and(|rest| rest.trim_end_matches('/').split('/').all(is_plain)),
                "api must be a URL without a password",
            )
        }
        SERVICE_PORT => (
            value == "none" || is_list(value, MAX_ITEMS, |port| port.parse::<NonZeroU16>().is_ok()),
            "service_port must be none, or up to 8 TCP ports with commas between them",
        ),
        "server" => (is_list(value, MAX_SERVERS, is_plain), "server must be up to 3 hosts, with commas between them"),
        "table" => (
            is_list(value, MAX_ITEMS, |id| is_plain(id) && id.starts_with("rtb-")),
            "table must be up to 8 IDs such as rtb-0a1b, with commas between them",
        ),
        "network" => (value.parse::<u64>().is_ok(), "network must be the network's ID, which is a number"),
        "port" => (value.parse::<u16>().is_ok(), "this is not a port"),
        "ttl" => (value.parse::<u16>().is_ok(), "ttl must be a number of seconds, up to 65535"),
        _ => (is_plain(value), "only letters, digits, dots and dashes are allowed here"),
    };
    (!is_valid).then_some(why)
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.option("server") {
            Some(server) if self.is_named_by_server => write!(f, "{} server={server}", self.head()),
            _ => f.write_str(&self.head()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{LoadOutcome, NodeName, load};
    use super::*;

    fn with(lines: &str) -> (String, LoadOutcome) {
        let text =
            format!("node a 10.0.0.1\nnode b 10.0.0.2\nwitness w 10.0.0.3\nresource db {{\nexec /r\n{lines}\n}}");
        let outcome = load(&text, &NodeName::new("a").unwrap());
        (text, outcome)
    }

    #[test]
    fn lines_of_all_providers_survive_a_dump() {
        let lines = "route hetzner 203.0.113.9 token_file=/t a=17 b=18\nroute hetzner 2001:db8::/64 token_file=/t\n\
            route digitalocean 203.0.113.10 token_file=\"/a b\" api=http://127.0.0.1:80/v2\n\
            route aws_elastic 203.0.113.11 region=eu-west-1 a=i-0a\nroute aws_private 10.0.0.9 region=eu-west-1 b=eni-1\n\
            route cloudflare DB.example.com. zone=0a token_file=/t a=2001:db8::1 b=2001:db8::2\n\
            route rfc2136 db.example.org server=ns1 token_file=/k ttl=5\nroute /usr/local/bin/move web\n\
            route rfc2136 db.example.org server=ns2,ns3 token_file=/k a=2001:db8:0::1,192.0.2.1 b=192.0.2.2,2001:db8::2\n\
            route rfc2136 *.example.org server=ns1 token_file=/k service_port=80,443\n\
            route hetzner_alias 10.0.0.10 token_file=/t network=4\nroute digitalocean 2001:db8::9 token_file=/t\n\
            route aws_route_table 192.168.0.9 region=eu-west-1 table=rtb-1,rtb-2";
        let config = with(lines).1.config.unwrap();
        let routes = &config.resources[0].routes;
        assert_eq!((routes.len(), routes[0].id_of("b"), routes[2].token_file()), (13, Some("18"), Some("/a b")));
        assert_eq!(routes[8].to_string(), "route rfc2136 db.example.org server=ns2,ns3");
        assert_eq!(routes[8].own_id("a", &[]).unwrap(), "192.0.2.1,2001:db8::1");
        assert!(routes[1].covers("2001:db8::5".parse().unwrap()) && !routes[1].covers("2001:db8:1::".parse().unwrap()));
        assert_eq!(routes[5].to_string(), "route cloudflare db.example.com");
        assert_eq!(load(&config.dump(), &NodeName::new("a").unwrap()).config.unwrap().resources[0].routes, *routes);
    }

    #[test]
    fn faulty_lines_are_refused_without_showing_a_token() {
        let many: String = (0..=MAX_ROUTES).map(|number| format!("route /s {number}\n")).collect();
        for line in [
            "route hetzner",
            "route hetzner 203.0.113.9",
            "route hetzner 203.0.113.9/32 token_file=/t",
            "route hetzner 203.0.113.9 token_file=t",
            "route hetzner 203.0.113.9 token=hunter2",
            "route hetzner 203.0.113.9 hunter2",
            "route hetzner 203.0.113.9 token_file=/t key=hunter2",
            "route hetzner 203.0.113.9 token_file=/t c=17",
            "route hetzner 203.0.113.9 token_file=/t a=17 b=17",
            "route hetzner 203.0.113.9 token_file=/t api=\"https://me:hunter2@example.com\"",
            "route linode 203.0.113.9 token_file=/t",
            "route cloudflare 203.0.113.9 zone=1 token_file=/t",
            "route rfc2136 \"a b\" server=ns token_file=/t",
            "route /s x\nroute /s x",
            "route /s x\n}\nresource web {\nexec /w\nroute /s x",
            "route rfc2136 x server=ns token_file=/t\nroute rfc2136 x server=ns token_file=/t",
            "route rfc2136 a.*.b server=ns token_file=/t",
            "route rfc2136 x server=ns token_file=/t a=192.0.2.1,192.0.2.2",
            "route rfc2136 x server=ns token_file=/t a=192.0.2.1,2001:db8::1 b=192.0.2.2",
            "route aws_route_table 192.168.0.9 region=r table=rtb-1,",
            "route /s x service_port=0",
            &many,
        ] {
            let (text, outcome) = with(line);
            assert!(outcome.config.is_none(), "{line}");
            assert!(outcome.diagnostics.iter().all(|found| !found.render("f", &text).contains("hunter2")), "{line}");
        }
    }
}
