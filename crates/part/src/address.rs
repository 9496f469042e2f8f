//! A floating IP address, at which clients reach the service on whichever node runs it. This file chooses the interface
//! and decides whether the address works there. The system-specific code is in `linux` and `ifconfig`.

#[cfg(target_os = "linux")]
use std::cell::Cell;
use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
#[cfg(target_os = "linux")]
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub use link::Card;
use link::{AssignedAddress, Link};
pub use many::ManyAddresses;
use subnet::Subnet;

use crate::names::{file_name, run_directory};
#[cfg(target_os = "linux")]
use crate::watch::{SETTLING_CHECK_INTERVAL, Trigger, WATCHED_CHECK_INTERVAL, Watch};
use crate::{Part, PartState};

pub mod connections;
#[cfg(target_os = "linux")]
pub mod guest;
#[cfg(not(target_os = "linux"))]
mod ifconfig;
mod link;
#[cfg(target_os = "linux")]
mod linux;
#[cfg(any(test, not(target_os = "linux")))]
mod listing;
mod many;
mod subnet;

#[cfg(not(target_os = "linux"))]
use ifconfig as system;
#[cfg(target_os = "linux")]
use linux as system;
#[cfg(target_os = "linux")]
pub use linux::sockets::close_sockets;

/// For this long after it was added, an address is announced again at each status check, for switches and clients that
/// missed the first announcement. Missing a minute of them indicates another fault, and neighbours refresh their caches
/// after about this long anyway.
const ANNOUNCE_PERIOD: Duration = Duration::from_secs(60);

/// The maximum number of subnets or interfaces listed in a message. A container host has hundreds.
const MAX_LISTED: usize = 10;

/// A floating IPv4 or IPv6 address.
///
/// Unless an interface is named, the one with a host address in the same subnet is used. The floating address is added
/// as /32 or /128, so that removing either address leaves the other in place. On a named interface without such a host
/// address it gets its subnet's prefix, because there would otherwise be no route back to the clients.
///
/// The address is announced to the neighbours at once, and again at each status check during the first minute. Each of
/// those checks also probes for another host with the address. Later that happens once a minute, because a thousand
/// addresses probing at each heartbeat would flood the network. Nothing is announced or probed on the loopback
/// interface, which must be named, or on links without Ethernet addresses. That suits anycast, where a routing daemon
/// advertises the route.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    subnet: Subnet,
    interface: Option<String>,
    label: Option<String>,
}

/// Why the interface with this address cannot carry traffic, as far as the host can see.
pub fn interface_problem(own: IpAddr) -> Option<String> {
    let links = system::links(own).ok()?;
    links.iter().find(|link| link.addresses.iter().any(|assigned| assigned.ip == own))?.problem()
}

/// A reason if no interface except loopback can carry traffic of the same IP version as `like`.
pub fn network_problem(like: IpAddr) -> Option<String> {
    let links = system::links(like).ok()?;
    // A tunnel stays up when the cable below it is pulled, so tunnels count only on a host that has nothing else.
    let has_other = links.iter().any(|link| !link.is_loopback && !link.is_point_to_point);
    let counts = |link: &Link| !(link.is_loopback || link.is_point_to_point && has_other);
    let outside = links.iter().filter(|link| counts(link) && !link.addresses.is_empty());
    let problems = outside.map(Link::problem).collect::<Option<Vec<_>>>()?;
    Some(problems.into_iter().next().unwrap_or_else(|| "no interface has an address".to_string()))
}

impl Address {
    /// Takes the address, its subnet's prefix length and optionally the interface. They are validated later, by
    /// `check`.
    pub fn new(address: IpAddr, prefix: u8, interface: Option<String>) -> Self {
        Self { subnet: Subnet { ip: address, prefix }, interface, label: None }
    }

    /// Sets the label of an IPv4 address. Only Linux has labels.
    #[must_use]
    pub fn with_label(self, label: Option<String>) -> Self {
        Self { label, ..self }
    }

    /// Why nothing gets through the interface that this address belongs on. `None` also if there is no such interface.
    pub fn link_trouble(&self) -> Option<String> {
        self.choose(&self.links().ok()?).ok()?.problem()
    }

