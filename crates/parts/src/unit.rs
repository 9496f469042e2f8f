//! A unit of the service manager: of systemd on Linux, of rc.d on FreeBSD. hastmon alone starts and stops it, with nothing that an administrator has
//! to set up.
//!
//! - `systemd`: what is done with a unit, and `family` what systemd tells of it
//! - `drop_in`: what keeps everybody else from starting it
//! - `containers`: the containers of a unit, and `environment` how their engine is called
//! - `dependencies`: other units that start it or that it starts
//! - `rc`: the same for a service of rc.d
//! - `command`: runs the programs of both

use crate::Part;

mod command;
#[cfg(target_os = "linux")]
mod containers;
#[cfg(target_os = "linux")]
mod dependencies;
#[cfg(target_os = "linux")]
mod drop_in;
#[cfg(target_os = "linux")]
mod environment;
#[cfg(target_os = "linux")]
mod family;
// Compiled for the tests of Linux, too: they try it on a stand-in for service(8).
#[cfg(any(test, not(target_os = "linux")))]
mod rc;
#[cfg(test)]
mod stand_in;
#[cfg(target_os = "linux")]
mod systemd;

#[cfg(not(target_os = "linux"))]
use rc::Rc as Manager;
#[cfg(target_os = "linux")]
use systemd::Systemd as Manager;

/// A unit of the service manager, as `systemctl` or `service` takes it: `nginx`, `nginx@1`, `web.target`. Whoever tries to start it otherwise than by
/// this resource is led there. `siblings`: all units of the resource.
#[must_use]
pub fn new(name: String, resource: String, siblings: Vec<String>) -> impl Part {
    Manager::new(name, resource, siblings)
}

/// The units that a daemon guards.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Claims {
    /// Identifies the daemon. A host may run several, and each releases only its own units.
    pub owner: String,
    /// Whether units without a recorded owner are this daemon's. Earlier releases record none.
    pub takes_unowned: bool,
    /// Pairs of a resource and a unit.
    pub units: Vec<(String, String)>,
    /// Resources whose former units another node may still guard.
    pub disputed: Vec<String>,
    /// Whether the other nodes have had time to connect, so that `disputed` is complete.
    pub peers_heard: bool,
}

/// An outcome of [`upkeep`]. After each but the first, it has to be called again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Upkeep {
    /// This unit has left the configuration, and anybody may start it again.
    Released(String),
    /// This unit has left the configuration, and stays guarded for this reason.
    Kept(String, String),
    /// A unit has left the configuration, and the other nodes have not been heard yet.
    TooEarly,
    /// With the reason.
    Failed(String),
}

/// Whether [`upkeep`] may have work on this host. Only units of systemd are guarded.
#[must_use]
pub fn needs_upkeep() -> bool {
    cfg!(target_os = "linux") && crate::names::run_directory().join("systemd/system").is_dir()
}

/// Updates the guards of the claimed units, and releases stopped units that nobody claims any more.
#[cfg(target_os = "linux")]
#[must_use]
pub fn upkeep(claims: &Claims) -> Vec<Upkeep> {
    Manager::new(String::new(), String::new(), Vec::new()).upkeep(claims)
}

/// Services of rc.d are not guarded, so there is nothing to update or release.
#[cfg(not(target_os = "linux"))]
#[must_use]
pub fn upkeep(_claims: &Claims) -> Vec<Upkeep> {
    Vec::new()
}
