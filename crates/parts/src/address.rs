//! A floating IP address, at which clients reach the service on whichever node runs it. This file chooses the interface
//! and decides whether the address works there. The system-specific code is in `linux` and `ifconfig`.

#[cfg(target_os = "linux")]
use std::cell::Cell;
use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
#[cfg(target_os = "linux")]
use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::Duration;

use crate::names::run_directory;
#[cfg(target_os = "linux")]
use crate::watch::{ENOUGH_FOR, NOT_YET, Sign, Watch};
use crate::{Part, State};
use link::{Held, Link};
use subnet::Subnet;

#[cfg(not(target_os = "linux"))]
mod ifconfig;
mod link;
#[cfg(target_os = "linux")]
mod linux;
#[cfg(any(test, not(target_os = "linux")))]
mod listing;
mod subnet;

#[cfg(not(target_os = "linux"))]
use ifconfig as system;
#[cfg(target_os = "linux")]
use linux as system;

/// For this long after it was added, an address is announced again at each status check, for switches and clients that
/// missed the first announcement. Missing a minute of them indicates another fault, and neighbours refresh their caches
/// after about this long anyway.
const YOUNG: Duration = Duration::from_secs(60);

/// The maximum number of subnets or interfaces listed in a message. A container host has hundreds.
const MOST_NAMED: usize = 10;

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
}

/// Why the interface with this address cannot carry traffic, as far as the host can see.
pub fn trouble_of(own: IpAddr) -> Option<String> {
    let links = system::links(own).ok()?;
    links.iter().find(|link| link.held.iter().any(|held| held.ip == own))?.trouble()
}

/// A reason if no interface except loopback can carry traffic of the same IP version as `like`.
pub fn trouble_of_all(like: IpAddr) -> Option<String> {
    let links = system::links(like).ok()?;
    // A tunnel stays up when the cable below it is pulled, so tunnels count only on a host that has nothing else.
    let has_other = links.iter().any(|link| !link.is_loopback && !link.is_point_to_point);
    let counts = |link: &Link| !(link.is_loopback || link.is_point_to_point && has_other);
    let outside = links.iter().filter(|link| counts(link) && !link.held.is_empty());
    let troubles = outside.map(Link::trouble).collect::<Option<Vec<_>>>()?;
    Some(troubles.into_iter().next().unwrap_or_else(|| "no interface has an address".to_string()))
}

impl Address {
    /// Takes the address, its subnet's prefix length and optionally the interface. They are validated later, by
    /// `check`.
    pub fn new(address: IpAddr, prefix: u8, interface: Option<String>) -> Self {
        Self { subnet: Subnet { ip: address, prefix }, interface }
    }

    /// Why nothing gets through the interface that this address belongs on. `None` also if there is no such interface.
    pub fn link_trouble(&self) -> Option<String> {
        self.choose(&self.links().ok()?).ok()?.trouble()
    }

    /// The current interfaces and their addresses.
    fn links(&self) -> Result<Vec<Link>, String> {
        system::links(self.subnet.ip).map_err(|error| told("cannot look at the interfaces", &error))
    }

