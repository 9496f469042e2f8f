//! Network interfaces and their addresses, as the system reports them.

use std::net::IpAddr;
use std::time::Duration;

#[cfg(target_os = "linux")]
use netlink_packet_route::address::AddressMessage;
#[cfg(target_os = "linux")]
use nix::sys::socket::LinkAddr;

/// An interface.
pub(super) struct Link {
    pub(super) name: String,
    /// The interface is administratively up.
    pub(super) is_up: bool,
    /// The interface has a carrier.
    pub(super) has_carrier: bool,
    pub(super) is_loopback: bool,
    /// The interface's addresses of the requested family.
    pub(super) addresses: Vec<AssignedAddress>,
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
    /// The hardware address as text; empty if there is none or this system does not report it.
    pub(super) fn hardware_address(&self) -> String {
        #[cfg(target_os = "linux")]
        if let Some(hardware) = self.hardware {
            return hardware.to_string();
        }
        String::new()
    }

    /// Why the interface cannot carry traffic, if it cannot.
    pub(super) fn problem(&self) -> Option<String> {
        let name = &self.name;
        if !self.is_up {
            let command = if cfg!(target_os = "linux") { "ip link set" } else { "ifconfig" };
            return Some(format!("{name} is down: run {command} {name} up"));
        }
        (!self.has_carrier)
            .then(|| format!("{name} has no link: check its cable, its switch port or its virtual network"))
    }
}

/// An interface that a system container takes from its host while it runs.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub struct Card {
    /// The name on the host.
    pub outside: String,
    /// The name in the container.
    pub inside: String,
}

/// An address that is assigned to an interface.
pub(super) struct AssignedAddress {
    pub(super) ip: IpAddr,
    pub(super) prefix: u8,
    /// Another host had the address when it was added, so the system does not use it.
    pub(super) is_duplicate: bool,
    /// Duplicate address detection is still in progress.
    pub(super) is_tentative: bool,
    /// The address expires unless it is renewed: it came from DHCP or a router.
    pub(super) is_leased: bool,
    /// Whether hastmon added the address, if the system can tell.
    pub(super) is_floating: Option<bool>,
    /// The time since the address was added, if the system can tell.
    pub(super) age: Option<Duration>,
    /// The netlink message that identifies the address to the kernel.
    #[cfg(target_os = "linux")]
    pub(super) handle: AddressMessage,
}