    /// Why the address is not free: this host has it, or another one answers for it. `check` reports other faults.
    pub fn why_taken(&self) -> Option<String> {
        let (links, ip) = (self.links().ok()?, self.subnet.ip);
        if let Some((link, _)) = self.all_entries(&links).next() {
            return Some(format!("{ip} is already on {}", link.name));
        }
        Some(format!("the host {} already answers for {ip}", self.other_holder().ok()??))
    }

    /// Sends one probe, and returns the hardware address of another host that answers for the address.
    ///
    /// # Errors
    /// If the probe cannot be sent.
    pub fn other_holder(&self) -> Result<Option<String>, String> {
        let links = self.links()?;
        let link = self.choose(&links)?;
        link.problem().map_or(Ok(()), Err)?;
        system::other_holder(&links, link, self.subnet.ip).map_err(|error| system::explain(&error))
    }

    /// The interface of an IPv6 link-local address.
    fn zone(&self) -> Option<&str> {
        self.interface.as_deref().filter(|_| self.subnet.ip.is_ipv6() && self.subnet.is_link_local())
    }

    /// The file in which one kind of fact about this address is cached.
    fn cache_file(&self, prefix: &str) -> PathBuf {
        let zone = self.zone().map_or(String::new(), |name| format!("%{}", file_name(name)));
        run_directory().join("hastmon").join(format!("{prefix}{}{zone}", self.subnet.ip))
    }

    /// The current interfaces and their addresses.
    fn links(&self) -> Result<Vec<Link>, String> {
        system::links(self.subnet.ip).map_err(|error| describe_error("cannot list the interfaces", &error))
    }

    /// The interface for the address.
    fn choose<'a>(&self, links: &'a [Link]) -> Result<&'a Link, String> {
        if let Some(name) = &self.interface {
            return system::find(links, name).ok_or_else(|| {
                let all: Vec<&str> = links.iter().map(|link| link.name.as_str()).take(MAX_LISTED).collect();
                format!("there is no interface {name}; this host has: {}", all.join(", "))
            });
        }
        let is_any_carried = links.iter().any(|link| !link.is_loopback && self.has_host_address(link));
        let fits = |link: &Link| if is_any_carried { self.has_host_address(link) } else { self.is_covered(link) };
        let near = || links.iter().filter(|link| !link.is_loopback && fits(link));
        // If two interfaces are in the subnet, prefer one that works.
        near().find(|link| link.problem().is_none()).or_else(|| near().next()).ok_or_else(|| {
            format!(
                "no interface has an address of its own in {}; this host has: {}; give the host an address in that subnet, or name the interface: address {} eth0",
                self.subnet.network(),
                subnets(links),
                self.subnet
            )
        })
    }

    /// Whether one of the host's own addresses on `link` provides the route to the subnet.
    fn has_host_address(&self, link: &Link) -> bool {
        link.addresses.iter().any(|assigned| {
            assigned.ip != self.subnet.ip && assigned.is_floating != Some(true) && self.subnet.contains(assigned.ip)
        })
    }

    /// Whether the address lies in a wider subnet of the host's own, as 192.0.2.10/32 does in 192.0.2.1/24.
    fn is_covered(&self, link: &Link) -> bool {
        let own = link
            .addresses
            .iter()
            .filter(|assigned| assigned.ip != self.subnet.ip && assigned.is_floating != Some(true));
        own.filter(|assigned| assigned.prefix > 0)
            .any(|assigned| Subnet { ip: assigned.ip, prefix: assigned.prefix }.contains(self.subnet.ip))
    }

    /// The prefix length that the address needs on an interface. On loopback, a shorter prefix would make the whole
    /// subnet local.
    fn prefix_on(&self, link: &Link) -> u8 {
        let has_route = self.has_host_address(link) || self.interface.is_none() && self.is_covered(link);
        if link.is_loopback || has_route { self.subnet.max_prefix() } else { self.subnet.prefix }
    }

    /// The occurrences of the floating address. An address that is the host's own is excluded, so it is never removed.
    fn floating_entries<'a>(&'a self, links: &'a [Link]) -> impl Iterator<Item = (&'a Link, &'a AssignedAddress)> {
        self.all_entries(links).filter(|(link, assigned)| self.why_own(link, assigned).is_none())
    }

    /// All occurrences of the IP address. A link-local address on another interface is another address.
    fn all_entries<'a>(&self, links: &'a [Link]) -> impl Iterator<Item = (&'a Link, &'a AssignedAddress)> {
        let ip = self.subnet.ip;
        let links =
            self.zone().map_or(links, |name| system::find(links, name).map(std::slice::from_ref).unwrap_or_default());
        links.iter().flat_map(move |link| {
            link.addresses.iter().filter(move |h| h.ip == ip).map(move |assigned| (link, assigned))
        })
    }

    /// Why the address does not work as assigned, if it does not. The state of the link is not considered.
    fn fault(&self, link: &Link, assigned: &AssignedAddress) -> Option<String> {
        let (ip, name) = (self.subnet.ip, &link.name);
        if assigned.is_duplicate {
            return Some(format!("{ip} on {name} is not usable: another host had the address when it was added"));
        }
        if assigned.is_tentative {
            return Some(format!("{ip} on {name} is not usable yet: duplicate address detection is still running"));
        }
        (assigned.prefix > self.prefix_on(link)).then(|| {
            let network = self.subnet.network();
            format!("{ip} on {name} cannot reach its clients: {name} has lost its own address in {network}")
        })
    }

    /// Why an assigned address is the host's own, if it is. Such an address cannot float: other nodes would duplicate
    /// it, and removing it would cut the host off.
    fn why_own(&self, link: &Link, assigned: &AssignedAddress) -> Option<String> {
        let (ip, name) = (self.subnet.ip, &link.name);
        if assigned.is_leased && assigned.is_floating != Some(true) {
            return Some(format!(
                "{ip} is this host's own address: {name} got it from DHCP or a router; choose an unused address"
            ));
        }
        // The only address in its subnet is how the host is reached. hastmon adds such an address only on a named
        // interface, where its mark identifies it if the kernel keeps marks.
        let is_ours = assigned.is_floating.unwrap_or(self.interface.is_some());
        let is_own =
            !is_ours && !link.is_loopback && assigned.prefix < self.subnet.max_prefix() && !self.has_host_address(link);
        is_own.then(|| {
            format!(
                "{ip} is this host's own address: {name} has no other address in {}; choose an unused address, or remove it from the network \
                 configuration of this host and from {name}",
                self.subnet.network()
            )
        })
    }

    fn refuse_own(&self, links: &[Link]) -> Result<(), String> {
        self.all_entries(links).find_map(|(link, assigned)| self.why_own(link, assigned)).map_or(Ok(()), Err)
    }
}