    /// The interface for the address.
    fn choose<'a>(&self, links: &'a [Link]) -> Result<&'a Link, String> {
        if let Some(name) = &self.interface {
            return system::find(links, name).ok_or_else(|| {
                let all: Vec<&str> = links.iter().map(|link| link.name.as_str()).take(MOST_NAMED).collect();
                format!("there is no interface {name}; there are: {}", all.join(", "))
            });
        }
        let is_any_carried = links.iter().any(|link| !link.is_loopback && self.is_carried(link));
        let fits = |link: &Link| if is_any_carried { self.is_carried(link) } else { self.is_covered(link) };
        let near = || links.iter().filter(|link| !link.is_loopback && fits(link));
        // If two interfaces are in the subnet, prefer one that works.
        near().find(|link| link.trouble().is_none()).or_else(|| near().next()).ok_or_else(|| {
            format!(
                "no interface has an address of its own in {}; there are: {}; give the host one, or name the interface: address {} eth0",
                self.subnet.network(),
                subnets(links),
                self.subnet
            )
        })
    }

    /// Whether one of the host's own addresses on `link` provides the route to the subnet.
    fn is_carried(&self, link: &Link) -> bool {
        link.held
            .iter()
            .any(|held| held.ip != self.subnet.ip && held.is_floating != Some(true) && self.subnet.contains(held.ip))
    }

    /// Whether the address lies in a wider subnet of the host's own, as 192.0.2.10/32 does in 192.0.2.1/24.
    fn is_covered(&self, link: &Link) -> bool {
        let own = link.held.iter().filter(|held| held.ip != self.subnet.ip && held.is_floating != Some(true));
        own.filter(|held| held.prefix > 0)
            .any(|held| Subnet { ip: held.ip, prefix: held.prefix }.contains(self.subnet.ip))
    }

    /// The prefix length that the address needs on an interface. On loopback, a shorter prefix would make the whole
    /// subnet local.
    fn prefix_on(&self, link: &Link) -> u8 {
        let has_route = self.is_carried(link) || self.interface.is_none() && self.is_covered(link);
        if link.is_loopback || has_route { self.subnet.longest() } else { self.subnet.prefix }
    }

    /// The occurrences of the floating address. An address that is the host's own is excluded, so it is never removed.
    fn held<'a>(&'a self, links: &'a [Link]) -> impl Iterator<Item = (&'a Link, &'a Held)> {
        self.all(links).filter(|(link, held)| self.why_own(link, held).is_none())
    }

    /// All occurrences of the IP address, on all interfaces.
    fn all<'a>(&self, links: &'a [Link]) -> impl Iterator<Item = (&'a Link, &'a Held)> {
        let ip = self.subnet.ip;
        links.iter().flat_map(move |link| link.held.iter().filter(move |h| h.ip == ip).map(move |held| (link, held)))
    }

    /// Why the address does not work as assigned, if it does not. The state of the link is not considered.
    fn fault(&self, link: &Link, held: &Held) -> Option<String> {
        let (ip, name) = (self.subnet.ip, &link.name);
        if held.is_duplicate {
            return Some(format!("{ip} on {name} is not used: another host had it when it came"));
        }
        if held.is_tentative {
            return Some(format!("{ip} on {name} is not used yet: the system still asks whether another host has it"));
        }
        (held.prefix > self.prefix_on(link)).then(|| {
            let network = self.subnet.network();
            format!("{ip} on {name} has no way to its clients: {name} has lost its own address in {network}")
        })
    }

    /// Why an assigned address is the host's own, if it is. Such an address cannot float: other nodes would duplicate
    /// it, and removing it would cut the host off.
    fn why_own(&self, link: &Link, held: &Held) -> Option<String> {
        let (ip, name) = (self.subnet.ip, &link.name);
        if held.is_leased && held.is_floating != Some(true) {
            return Some(format!(
                "{ip} is this host's own: {name} has it from DHCP or a router; choose one that no host has"
            ));
        }
        // The only address in its subnet is how the host is reached. hastmon adds such an address only on a named
        // interface, where its mark identifies it if the kernel keeps marks.
        let is_ours = held.is_floating.unwrap_or(self.interface.is_some());
        let is_own = !is_ours && !link.is_loopback && held.prefix < self.subnet.longest() && !self.is_carried(link);
        is_own.then(|| {
            format!(
                "{ip} is this host's own: {name} has no other address in {}; choose one that no host has, or take it out of the network \
                 configuration of this host and away from {name}",
                self.subnet.network()
            )
        })
    }

    fn refuse_own(&self, links: &[Link]) -> Result<(), String> {
        self.all(links).find_map(|(link, held)| self.why_own(link, held)).map_or(Ok(()), Err)
    }
}

/// A trigger that fires when a link of this host changes, which may make an address startable or not.
#[cfg(target_os = "linux")]
#[must_use]
pub fn watch_links() -> Option<Sign> {
    let holds = |changes: &OwnedFd| !system::may_concern(changes, IpAddr::from([0; 4]));
    Some(Sign::readable(system::changes_of_links().ok()?, holds))
}

