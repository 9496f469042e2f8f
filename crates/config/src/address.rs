//! Parses and validates node addresses: `[tcp4://|tcp6://|tcp://]host[:port]`. Several addresses of one node are joined
//! with `+`. Never resolves a name.

use alloc::borrow::ToOwned;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use core::str::FromStr;

use serde::{Deserialize, Serialize};

/// The TCP port of an address without a port.
pub const DEFAULT_PORT: u16 = 8458;

/// The TCP port of a `metrics` address without a port.
pub const METRICS_PORT: u16 = 9458;

/// Joins several addresses of one node in lists where each token is a node.
const PATH_SEPARATOR: &str = "+";

/// The longest DNS host name, in bytes.
const MAX_HOST_LEN: usize = 253;
/// The longest DNS label (the text between two dots), in bytes.
const MAX_LABEL_LEN: usize = 63;

/// A listen address, or the address of a peer.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Address {
    /// The address as written in the configuration; `status` shows this form.
    pub text: String,
    /// The host.
    pub host: Host,
    /// The TCP port, never 0.
    pub port: u16,
    /// The IP version that the scheme requests.
    pub family: Family,
    /// Further addresses of the same node, in other networks. These have no further addresses themselves.
    #[serde(rename = "also")]
    pub alternates: Vec<Self>,
}

/// The host of an address.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Host {
    /// A literal address; its version agrees with the family of the [`Address`].
    Ip(IpAddr),
    /// A host name that has to be resolved.
    Name(String),
}

/// The IP versions that an address may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Family {
    /// `tcp4://`: version 4.
    Tcp4,
    /// `tcp6://`: version 6.
    Tcp6,
    /// `tcp://` or nothing: either; a literal address decides.
    Any,
}

/// Why a text is not a valid address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    /// The scheme is unknown.
    #[error("unknown scheme `{0}`")]
    Scheme(String),
    /// The host is missing.
    #[error("it has no host")]
    NoHost,
    /// The host is neither a literal address nor a name.
    #[error("its host is neither a name nor an IP address")]
    Host,
    /// The host ends in a number, like an IPv4 address, but is not a valid one.
    #[error("its host is not an IPv4 address")]
    Ipv4,
    /// The host is a name where a literal address is required.
    #[error("its host is a name, not an IP address")]
    Name,
    /// The text in brackets is not an IPv6 address.
    #[error("the text in brackets is not an IPv6 address")]
    Ipv6,
    /// A bracket is missing, or the closing bracket is followed by something other than a port.
    #[error("its brackets do not enclose a host")]
    Brackets,
    /// Several colons outside of brackets.
    #[error("an IPv6 address must be in brackets")]
    BareIpv6,
    /// The port is not a number from 1 to 65535.
    #[error("its port is not a number from 1 to 65535")]
    Port,
    /// The scheme and the literal address have different IP versions.
    #[error("its scheme and its host use different IP versions")]
    Family,
}

impl AddressError {
    /// A hint on how to fix the address.
    pub(super) const fn hint(&self) -> &'static str {
        match self {
            Self::Ipv6 | Self::Brackets | Self::BareIpv6 => "for example [2001:db8::1]:8458 or tcp6://[2001:db8::1]",
            Self::Family => "tcp4:// is for 192.0.2.1, tcp6:// for [2001:db8::1], tcp:// for both",
            _ => "write tcp4://HOST:PORT, tcp6://HOST:PORT, tcp://HOST:PORT or HOST:PORT; the default port is 8458",
        }
    }
}

