//! What a system tells of its interfaces and their addresses.

use std::net::IpAddr;
use std::time::Duration;

#[cfg(target_os = "linux")]
use netlink_packet_route::address::AddressMessage;
#[cfg(target_os = "linux")]
use nix::sys::socket::LinkAddr;

/// An interface.
pub(super) struct Link {
    pub(super) name: String,
    /// Somebody has switched it on.
    pub(super) is_up: bool,
    /// There is something at the other end.
    pub(super) has_carrier: bool,
    pub(super) is_loopback: bool,
    /// Its addresses of the family that was asked for.
    pub(super) held: Vec<Held>,
    /// A tunnel or another link with a single peer. Its carrier says nothing about the network below it.
    pub(super) is_point_to_point: bool,
    /// The kernel's index of the interface.
    #[cfg(target_os = "linux")]
    pub(super) index: u32,
    /// The hardware address. Tunnels such as tun and WireGuard have none.
    #[cfg(target_os = "linux")]
    pub(super) hardware: Option<LinkAddr>,
    /// False for interfaces with the NOARP flag, such as dummy interfaces.
    #[cfg(target_os = "linux")]
    pub(super) uses_arp: bool,
}

impl Link {
    /// Why nothing gets through.
    pub(super) fn trouble(&self) -> Option<String> {
        let name = &self.name;
        if !self.is_up {
            let command = if cfg!(target_os = "linux") { "ip link set" } else { "ifconfig" };
            return Some(format!("{name} is switched off: {command} {name} up"));
        }
        (!self.has_carrier)
            .then(|| format!("{name} has no link: look at its cable, its switch port or its virtual network"))
    }
}

/// An address of an interface.
pub(super) struct Held {
    pub(super) ip: IpAddr,
    pub(super) prefix: u8,
    /// Another host had it when it was added, and the system does not use it.
    pub(super) is_duplicate: bool,
    /// The system is still asking whether another host has it.
    pub(super) is_tentative: bool,
    /// It ends by itself unless somebody renews it: from DHCP or a router.
    pub(super) is_leased: bool,
    /// Whether hastmon has added it, where the system can tell.
    pub(super) is_floating: Option<bool>,
    /// How long it has been there, where the system can tell.
    pub(super) age: Option<Duration>,
    /// What the system needs to know it by.
    #[cfg(target_os = "linux")]
    pub(super) handle: AddressMessage,
}