/// Link changes cannot be watched on this system.
#[cfg(not(target_os = "linux"))]
#[must_use]
pub const fn watch_links() -> Option<crate::watch::Sign> {
    None
}

fn told(what: &str, error: &io::Error) -> String {
    format!("{what}: {}", system::explain(error))
}

impl Part for Address {
    fn check(&self) -> Result<(), String> {
        self.subnet.check()?;
        if self.interface.is_none() && self.subnet.ip.is_ipv6() && self.subnet.is_of_each_link() {
            return Err(format!("each link has this subnet, so name the interface: address {} eth0", self.subnet));
        }
        system::check_permission()?;
        let links = self.links()?;
        self.refuse_own(&links)?;
        self.choose(&links)?.trouble().map_or(Ok(()), Err)
    }

    fn doubt(&self) -> Option<String> {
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
        self.subnet.check()?;
        let links = self.links()?;
        self.refuse_own(&links)?;
        let link = self.choose(&links)?;
        if let Some(trouble) = link.trouble() {
            return Err(trouble);
        }
        let (good, bad): (Vec<_>, Vec<_>) =
            self.held(&links).partition(|(place, held)| place.name == link.name && self.fault(link, held).is_none());
        let remove = |(place, held): (&Link, &Held)| {
            let what = format!("cannot take it away from {}", place.name);
            system::remove(place, held).map_err(|error| told(&what, &error))
        };
        // Remove bad copies first: a broken one blocks adding a new one, and one on another interface would also
        // answer.
        bad.into_iter().try_for_each(remove)?;
        if good.is_empty() {
            system::add(link, self.subnet.ip, self.prefix_on(link))
                .map_err(|error| told(&format!("cannot add it to {}", link.name), &error))?;
        }
        match system::announce(link, self.subnet.ip) {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                Err(told(&format!("cannot announce it on {}", link.name), &error))
            }
            _ => Ok(()),
        }
    }

    /// Removes the address from every interface, whatever its prefix, because a network manager may have added it again
    /// differently.
    fn stop(&self, _within: Duration) -> Result<(), String> {
        let links = self.links()?;
        self.held(&links).try_for_each(|(link, held)| {
            let what = format!("cannot take it away from {}", link.name);
            system::remove(link, held).map_err(|error| told(&what, &error))
        })?;
        // Success rests on the same evidence as `status`: the kernel no longer lists the address.
        let links = self.links()?;
        let left = self.held(&links).next().map(|(link, _)| link.name.clone());
        left.map_or(Ok(()), |name| {
            Err(format!(
                "{} is still on {name} after its removal: check whether a network manager adds it",
                self.subnet.ip
            ))
        })
    }

    fn ends_at_once(&self) -> bool {
        true
    }

    /// Also repeats the announcement of a recently added address.
    fn status(&self) -> State {
        self.look().unwrap_or_else(State::Unclear)
    }

    /// Explains why the address counts as stopped although it is on this host.
    fn last_words(&self) -> Option<String> {
        self.refuse_own(&self.links().ok()?).err()
    }

    #[cfg(target_os = "linux")]
    fn watch(&self, runs: bool) -> Watch {
        let Ok(changes) = system::changes(self.subnet.ip) else { return Watch::default() };
        let address = self.clone();
        let is_first = Cell::new(true);
        let holds = move |changes: &OwnedFd| {
            let concerns = system::may_concern(changes, address.subnet.ip) || is_first.replace(false);
            !concerns || if runs { address.is_in_place() } else { address.is_nowhere() }
        };
        // A recently added address needs regular checks, which repeat its announcement.
        let enough_for = if !runs || self.is_settled() { ENOUGH_FOR } else { NOT_YET };
        Watch { signs: vec![Sign::readable(changes, holds)], enough_for }
    }
}