impl Address {
    /// The default listen address: every IPv4 address of the host.
    pub fn default_listen() -> Self {
        let all = Host::Ip(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
        Self::from_fields("tcp4://0.0.0.0:8458".to_owned(), all, DEFAULT_PORT, Family::Tcp4)
    }

    /// Builds a single address from its fields, without parsing.
    pub(super) const fn from_fields(text: String, host: Host, port: u16, family: Family) -> Self {
        Self { text, host, port, family, alternates: Vec::new() }
    }

    /// All addresses of the node in order, starting with this one.
    pub fn paths(&self) -> impl Iterator<Item = &Self> {
        core::iter::once(self).chain(&self.alternates)
    }

    /// Parses a single address (no `+`).
    pub(super) fn parse_single(text: &str) -> Result<Self, AddressError> {
        Self::parse_with_port(text, DEFAULT_PORT)
    }

    /// Parses a further address of the same node. Its port defaults to that of the first, because a node listens on one
    /// port.
    pub(super) fn parse_alternate(&self, text: &str) -> Result<Self, AddressError> {
        Self::parse_with_port(text, self.port)
    }

    /// All addresses of the node as one token, as written in a list of nodes.
    pub(super) fn to_token(&self) -> String {
        self.paths().map(|path| path.text.as_str()).collect::<Vec<_>>().join(PATH_SEPARATOR)
    }

    /// Parses the `metrics` address: a literal address, `localhost`, or a port alone (`9458`, `:9458`), which means the
    /// loopback address.
    pub(super) fn parse_metrics(text: &str) -> Result<Self, AddressError> {
        let port = text.strip_prefix(':').unwrap_or(text);
        if !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit()) {
            let host = Host::Ip(IpAddr::V4(Ipv4Addr::LOCALHOST));
            return Ok(Self::from_fields(text.to_owned(), host, parse_port(port)?, Family::Tcp4));
        }
        let address = Self::parse_with_port(text, METRICS_PORT)?;
        match &address.host {
            Host::Ip(_) => Ok(address),
            // `localhost` needs no DNS lookup.
            Host::Name(name) if name == "localhost" => {
                Ok(Self { host: Host::Ip(IpAddr::V4(Ipv4Addr::LOCALHOST)), ..address })
            }
            Host::Name(_) => Err(AddressError::Name),
        }
    }

    /// Whether a text is a port, or ends with one.
    pub(super) fn has_port(text: &str) -> bool {
        text.rsplit(':').next().is_some_and(|port| port.parse::<u32>().is_ok())
    }

    /// Whether any address of this node has the same host and port as an address of `other`, however they are written.
    pub fn shares_endpoint(&self, other: &Self) -> bool {
        self.paths().any(|path| other.paths().any(|other| path.is_same_host(other) && path.port == other.port))
    }

    /// A key that is equal for addresses with the same host and port. Names are not resolved.
    pub fn endpoint_key(&self) -> String {
        match &self.host {
            Host::Ip(ip) => format!("{ip} {}", self.port),
            Host::Name(name) => format!("{} {}", name.to_ascii_lowercase(), self.port),
        }
    }

    /// Whether both addresses have the same host. Ignores further addresses and does not resolve names.
    pub(super) fn is_same_host(&self, other: &Self) -> bool {
        match (&self.host, &other.host) {
            (Host::Ip(a), Host::Ip(b)) => a == b,
            (Host::Name(a), Host::Name(b)) => a.eq_ignore_ascii_case(b),
            _ => false,
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.text)
    }
}

impl FromStr for Address {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        let mut tokens = text.split(PATH_SEPARATOR);
        let first = Self::parse_single(tokens.next().unwrap_or_default())?;
        let alternates = tokens.map(|token| first.parse_alternate(token)).collect::<Result<_, _>>()?;
        Ok(Self { alternates, ..first })
    }
}

impl Address {
    /// The host and the port, even if the configuration leaves the port out.
    pub fn endpoint(&self) -> String {
        match &self.host {
            Host::Ip(ip) => alloc::format!("{}", core::net::SocketAddr::new(*ip, self.port)),
            Host::Name(name) => alloc::format!("{name}:{}", self.port),
        }
    }

    /// Parses a single address; `default` is the port to use if the text has none.
    pub(super) fn parse_with_port(text: &str, default: u16) -> Result<Self, AddressError> {
        let (family, rest) = match text.split_once("://") {
            None => (Family::Any, text),
            Some(("tcp", rest)) => (Family::Any, rest),
            Some(("tcp4", rest)) => (Family::Tcp4, rest),
            Some(("tcp6", rest)) => (Family::Tcp6, rest),
            Some((scheme, _)) => return Err(AddressError::Scheme(scheme.to_owned())),
        };
        let (host, port) = split_port(rest)?;
        let port = port.map_or(Ok(default), parse_port)?;
        match (&host, family) {
            (Host::Ip(IpAddr::V6(_)), Family::Tcp4) | (Host::Ip(IpAddr::V4(_)), Family::Tcp6) => {
                Err(AddressError::Family)
            }
            _ => Ok(Self::from_fields(text.to_owned(), host, port, family)),
        }
    }
}

/// Splits an address into the host and the port text, if any.
fn split_port(text: &str) -> Result<(Host, Option<&str>), AddressError> {
    if let Some(inner) = text.strip_prefix('[') {
        let (literal, after) = inner.split_once(']').ok_or(AddressError::Brackets)?;
        let port = after.strip_prefix(':');
        if port.is_none() && !after.is_empty() {
            return Err(AddressError::Brackets);
        }
        let ip: Ipv6Addr = literal.parse().map_err(|_| AddressError::Ipv6)?;
        return Ok((Host::Ip(IpAddr::V6(ip)), port));
    }
    match text.split_once(':') {
        Some((_, port)) if port.contains(':') => Err(AddressError::BareIpv6),
        Some((host, port)) => Ok((parse_host(host)?, Some(port))),
        None => Ok((parse_host(text)?, None)),
    }
}

