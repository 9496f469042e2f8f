//! A service manager unit as a part: systemd on Linux, rc.d on FreeBSD. Only hastmon starts and stops it, and the
//! administrator has nothing to set up for that.
//!
//! - `systemd`: the operations on a unit; `family`: the state that systemd reports
//! - `drop_in`: prevents others from starting the unit
//! - `environment`: the variables of a unit
//! - `dependencies`: other units that start it or that it starts
//! - `timers`: the times at which persistent timers last ran
//! - `migrate`: converts stored formats
//! - `rc`: the operations on an rc.d service

use hastmon_config as config;
use hastmon_part::Part;

#[cfg(target_os = "linux")]
use crate::machine;

#[cfg(target_os = "linux")]
mod dependencies;
#[cfg(target_os = "linux")]
pub(crate) mod drop_in;
#[cfg(target_os = "linux")]
pub(crate) mod environment;
#[cfg(target_os = "linux")]
pub(crate) mod family;
#[cfg(target_os = "linux")]
mod footprint;
#[cfg(target_os = "linux")]
mod migrate;
// Also compiled for tests on Linux, which use a mock service(8).
#[cfg(test)]
pub(crate) mod mock_programs;
#[cfg(any(test, not(target_os = "linux")))]
mod rc;
#[cfg(target_os = "linux")]
pub(crate) mod systemd;
pub mod timers;

#[cfg(not(target_os = "linux"))]
use rc::RcService as Manager;
#[cfg(target_os = "linux")]
use systemd::Systemd as Manager;

/// A unit of the service manager, as `systemctl` or `service` takes it: `nginx`, `nginx@1`, `web.target`. Whoever tries
/// to start it otherwise than by this resource is led there. `parts`: all parts of the resource.
#[must_use]
pub fn new(name: String, resource: String, parts: &[config::Part]) -> Box<dyn Part> {
    let unit_name =
        |part: &config::Part| if let config::Part::Unit(name) = part.plain() { Some(name.clone()) } else { None };
    let siblings = parts.iter().filter_map(unit_name).collect();
    #[cfg(target_os = "linux")]
    if let Some(machine) = machine::Machine::of_unit(&name) {
        let directories = parts.iter().filter(|part| part.has_files()).cloned().collect();
        let unit = Manager::new(name, resource.clone(), siblings);
        return Box::new(machine::part::MachineUnit { unit, machine, resource, directories });
    }
    Box::new(Manager::new(name, resource, siblings))
}

/// The variables that a unit and its environment files set on this host. Empty if they cannot be read in time.
#[cfg(target_os = "linux")]
pub fn variables(name: &str, within: std::time::Duration) -> Vec<(String, String)> {
    let arguments = ["show", "--property=Id,Environment,EnvironmentFiles", "--", name];
    let Ok(ran) = hastmon_sys::systemctl::run(&arguments, Some(within)) else { return Vec::new() };
    let units = family::UnitProperties::parse(&ran.output);
    units.iter().flat_map(|unit| environment::declared_variables(unit).unwrap_or_default()).collect()
}

/// The units that a daemon guards.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Claims {
    /// Identifies the daemon. A host may run several, and each releases only its own units.
    pub owner: String,
    /// Whether units without a recorded owner are this daemon's. A worker guards a unit before its owner is recorded.
    pub takes_unowned: bool,
    /// Pairs of a resource and a unit.
    pub units: Vec<(String, String)>,
    /// Resources whose former units another node may still guard.
    pub disputed: Vec<String>,
    /// Whether the other nodes have had time to connect, so that `disputed` is complete.
    pub peers_heard: bool,
}

/// An outcome of [`upkeep`]. After any outcome except `Released`, it must be called again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Upkeep {
    /// This unit has left the configuration, and anybody may start it again.
    Released(String),
    /// This unit has left the configuration, and stays guarded for this reason.
    Kept(String, String),
    /// A unit has left the configuration, but the other nodes have not had time to connect yet.
    TooEarly,
    /// The upkeep failed, for this reason.
    Failed(String),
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