impl Address {
    /// The interface on which the address works, and its entries there; `None` if it is not assigned.
    ///
    /// # Errors
    /// If it is assigned but does not work.
    fn place<'a>(&'a self, links: &'a [Link]) -> Result<Option<(&'a Link, Vec<&'a Held>)>, String> {
        if self.held(links).next().is_none() {
            return Ok(None);
        }
        let link = self.choose(links)?;
        let mut here = Vec::new();
        for (place, held) in self.held(links) {
            if place.name != link.name {
                return Err(format!("{} is on {}, and belongs on {}", self.subnet.ip, place.name, link.name));
            }
            here.push(held);
        }
        if let Some(trouble) = link.trouble() {
            return Err(trouble);
        }
        let faults: Vec<String> = here.iter().filter_map(|held| self.fault(link, held)).collect();
        match faults.first().filter(|_| faults.len() == here.len()) {
            Some(fault) => Err(fault.clone()),
            None => Ok(Some((link, here))),
        }
    }

    fn look(&self) -> Result<State, String> {
        let links = self.links()?;
        let Some((link, here)) = self.place(&links)? else { return Ok(State::Stopped) };
        let is_young = is_young(&here);
        if is_young {
            // If this announcement is lost, the next check repeats it.
            let _ = system::announce(link, self.subnet.ip);
        }
        let note = run_directory().join("hastmon").join(format!("asked-{}", self.subnet.ip));
        let other = match last_answer(&note).filter(|_| !is_young) {
            Some(answer) => Some(answer).filter(|other| !other.is_empty()),
            None => {
                let other = system::other_holder(&links, link, self.subnet.ip)
                    .map_err(|error| told("cannot ask whether another host has it", &error))?;
                // If the result cannot be cached, every check probes again.
                let _ = note.parent().map(std::fs::create_dir_all);
                let _ = std::fs::write(&note, other.as_deref().unwrap_or_default());
                other
            }
        };
        other.map_or(Ok(State::Runs), |other| {
            Ok(State::Troubled(format!(
                "{} is on another host, too, and clients may reach that one: {other} answers for it on {}",
                self.subnet.ip, link.name
            )))
        })
    }

    /// Whether the address is assigned and works. Sends nothing on the network.
    #[cfg(target_os = "linux")]
    fn is_in_place(&self) -> bool {
        self.links().is_ok_and(|links| self.place(&links).is_ok_and(|place| place.is_some()))
    }

    #[cfg(target_os = "linux")]
    fn is_nowhere(&self) -> bool {
        self.links().is_ok_and(|links| self.held(&links).next().is_none())
    }

    #[cfg(target_os = "linux")]
    fn is_settled(&self) -> bool {
        let links = self.links().unwrap_or_default();
        matches!(self.place(&links), Ok(Some((_, here))) if !is_young(&here))
    }
}

/// The cached result of a probe within the last minute: the other host that answered for the address, or an empty
/// string for none.
fn last_answer(note: &Path) -> Option<String> {
    let age = std::fs::metadata(note).and_then(|note| note.modified()).ok()?.elapsed().ok()?;
    // Allow some slack, because a check that runs once a minute may come slightly early.
    (age < YOUNG - YOUNG / 10).then(|| std::fs::read_to_string(note).ok()).flatten()
}

/// Whether the address was added so recently that it is still being announced.
fn is_young(here: &[&Held]) -> bool {
    here.iter().filter_map(|held| held.age).any(|age| age < YOUNG)
}

/// The subnets of a host, for a message.
fn subnets(links: &[Link]) -> String {
    let own = links.iter().filter(|link| !link.is_loopback).flat_map(|link| link.held.iter().map(move |h| (link, h)));
    let all: BTreeSet<String> = own
        .map(|(link, held)| (link, Subnet { ip: held.ip, prefix: held.prefix }))
        .filter(|(_, subnet)| !subnet.is_of_each_link())
        .map(|(link, subnet)| format!("{} {}", link.name, subnet.network()))
        .collect();
    if all.is_empty() {
        return "none".to_owned();
    }
    let more = all.len().saturating_sub(MOST_NAMED);
    let named: Vec<String> = all.into_iter().take(MOST_NAMED).collect();
    if more == 0 { named.join(", ") } else { format!("{} and {more} more", named.join(", ")) }
}
