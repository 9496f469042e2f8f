//! The addresses on which a database server listens: those of its own configuration, and those at which the cluster's
//! clients expect it.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::net::{IpAddr, Ipv4Addr, ToSocketAddrs as _};
use std::path::{Path, PathBuf};

use hastmon_sys::files::{self, Replace, replace_file};
use rustix::fs::{FlockOperation, StatVfsMountFlags, flock, statvfs};

use crate::address::connections::{addresses_of, interface_addresses};
use crate::names::run_directory;
use crate::store::replica::ReplicaSetup;

/// Redis listens on no more addresses than this. The server checks report a floating address that is left out.
const MAX_ADDRESSES: usize = 16;
/// The addresses at which the containers of Docker and of Podman reach their host by default.
const USUAL_GATEWAYS: [Ipv4Addr; 2] = [Ipv4Addr::new(172, 17, 0, 1), Ipv4Addr::new(10, 89, 0, 1)];
/// The kernel's settings that let a program listen on an address that the host does not have, for IPv4 and IPv6.
const NONLOCAL_BIND: [&str; 2] = ["net/ipv4/ip_nonlocal_bind", "net/ipv6/ip_nonlocal_bind"];

/// The addresses at which the cluster's clients expect a server.
#[derive(Clone, Default)]
pub struct Expected(Vec<String>);

impl Expected {
    /// The addresses that the cluster expects of this node.
    pub fn of(setup: &ReplicaSetup) -> Self {
        Self(setup.service_addresses.iter().map(IpAddr::to_string).chain(setup.own_hosts.iter().cloned()).collect())
    }

    /// Those addresses that the server's `configured` list does not cover. This may look names up.
    pub fn missing_in(&self, configured: &[&str]) -> Vec<IpAddr> {
        let resolve = |host: &str| (host, 0).to_socket_addrs().into_iter().flatten().map(|found| found.ip());
        if configured.contains(&"*") {
            return Vec::new();
        }
        let (mut covered, mut missing) =
            (BTreeSet::from_iter(configured.iter().flat_map(|host| resolve(host))), Vec::new());
        let wildcards: Vec<bool> = covered.iter().filter(|ip| ip.is_unspecified()).map(IpAddr::is_ipv4).collect();
        for address in self.0.iter().flat_map(|host| resolve(host)) {
            // A link-local address needs an interface, which these lists cannot name.
            let is_link_local = matches!(address, IpAddr::V6(ip) if ip.is_unicast_link_local());
            if !is_link_local && !wildcards.contains(&address.is_ipv4()) && covered.insert(address) {
                missing.push(address);
            }
        }
        missing.truncate(MAX_ADDRESSES.saturating_sub(configured.len()));
        missing
    }
}

/// The addresses at which containers reach this host. At boot the engine may not run yet, so they are recorded.
#[must_use]
pub fn container_gateways(state_dir: &Path) -> Vec<IpAddr> {
    let record = state_dir.join("container-gateways");
    let present = addresses_of(|interface| interface == "docker0" || interface.starts_with("podman"));
    if present.is_empty() {
        let recorded = serde_json::from_slice(&files::read(&record).unwrap_or_default());
        return recorded.unwrap_or_else(|_| USUAL_GATEWAYS.map(IpAddr::V4).to_vec());
    }
    // Without the record, the defaults apply at the next boot.
    let _ = serde_json::to_vec(&present).map(|text| replace_file(&record, text, Replace::UNSYNCED));
    present
}

/// While this value exists, a starting server can listen on addresses that the host gets only later. The kernel's setting
/// is then put back, because some programs find the host's addresses by trying to listen on them.
#[derive(Default)]
pub struct NonlocalBind(Option<File>);

impl NonlocalBind {
    /// Changes nothing if the host has all `addresses`. A failure is logged, and the server then reports its effect.
    pub fn allow(addresses: &[IpAddr]) -> Self {
        let is_absent = |ip: &&IpAddr| !ip.is_loopback() && !interface_addresses(**ip).concat().contains(ip);
        let mut permit = Self::default();
        for address in addresses.iter().filter(is_absent) {
            let setting = Self::setting_for(*address);
            if let Err(error) = permit.turn_on(setting) {
                let name = setting.replace('/', ".");
                eprintln!("the server cannot listen on {address} before this host has it: set {name} = 1 ({error})");
            }
        }
        permit
    }

    const fn setting_for(address: IpAddr) -> &'static str {
        let [for_ipv4, for_ipv6] = NONLOCAL_BIND;
        if address.is_ipv4() { for_ipv4 } else { for_ipv6 }
    }

    /// The name of the setting that this address needs, if it is off and read-only, as in some containers.
    pub(crate) fn read_only_setting(address: IpAddr) -> Option<String> {
        let setting = Self::setting_for(address);
        let (file, _) = Self::files_of(setting);
        let is_read_only = statvfs(&file).is_ok_and(|mount| mount.f_flag.contains(StatVfsMountFlags::RDONLY));
        (is_read_only && fs::read(&file).is_ok_and(|value| value == b"0\n")).then(|| setting.replace('/', "."))
    }

    /// The marks of the settings that hastmon has turned on. Each starting server has a shared lock on the directory.
    fn marks() -> PathBuf {
        run_directory().join("hastmon/nonlocal-bind")
    }

    fn files_of(setting: &str) -> (PathBuf, PathBuf) {
        (Path::new("/proc/sys").join(setting), Self::marks().join(setting.replace('/', ".")))
    }

    fn turn_on(&mut self, setting: &str) -> io::Result<()> {
        if self.0.is_none() {
            fs::create_dir_all(Self::marks())?;
            flock(self.0.insert(File::open(Self::marks())?), FlockOperation::LockShared)?;
        }
        let (file, mark) = Self::files_of(setting);
        if fs::read(&file)? == b"0\n" {
            fs::write(mark, "")?;
            fs::write(file, "1")?;
        }
        Ok(())
    }
}

impl Drop for NonlocalBind {
    fn drop(&mut self) {
        // Otherwise the last of the other starts does this.
        if self.0.as_ref().is_some_and(|lock| flock(lock, FlockOperation::NonBlockingLockExclusive).is_ok()) {
            for (file, mark) in NONLOCAL_BIND.map(Self::files_of) {
                let _ = fs::remove_file(mark).and_then(|()| fs::write(file, "0"));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_that_the_configuration_does_not_cover_are_added() {
        let expected = Expected(["10.0.0.9", "fd00::9", "fe80::9", "10.0.0.1", "10.0.0.9"].map(String::from).to_vec());
        let missing =
            |list: &[&str]| expected.missing_in(list).iter().map(IpAddr::to_string).collect::<Vec<_>>().join(" ");
        assert_eq!(missing(&["127.0.0.1"]), "10.0.0.9 fd00::9 10.0.0.1");
        assert_eq!(missing(&["127.0.0.1", "10.0.0.1"]), "10.0.0.9 fd00::9");
        assert_eq!(missing(&["0.0.0.0"]), "fd00::9");
        assert_eq!(missing(&["::"]), "10.0.0.9 10.0.0.1");
        assert_eq!(missing(&["*"]), "");
        assert_eq!(missing(&["127.0.0.1"; MAX_ADDRESSES - 1]), "10.0.0.9");
    }
}
