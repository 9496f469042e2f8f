//! An address with the length of its subnet's prefix.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Subnet {
    pub(super) ip: IpAddr,
    pub(super) prefix: u8,
}

impl Subnet {
    /// The prefix length of a single address.
    pub(super) fn max_prefix(&self) -> u8 {
        if self.ip.is_ipv4() { 32 } else { 128 }
    }

    /// The first address of the subnet.
    pub(super) fn network(&self) -> Subnet {
        let ip = match self.ip {
            IpAddr::V4(ip) => Ipv4Addr::from_bits(ip.to_bits() & self.mask_v4()).into(),
            IpAddr::V6(ip) => {
                let host_bits = 128_u32.saturating_sub(self.prefix.into());
                Ipv6Addr::from_bits(ip.to_bits() & u128::MAX.checked_shl(host_bits).unwrap_or(0)).into()
            }
        };
        Subnet { ip, prefix: self.prefix }
    }

    fn mask_v4(&self) -> u32 {
        u32::MAX.checked_shl(32_u32.saturating_sub(self.prefix.into())).unwrap_or(0)
    }

    pub(super) fn contains(&self, ip: IpAddr) -> bool {
        ip.is_ipv4() == self.ip.is_ipv4() && Subnet { ip, prefix: self.prefix }.network() == self.network()
    }

    /// Whether the address is link-local, so that the subnet does not identify an interface.
    pub(super) fn is_link_local(&self) -> bool {
        match self.ip {
            IpAddr::V4(ip) => ip.is_link_local(),
            IpAddr::V6(ip) => ip.is_unicast_link_local(),
        }
    }

    /// Checks that the address and prefix length are valid for a host.
    pub(super) fn check(&self) -> Result<(), String> {
        let longest = self.max_prefix();
        if self.prefix == 0 || self.prefix > longest {
            return Err(format!("the prefix length after the / must be 1 to {longest}, as in {}", self.example()));
        }
        if self.ip.is_unspecified() || self.ip.is_multicast() || self.ip == IpAddr::V4(Ipv4Addr::BROADCAST) {
            return Err(format!("no host can have this address; write one like {}", self.example()));
        }
        Ok(())
    }

    /// Whether this is the network or the broadcast address of an IPv4 subnet, and which. /31 and /32 have neither.
    pub(super) fn reserved_as(&self) -> Option<&'static str> {
        let IpAddr::V4(ip) = self.ip else { return None };
        match ip.to_bits() & !self.mask_v4() {
            _ if self.prefix > 30 => None,
            0 => Some("network"),
            host if host == !self.mask_v4() => Some("broadcast"),
            _ => None,
        }
    }

    fn example(&self) -> &'static str {
        if self.ip.is_ipv4() { "192.0.2.10/24" } else { "2001:db8::10/64" }
    }
}

impl fmt::Display for Subnet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.ip, self.prefix)
    }
}