/// A trigger that fires when a link of this host changes, which may make an address startable or not.
#[cfg(target_os = "linux")]
#[must_use]
pub fn watch_links() -> Option<Trigger> {
    let is_unchanged = |changes: &OwnedFd| !system::may_concern(changes, IpAddr::from([0; 4]));
    Some(Trigger::readable(system::changes_of_links().ok()?, is_unchanged))
}

/// Link changes cannot be watched on this system.
#[cfg(not(target_os = "linux"))]
#[must_use]
pub const fn watch_links() -> Option<crate::watch::Trigger> {
    None
}

/// The address with these 4 or 16 bytes.
fn ip_from(bytes: &[u8]) -> Option<IpAddr> {
    <[u8; 4]>::try_from(bytes).map(IpAddr::from).or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

fn describe_error(what: &str, error: &io::Error) -> String {
    format!("{what}: {}", system::explain(error))
}

impl Part for Address {
    fn check(&self) -> Result<(), String> {
        self.subnet.check()?;
        if self.interface.is_none() && self.subnet.ip.is_ipv6() && self.subnet.is_link_local() {
            return Err(format!(
                "every interface has this subnet, so name the interface: address {} eth0",
                self.subnet
            ));
        }
        system::check_permission()?;
        let links = self.links()?;
        self.refuse_own(&links)?;
        self.choose(&links)?.problem().map_or(Ok(()), Err)
    }

    fn warning(&self) -> Option<String> {
        let which = self.subnet.reserved_as()?;
        let links = self.links().ok()?;
        let link = self.choose(&links).ok().filter(|link| !link.is_loopback && !link.is_point_to_point)?;
        Some(format!(
            "{} is the {which} address of its subnet, so other hosts on {} may not reach it; check the prefix length, or choose another address",
            self.subnet, link.name
        ))
    }

    /// `status` repeats an announcement that is lost here. There is no probe for another host with the address, because
    /// that would delay the clients.
    fn start(&self) -> Result<(), String> {
        let links = self.links()?;
        let link = self.assign(&links)?;
        match system::announce(link, self.subnet.ip) {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                Err(describe_error(&format!("cannot announce the address on {}", link.name), &error))
            }
            _ => Ok(()),
        }
    }

    /// Removes the address from every interface, whatever its prefix, because a network manager may have added it again
    /// differently.
    fn stop(&self, _within: Duration) -> Result<(), String> {
        let links = self.links()?;
        self.floating_entries(&links).try_for_each(|(link, assigned)| {
            let what = format!("cannot remove the address from {}", link.name);
            system::remove(link, assigned).map_err(|error| describe_error(&what, &error))
        })?;
        // Success rests on the same evidence as `status`: the kernel no longer lists the address.
        let links = self.links()?;
        let left = self.floating_entries(&links).next().map(|(link, _)| link.name.clone());
        left.map_or(Ok(()), |name| {
            Err(format!(
                "{} is still on {name} after its removal: check whether a network manager adds it",
                self.subnet.ip
            ))
        })
    }

    /// Other systems need a program for this. The hook reports a failure.
    #[cfg(target_os = "linux")]
    fn cut_off(&self, _is_late: bool) {
        let _ = self.stop(Duration::ZERO);
    }

    fn stops_instantly(&self) -> bool {
        true
    }

    /// Also repeats the announcement of a recently added address.
    fn status(&self) -> PartState {
        self.current_state().unwrap_or_else(PartState::Unclear)
    }

    /// Explains why the address counts as stopped although it is on this host.
    fn exit_reason(&self) -> Option<String> {
        self.refuse_own(&self.links().ok()?).err()
    }

    #[cfg(target_os = "linux")]
    fn watch(&self, runs: bool) -> Watch {
        let Ok(changes) = system::changes(self.subnet.ip) else { return Watch::default() };
        let address = self.clone();
        let hardware = runs.then(|| self.working_hardware()).flatten();
        let is_first = Cell::new(true);
        let is_unchanged = move |changes: &OwnedFd| {
            let concerns = system::may_concern(changes, address.subnet.ip) || is_first.replace(false);
            !concerns
                || if runs { hardware.is_some() && address.working_hardware() == hardware } else { address.is_absent() }
        };
        // A recently added address needs regular checks, which repeat its announcement.
        let check_interval = if !runs || self.is_settled() { WATCHED_CHECK_INTERVAL } else { SETTLING_CHECK_INTERVAL };
        Watch { triggers: vec![Trigger::readable(changes, is_unchanged)], check_interval }
    }
}