fn parse_host(text: &str) -> Result<Host, AddressError> {
    if text.is_empty() {
        return Err(AddressError::NoHost);
    }
    if let Ok(ip) = text.parse::<Ipv4Addr>() {
        return Ok(Host::Ip(IpAddr::V4(ip)));
    }
    let name = text.strip_suffix('.').unwrap_or(text);
    let is_label = |label: &str| {
        (1..=MAX_LABEL_LEN).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_')
            && !label.starts_with('-')
    };
    if name.len() > MAX_HOST_LEN || !name.split('.').all(is_label) {
        return Err(AddressError::Host);
    }
    // The resolver would read such a name as an IPv4 address in an obsolete notation.
    if name.rsplit('.').next().is_some_and(|last| last.bytes().all(|byte| byte.is_ascii_digit())) {
        return Err(AddressError::Ipv4);
    }
    Ok(Host::Name(text.to_owned()))
}

fn parse_port(text: &str) -> Result<u16, AddressError> {
    // Digits only: the standard library would also accept "+80".
    let digits = text.bytes().all(|byte| byte.is_ascii_digit());
    text.parse().ok().filter(|port| digits && *port != 0).ok_or(AddressError::Port)
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;

    #[test]
    fn every_address_form_is_parsed_and_displayed_as_written() {
        let v4 = Host::Ip("192.0.2.1".parse().unwrap());
        let v6 = Host::Ip("2001:db8::1".parse().unwrap());
        let name = Host::Name("a.example.org".into());
        for (text, host, port, family) in [
            ("192.0.2.1", &v4, 8458, Family::Any),
            ("192.0.2.1:1", &v4, 1, Family::Any),
            ("tcp://192.0.2.1", &v4, 8458, Family::Any),
            ("tcp4://192.0.2.1:65535", &v4, 65535, Family::Tcp4),
            ("[2001:db8::1]", &v6, 8458, Family::Any),
            ("[2001:db8::1]:80", &v6, 80, Family::Any),
            ("tcp://[2001:db8::1]:80", &v6, 80, Family::Any),
            ("tcp6://[2001:db8::1]", &v6, 8458, Family::Tcp6),
            ("a.example.org", &name, 8458, Family::Any),
            ("tcp6://a.example.org:9", &name, 9, Family::Tcp6),
        ] {
            let address: Address = text.parse().unwrap();
            assert_eq!((&address.host, address.port, address.family), (host, port, family), "{text}");
            assert_eq!(address.to_string(), text);
        }
    }

    #[test]
    fn invalid_address_is_rejected_with_reason() {
        use AddressError as E;
        let long_label = "a".repeat(MAX_LABEL_LEN + 1);
        let long_name = ["a"; 128].join(".");
        for (text, error) in [
            ("udp://a", E::Scheme("udp".into())),
            ("TCP4://a", E::Scheme("TCP4".into())),
            ("", E::NoHost),
            ("tcp4://", E::NoHost),
            (":80", E::NoHost),
            ("a b", E::Host),
            ("a..b", E::Host),
            ("-a", E::Host),
            ("a/b", E::Host),
            (".", E::Host),
            (&long_label, E::Host),
            (&long_name, E::Host),
            ("192.0.2.256", E::Ipv4),
            ("192.0.2", E::Ipv4),
            ("5", E::Ipv4),
            ("[fe80::1%em0]", E::Ipv6),
            ("[192.0.2.1]", E::Ipv6),
            ("[]", E::Ipv6),
            ("[::1", E::Brackets),
            ("[::1]8458", E::Brackets),
            ("::1", E::BareIpv6),
            ("tcp6://2001:db8::1", E::BareIpv6),
            ("a:", E::Port),
            ("a:0", E::Port),
            ("a:65536", E::Port),
            ("a:+80", E::Port),
            ("[::1]:http", E::Port),
            ("tcp4://[::1]", E::Family),
            ("tcp6://192.0.2.1", E::Family),
        ] {
            assert_eq!(text.parse::<Address>(), Err(error), "{text}");
        }
    }

    #[test]
    fn default_listen_address_matches_its_text() {
        let listen = Address::default_listen();
        assert_eq!(listen.text.parse(), Ok(listen));
    }
}
