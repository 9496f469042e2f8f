//! Splits the URL of a probe into its components, so that it can be checked and shown without credentials.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::{Ipv4Addr, Ipv6Addr};

use super::limits::MAX_NAME_LEN;
use super::mask::is_like_secret;
use super::secret::MASK;

/// The components of `SCHEME://[CREDENTIALS@]HOST[:PORT][/PATH][?QUERY]`.
pub(super) struct Url<'t> {
    pub(super) scheme: &'t str,
    pub(super) credentials: Option<&'t str>,
    /// The host and the port.
    authority: &'t str,
    pub(super) path: &'t str,
    pub(super) query: Option<&'t str>,
}

impl<'t> Url<'t> {
    /// `None` if the text has no scheme.
    pub(super) fn split(text: &'t str) -> Option<Self> {
        let (scheme, rest) = text.split_once("://")?;
        let (rest, query) = rest.split_once('?').map_or((rest, None), |(rest, query)| (rest, Some(query)));
        let (authority, path) = rest.split_at_checked(rest.find('/').unwrap_or(rest.len()))?;
        let (credentials, authority) =
            authority.rsplit_once('@').map_or((None, authority), |(credentials, rest)| (Some(credentials), rest));
        Some(Self { scheme, credentials, authority, path, query })
    }

    /// The host without brackets, and the port if there is one. `None` if either is invalid.
    pub(super) fn endpoint(&self) -> Option<(&'t str, Option<u16>)> {
        endpoint(self.authority)
    }

    /// The URL without its credentials and its query string.
    pub(super) fn without_secrets(&self) -> String {
        format!("{}://{}{}", self.scheme, self.authority, self.path)
    }

    /// The URL with the mask in place of its credentials and of query values that are named like a secret.
    pub(super) fn masked(&self) -> String {
        let credentials = self.credentials.map(|_| format!("{MASK}@")).unwrap_or_default();
        let query = self.query.map(|query| query.split('&').map(masked_pair).collect::<Vec<_>>().join("&"));
        let query = query.map(|query| format!("?{query}")).unwrap_or_default();
        format!("{}://{credentials}{}{}{query}", self.scheme, self.authority, self.path)
    }
}

fn masked_pair(pair: &str) -> String {
    let is_secret = |name: &str| {
        is_like_secret(name) || ["auth", "sig", "pw"].iter().any(|part| name.to_lowercase().contains(part))
    };
    match pair.split_once('=') {
        Some((name, _)) if is_secret(name) => format!("{name}={MASK}"),
        _ => pair.into(),
    }
}

/// Parses `HOST[:PORT]`, where an IPv6 address is in brackets. Returns the host without brackets.
pub(super) fn endpoint(text: &str) -> Option<(&str, Option<u16>)> {
    let (host, port) = match text.strip_prefix('[') {
        Some(rest) => rest.split_once(']').filter(|(host, _)| host.contains(':'))?,
        None => text.split_at_checked(text.find(':').unwrap_or(text.len()))?,
    };
    let port = match port {
        "" => None,
        _ => Some(port.strip_prefix(':')?.parse().ok().filter(|port| *port != 0)?),
    };
    is_host(host).then_some((host, port))
}

/// Whether a text is a host name, an IPv4 address, or an IPv6 address with an optional zone.
pub(super) fn is_host(text: &str) -> bool {
    if text.contains(':') {
        let (address, zone) = text.split_once('%').map_or((text, None), |(address, zone)| (address, Some(zone)));
        return address.parse::<Ipv6Addr>().is_ok() && zone.is_none_or(|zone| is_name(zone, "-_."));
    }
    if text.chars().all(|c| c.is_ascii_digit() || c == '.') {
        return text.parse::<Ipv4Addr>().is_ok();
    }
    text.len() <= MAX_NAME_LEN && is_name(text, "-_.")
}

/// Whether a text consists of ASCII letters, digits and this punctuation, and cannot be taken for a command option.
pub(super) fn is_name(text: &str, punctuation: &str) -> bool {
    !text.is_empty()
        && !text.starts_with('-')
        && text.chars().all(|c| c.is_ascii_alphanumeric() || punctuation.contains(c))
}