impl Address {
    /// Adds the address unless it already works, and returns its interface. Does not announce it.
    fn assign<'a>(&self, links: &'a [Link]) -> Result<&'a Link, String> {
        self.subnet.check()?;
        self.refuse_own(links)?;
        let link = self.choose(links)?;
        if let Some(problem) = link.problem() {
            return Err(problem);
        }
        let (good, bad): (Vec<_>, Vec<_>) = self
            .floating_entries(links)
            .partition(|(found_on, assigned)| found_on.name == link.name && self.fault(link, assigned).is_none());
        let remove = |(found_on, assigned): (&Link, &AssignedAddress)| {
            let what = format!("cannot remove the address from {}", found_on.name);
            system::remove(found_on, assigned).map_err(|error| describe_error(&what, &error))
        };
        // Remove bad copies first: a broken one blocks adding a new one, and one on another interface would also
        // answer.
        bad.into_iter().try_for_each(remove)?;
        if good.is_empty() {
            system::add(link, self.subnet.ip, self.prefix_on(link), self.label.as_deref())
                .map_err(|error| describe_error(&format!("cannot add the address to {}", link.name), &error))?;
        }
        Ok(link)
    }

    /// Whether the interface's hardware address changed within the announcement period, as that of a bond can. The
    /// neighbours would go on sending to the old one.
    fn has_new_hardware(&self, link: &Link) -> bool {
        let file = self.cache_file("announced-");
        let hardware = link.hardware_address();
        if std::fs::read_to_string(&file).is_ok_and(|known| known == hardware) {
            return cached_probe(&file).is_some();
        }
        // If the file cannot be written, every check announces the address.
        let _ = file.parent().map(std::fs::create_dir_all);
        let _ = std::fs::write(&file, hardware);
        true
    }

    /// The interface on which the address works, and its entries there; `None` if it is not assigned.
    ///
    /// # Errors
    /// If it is assigned but does not work.
    fn locate<'a>(&'a self, links: &'a [Link]) -> Result<Option<(&'a Link, Vec<&'a AssignedAddress>)>, String> {
        if self.floating_entries(links).next().is_none() {
            return Ok(None);
        }
        let link = self.choose(links)?;
        let mut here = Vec::new();
        for (found_on, assigned) in self.floating_entries(links) {
            if found_on.name != link.name {
                return Err(format!("{} is on {}, but belongs on {}", self.subnet.ip, found_on.name, link.name));
            }
            here.push(assigned);
        }
        if let Some(problem) = link.problem() {
            return Err(problem);
        }
        let faults: Vec<String> = here.iter().filter_map(|assigned| self.fault(link, assigned)).collect();
        match faults.first().filter(|_| faults.len() == here.len()) {
            Some(fault) => Err(fault.clone()),
            None => Ok(Some((link, here))),
        }
    }

    fn current_state(&self) -> Result<PartState, String> {
        let links = self.links()?;
        let Some((link, here)) = self.locate(&links)? else { return Ok(PartState::Stopped) };
        let recently_added = is_recent(&here);
        if self.has_new_hardware(link) || recently_added {
            // If this announcement is lost, the next check repeats it.
            let _ = system::announce(link, self.subnet.ip);
        }
        let cache_file = self.cache_file("asked-");
        let other = match cached_probe(&cache_file).filter(|_| !recently_added) {
            Some(answer) => Some(answer).filter(|other| !other.is_empty()),
            None => {
                let other = system::other_holder(&links, link, self.subnet.ip)
                    .map_err(|error| describe_error("cannot check whether another host has the address", &error))?;
                // If the result cannot be cached, every check probes again.
                let _ = cache_file.parent().map(std::fs::create_dir_all);
                let _ = std::fs::write(&cache_file, other.as_deref().unwrap_or_default());
                other
            }
        };
        other.map_or(Ok(PartState::Running), |other| {
            Ok(PartState::Degraded(format!(
                "{} is on another host, too, and clients may reach that one: {other} answers for it on {}",
                self.subnet.ip, link.name
            )))
        })
    }

    /// The hardware address of the interface, if the address is assigned and works. Sends nothing on the network.
    #[cfg(target_os = "linux")]
    fn working_hardware(&self) -> Option<String> {
        Some(self.locate(&self.links().ok()?).ok()??.0.hardware_address())
    }

    #[cfg(target_os = "linux")]
    fn is_absent(&self) -> bool {
        self.links().is_ok_and(|links| self.floating_entries(&links).next().is_none())
    }

    #[cfg(target_os = "linux")]
    fn is_settled(&self) -> bool {
        let links = self.links().unwrap_or_default();
        matches!(self.locate(&links), Ok(Some((link, here))) if !is_recent(&here) && !self.has_new_hardware(link))
    }
}

