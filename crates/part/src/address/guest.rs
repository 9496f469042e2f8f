//! Announces and disconnects the addresses of a system container, inside its network namespace.

use std::fs::File;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::AsFd as _;
use std::thread;

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::link::{AssignedAddress, Card};
pub use super::linux::remove_link;
use super::subnet::Subnet;
use super::{is_recent, linux};

/// Runs `work` in a thread that has joined the namespace. `None` if that fails.
pub fn inside<T: Send>(namespace: &File, work: impl FnOnce() -> T + Send) -> Option<T> {
    thread::scope(|scope| {
        let join = || move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).map(|()| work());
        thread::Builder::new().spawn_scoped(scope, join).ok()?.join().ok()?.ok()
    })
}

/// Announces the recently added addresses. Neighbours still have the MAC address that the container had on its last
/// host, and switches have that host's port. The next check repeats an announcement that is lost. Returns whether the
/// container has an address that is not link-local.
pub fn announce(namespace: &File) -> bool {
    inside(namespace, || {
        let families = [IpAddr::from(Ipv4Addr::UNSPECIFIED), IpAddr::from(Ipv6Addr::UNSPECIFIED)];
        let links: Vec<_> = families.into_iter().flat_map(|family| linux::links(family).unwrap_or_default()).collect();
        let mut all = links.iter().flat_map(|link| link.addresses.iter().map(move |assigned| (link, assigned)));
        let due = all.clone().filter(|(_, assigned)| is_recent(&[assigned]) && !assigned.is_tentative);
        let _ = linux::announce_all(&due.map(|(link, assigned)| (link, assigned.ip)).collect::<Vec<_>>());
        let is_usable = |it: &AssignedAddress| !it.is_tentative && !Subnet { ip: it.ip, prefix: 0 }.is_link_local();
        all.any(|(link, assigned)| !link.is_loopback && is_usable(assigned))
    }) == Some(true)
}

/// Whether an interface of this name is up, but has no carrier.
pub fn lacks_carrier(namespace: &File, name: &str) -> bool {
    let links = inside(namespace, || linux::links(Ipv4Addr::UNSPECIFIED.into()).unwrap_or_default());
    links.unwrap_or_default().iter().any(|link| link.name == name && link.is_up && !link.has_carrier)
}

/// Gives the `cards` back to the host, and removes the other interfaces. A namespace outlives its processes while a
/// closed connection has unacknowledged data, and the kernel would keep answering for its addresses for minutes.
pub fn disconnect(namespace: &File, cards: &[Card]) {
    let host = File::open(hastmon_sys::proc::path("self", "ns/net"));
    inside(namespace, || {
        let links = linux::links(Ipv4Addr::UNSPECIFIED.into()).unwrap_or_default();
        for link in links.iter().filter(|link| !link.is_loopback) {
            if let (Some(card), Ok(host)) = (cards.iter().find(|card| card.inside == link.name), &host) {
                linux::move_link(link, host, &card.outside);
            }
            remove_link(&link.name);
        }
    });
}
