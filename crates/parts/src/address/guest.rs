//! Announces and disconnects the addresses of a system container, inside its network namespace.

use std::fs::File;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::AsFd as _;
use std::thread;

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

pub(crate) use super::linux::remove_link;
use super::{is_recent, linux};

/// Runs `work` in a thread that has joined the namespace. Does nothing if that fails.
fn inside(namespace: &File, work: fn()) {
    thread::scope(|scope| {
        let join = || move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).map(|()| work());
        let _ = thread::Builder::new().spawn_scoped(scope, join);
    });
}

/// Announces the recently added addresses. Neighbours still have the MAC address that the container had on its last
/// host, and switches have that host's port. The next check repeats an announcement that is lost.
pub(crate) fn announce(namespace: &File) {
    inside(namespace, || {
        let families = [IpAddr::from(Ipv4Addr::UNSPECIFIED), IpAddr::from(Ipv6Addr::UNSPECIFIED)];
        let links: Vec<_> = families.into_iter().flat_map(|family| linux::links(family).unwrap_or_default()).collect();
        let all = links.iter().flat_map(|link| link.addresses.iter().map(move |assigned| (link, assigned)));
        let due = all.filter(|(_, assigned)| is_recent(&[assigned]) && !assigned.is_tentative);
        let _ = linux::announce_all(&due.map(|(link, assigned)| (link, assigned.ip)).collect::<Vec<_>>());
    });
}

/// Removes the interfaces. A namespace outlives its processes while a closed connection has unacknowledged data, and the
/// kernel would keep answering for its addresses for minutes.
pub(crate) fn disconnect(namespace: &File) {
    inside(namespace, || {
        let links = linux::links(Ipv4Addr::UNSPECIFIED.into()).unwrap_or_default();
        links.iter().filter(|link| !link.is_loopback).for_each(|link| remove_link(&link.name));
    });
}