/// The cached result of a probe within the last minute: the other host that answered for the address, or an empty
/// string for none.
fn cached_probe(cache_file: &Path) -> Option<String> {
    let age = std::fs::metadata(cache_file).and_then(|cache_file| cache_file.modified()).ok()?.elapsed().ok()?;
    // Allow some slack, because a check that runs once a minute may come slightly early.
    (age < ANNOUNCE_PERIOD - ANNOUNCE_PERIOD / 10).then(|| std::fs::read_to_string(cache_file).ok()).flatten()
}

/// Whether the address was added so recently that it is still being announced.
fn is_recent(here: &[&AssignedAddress]) -> bool {
    here.iter().filter_map(|assigned| assigned.age).any(|age| age < ANNOUNCE_PERIOD)
}

/// The subnets of a host, for a message.
fn subnets(links: &[Link]) -> String {
    let own =
        links.iter().filter(|link| !link.is_loopback).flat_map(|link| link.addresses.iter().map(move |h| (link, h)));
    let all: BTreeSet<String> = own
        .map(|(link, assigned)| (link, Subnet { ip: assigned.ip, prefix: assigned.prefix }))
        .filter(|(_, subnet)| !subnet.is_link_local())
        .map(|(link, subnet)| format!("{} {}", link.name, subnet.network()))
        .collect();
    if all.is_empty() {
        return "none".to_owned();
    }
    let more = all.len().saturating_sub(MAX_LISTED);
    let named: Vec<String> = all.into_iter().take(MAX_LISTED).collect();
    if more == 0 { named.join(", ") } else { format!("{} and {more} more", named.join(", ")) }
}
