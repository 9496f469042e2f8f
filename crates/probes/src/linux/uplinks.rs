//! Follows an interface down to its network cards. A bridge has a carrier while any port has one, also that of a guest,
//! and a VLAN or macvlan shows the carrier of the interface below it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use nix::net::if_::InterfaceFlags;

/// The names that systemd-nspawn, LXC, Docker, libvirt and others give to the ports of their guests begin with these.
const GUEST_PREFIXES: [&str; 6] = ["vb-", "ve-", "vz-", "veth", "vnet", "tap"];
/// LXC and libvirt begin the MAC address of a guest's port with this, whatever its name.
const GUEST_ADDRESS: &str = "fe:";

/// The interfaces that this process has seen with an uplink. A card that is removed leaves no trace in its bridge.
static CONNECTED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

fn directory(link: &str) -> PathBuf {
    Path::new("/sys/class/net").join(link)
}

/// The interfaces directly below this one, without the ports of guests. `None` if it has never had any.
fn uplinks(link: &str) -> Option<Vec<String>> {
    let entries = fs::read_dir(directory(link)).into_iter().flatten().flatten();
    let mut lower: Vec<String> =
        entries.filter_map(|entry| Some(entry.file_name().to_str()?.strip_prefix("lower_")?.to_owned())).collect();
    lower.sort_unstable();
    if directory(link).join("bridge").exists() {
        let is_card = |port: &String| directory(port).join("device").exists();
        lower.retain(|port| is_card(port) || !GUEST_PREFIXES.iter().any(|prefix| port.starts_with(prefix)));
        // A random address can begin like a guest's, so this sign never removes the last port.
        let address = |port: &String| fs::read_to_string(directory(port).join("address")).unwrap_or_default();
        let is_uplink = |port: &String| is_card(port) || !address(port).starts_with(GUEST_ADDRESS);
        if lower.iter().any(is_uplink) {
            lower.retain(is_uplink);
        } else if !lower.is_empty() {
            // The port may be a guest's, so its removal is no fault.
            return Some(lower);
        }
    }
    let mut connected = CONNECTED.lock().ok()?;
    connected.extend((!lower.is_empty()).then(|| link.to_owned()));
    connected.contains(link).then_some(lower)
}

/// Whether the interface is a bridge that connects only guests.
pub(super) fn is_isolated(link: &str) -> bool {
    directory(link).join("bridge").exists() && uplinks(link).is_none()
}

/// Why the interface carries no traffic to other hosts. The kernel allows no loops between interfaces.
pub(super) fn fault(name: &str, links: &BTreeMap<String, InterfaceFlags>) -> Option<String> {
    let own = match links.get(name) {
        None => "does not exist",
        Some(flags) if !flags.contains(InterfaceFlags::IFF_UP) => "is down",
        Some(flags) if !flags.contains(InterfaceFlags::IFF_LOWER_UP | InterfaceFlags::IFF_RUNNING) => "has no carrier",
        Some(_) => {
            let faults: Vec<String> = uplinks(name)?.iter().map(|lower| fault(lower, links)).collect::<Option<_>>()?;
            let why = if faults.is_empty() { "its last port was removed".to_owned() } else { faults.join(", ") };
            return Some(format!("{name} has no uplink: {why}"));
        }
    };
    Some(format!("{name} {own}"))
}
