//! Many addresses as one part. One by one, each would list all the others and wait for its own duplicate probe, so
//! that hundreds would exceed the time limits of `status` and `kill`.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use super::link::Link;
use super::{Address, describe_error, is_recent, system};
use crate::{Part, PartState};

/// Addresses that are started, stopped and checked together. Only the first is probed for a duplicate on another host.
#[derive(Clone, Debug)]
pub struct ManyAddresses(pub Vec<Address>);

/// The addresses of one IP version, with one listing of the interfaces.
type Family<'a> = (Vec<&'a Address>, Vec<Link>);

impl ManyAddresses {
    fn families(&self) -> Result<Vec<Family<'_>>, String> {
        let (v4, v6): (Vec<_>, Vec<_>) = self.0.iter().partition(|address| address.subnet.ip.is_ipv4());
        [v4, v6].into_iter().filter_map(|all| Some(all.first()?.links().map(|links| (all, links)))).collect()
    }

    fn current_state(&self) -> Result<PartState, String> {
        let mut missing = Vec::new();
        for (addresses, links) in self.families()? {
            let (mut due, mut has_changed) = (Vec::new(), BTreeMap::new());
            for address in addresses {
                let Some((link, here)) = address.locate(&links)? else {
                    missing.push(address.subnet.ip);
                    continue;
                };
                if *has_changed.entry(&link.name).or_insert_with(|| address.has_new_hardware(link)) || is_recent(&here)
                {
                    due.push((link, address.subnet.ip));
                }
            }
            // If an announcement is lost, the next check repeats it.
            let _ = system::announce_all(&due);
        }
        match (missing.first(), self.0.first()) {
            (None, Some(first)) => first.current_state(),
            (Some(ip), _) if missing.len() < self.0.len() => {
                Err(format!("{} of {} addresses are missing, such as {ip}", missing.len(), self.0.len()))
            }
            _ => Ok(PartState::Stopped),
        }
    }
}

impl Part for ManyAddresses {
    fn check(&self) -> Result<(), String> {
        self.0.iter().try_for_each(Address::check)
    }

    fn start(&self) -> Result<(), String> {
        for (addresses, links) in self.families()? {
            let mut added = Vec::new();
            for address in addresses {
                let ip = address.subnet.ip;
                added.push((address.assign(&links).map_err(|why| format!("{ip}: {why}"))?, ip));
            }
            if let Err(error) = system::announce_all(&added)
                && error.kind() == io::ErrorKind::PermissionDenied
            {
                return Err(describe_error("cannot announce the addresses", &error));
            }
        }
        Ok(())
    }

    fn stop(&self, within: Duration) -> Result<(), String> {
        for (addresses, links) in self.families()? {
            // A link-local address is removed below, from its own interface only.
            let global = addresses.into_iter().filter(|address| address.zone().is_none());
            let by_ip: BTreeMap<_, _> = global.map(|address| (address.subnet.ip, address)).collect();
            for link in &links {
                // The kernel lists secondary addresses last. Removing them first keeps the rest of the listing true.
                for assigned in link.addresses.iter().rev() {
                    if by_ip.get(&assigned.ip).is_some_and(|address| address.why_own(link, assigned).is_none()) {
                        // A failure is retried and reported below.
                        let _ = system::remove(link, assigned);
                    }
                }
            }
        }
        for (addresses, links) in self.families()? {
            let mut left = addresses.into_iter().filter(|address| address.floating_entries(&links).next().is_some());
            left.try_for_each(|address| address.stop(within).map_err(|why| format!("{}: {why}", address.subnet.ip)))?;
        }
        Ok(())
    }

    /// Other systems need a program for this. The hook reports a failure.
    #[cfg(target_os = "linux")]
    fn cut_off(&self, _is_late: bool) {
        let _ = self.stop(Duration::ZERO);
    }

    fn stops_instantly(&self) -> bool {
        true
    }

    fn status(&self) -> PartState {
        self.current_state().unwrap_or_else(PartState::Unclear)
    }
}
