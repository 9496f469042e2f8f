//! Caches the last resolved addresses of the host names in the configuration, for use while the name service does not
//! answer. This module defines the size limits and the file format. It performs no lookups.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::lease::record::{checksum, verified_content};

/// Maximum number of addresses passed on and stored per host name. This is enough for a node in several networks; a
/// name with more addresses is not a node.
const MAX_ADDRESSES: usize = 16;
/// Maximum size of the cache file in bytes: a few hundred nodes with the longest names, or a thousand with typical
/// ones. Names that do not fit are looked up at the next start.
pub const MAX_TEXT_LEN: usize = 64 << 10;

/// The first line of the cache file.
const HEADER: &str = "hastmon names 1\n";
/// Space reserved for the checksum line.
const LAST_LINE_LEN: usize = 64;

/// Host names and their last resolved addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DnsCache(BTreeMap<String, Vec<IpAddr>>);

impl DnsCache {
    /// Returns the addresses of a host name in the order of the lookup result, or `None` if it was never resolved.
    pub fn get(&self, name: &str) -> Option<&[IpAddr]> {
        self.0.get(name).map(Vec::as_slice)
    }

    /// Replaces the addresses of a host name.
    pub fn insert(&mut self, name: String, addresses: Vec<IpAddr>) {
        self.0.insert(name, addresses);
    }

    /// Iterates over all host names and their addresses.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &[IpAddr])> {
        self.0.iter().map(|(name, addresses)| (name.as_str(), addresses.as_slice()))
    }

    pub(crate) fn retain(&mut self, needed: &BTreeSet<String>) {
        self.0.retain(|name, _| needed.contains(name));
    }

    /// Serializes the cache. The result does not depend on the order of the addresses, which name services often change
    /// with every answer.
    pub fn to_text(&self) -> String {
        let mut text = HEADER.to_string();
        for (name, addresses) in self.iter() {
            let sorted: BTreeSet<&IpAddr> = addresses.iter().collect();
            let line = line(name, sorted.into_iter().take(MAX_ADDRESSES));
            if text.len() + line.len() + LAST_LINE_LEN <= MAX_TEXT_LEN {
                text += &line;
            }
        }
        let checksum = checksum(&text);
        text + &checksum
    }

    /// Parses the output of [`to_text`](Self::to_text). Returns `None` if the text has another format, or is truncated
    /// or damaged.
    pub fn from_text(text: &str) -> Option<Self> {
        let lines = verified_content(text)?.strip_prefix(HEADER)?.lines();
        let names = lines.map(|line| {
            let mut tokens = line.split(' ');
            let name = tokens.next()?.to_string();
            let addresses = tokens.map(|token| token.parse().ok()).collect::<Option<Vec<IpAddr>>>()?;
            (!addresses.is_empty()).then_some((name, addresses))
        });
        names.collect::<Option<_>>().map(Self)
    }
}

/// Formats one entry. Spaces can separate the fields because host names contain none.
fn line<'a>(name: &str, addresses: impl Iterator<Item = &'a IpAddr>) -> String {
    let addresses: Vec<String> = addresses.map(ToString::to_string).collect();
    format!("{name} {}\n", addresses.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names<const N: usize>(all: [(&str, &[&str]); N]) -> DnsCache {
        let parse = |ips: &[&str]| ips.iter().map(|ip| ip.parse().unwrap()).collect();
        DnsCache(all.into_iter().map(|(name, ips)| (name.to_string(), parse(ips))).collect())
    }

    #[test]
    fn cache_round_trips_and_damaged_text_is_rejected() {
        let known = names([("a.example", &["192.0.2.1"]), ("b.example", &["192.0.2.2", "2001:db8::2"])]);
        let text = known.to_text();
        assert!(text.starts_with("hastmon names 1\na.example 192.0.2.1\nb.example 192.0.2.2 2001:db8::2\n"), "{text}");
        assert_eq!(DnsCache::from_text(&text), Some(known));
        assert_eq!(DnsCache::from_text(&DnsCache::default().to_text()), Some(DnsCache::default()));
        for at in 0..text.len() {
            assert_eq!(DnsCache::from_text(&text[..at]), None);
            assert_eq!(DnsCache::from_text(&text.replacen(&text[at..=at], "?", 1)), None);
        }
    }

    #[test]
    fn cache_text_does_not_depend_on_address_order() {
        let one = names([("b.example", &["2001:db8::2", "192.0.2.2"])]);
        let other = names([("b.example", &["192.0.2.2", "2001:db8::2"])]);
        assert_eq!(one.to_text(), other.to_text());
    }

    #[test]
    fn cache_text_size_is_bounded() {
        let mut known = DnsCache::default();
        let addresses: Vec<IpAddr> = (0..1000u32).map(|number| IpAddr::V4(number.into())).collect();
        for number in 0..2000 {
            known.insert(format!("node{number}.example"), addresses.clone());
        }
        let text = known.to_text();
        assert!(text.len() <= MAX_TEXT_LEN);
        assert!(DnsCache::from_text(&text).unwrap().iter().all(|(_, found)| found.len() == MAX_ADDRESSES));
    }
}
