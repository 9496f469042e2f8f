//! The interface through which hastmon uses every kind of replicated part.

use std::path::PathBuf;
use std::time::Duration;

use hastmon_replica::Replica;
use hastmon_sys::{poll, program};

use super::disk::DiskWatch;
use super::replica::ReplicaSetup;
use crate::Part;
use crate::process::Launcher;

/// A large server needs this long to save its data.
pub const SHUTDOWN_TIME: Duration = Duration::from_secs(300);

/// Waits for a server that was asked to shut down.
pub fn await_shutdown(is_gone: impl FnMut() -> Result<bool, String>) -> Result<(), String> {
    let is_gone = poll::try_until(program::now() + SHUTDOWN_TIME, Duration::from_millis(50), is_gone)?;
    if is_gone { Ok(()) } else { Err(format!("it has not shut down within {} s", SHUTDOWN_TIME.as_secs())) }
}

/// One line of a replicated part. An error is a sentence, as for a [`Part`].
pub trait Plugin {
    /// Builds the part that promotes and demotes the copy. This must not start a program, wait, or touch a disk.
    ///
    /// # Errors
    /// If the line can never be used on this host.
    fn hooks(&self, resource: &str, node: &str, launcher: Launcher) -> Result<Box<dyn Part>, String>;

    /// Builds the replica. The caller can ask `disk` while a step is stuck.
    ///
    /// # Errors
    /// If the line can never be used on this host.
    fn replica(&self, setup: ReplicaSetup, disk: DiskWatch) -> Result<Box<dyn Replica>, String>;

    /// The duties of the process that runs the replica.
    fn supervision(&self) -> Supervision;

    /// Whether the copy is a sound primary according to the kernel alone, for a store that runs there.
    fn is_sound_primary(&self) -> bool {
        false
    }

    /// For `check` and `apply`: tests the server settings among the options against this node's server.
    ///
    /// # Errors
    /// If one is invalid, or would have no effect.
    fn check_settings(&self) -> Result<(), String> {
        Ok(())
    }

    /// For `check`: the changes that hastmon will make on this node, each as a phrase that follows "will".
    fn planned_changes(&self) -> Vec<String> {
        Vec::new()
    }

    /// For `check`: options that are worth knowing before the first start.
    fn hints(&self) -> Vec<String> {
        Vec::new()
    }

    /// For `check`: the names of the server that hastmon launches outside its usual unit.
    fn server_programs(&self) -> &'static [&'static str] {
        &[]
    }

    /// For the removal of the package: shuts the standby's server down cleanly, after the daemon has exited.
    ///
    /// # Errors
    /// If the server still runs.
    fn shut_down(&self, _resource: &str, _node: &str, _launcher: Launcher) -> Result<(), String> {
        Ok(())
    }

    /// For `apply`: why a copy that is in use could not continue if its line had the path `to`.
    fn move_fault(&self, to: &str) -> Option<String>;

    /// For `setup`: how to begin with this part.
    fn advice(&self) -> Advice;

    /// For `setup --deploy`: examines this host, and changes nothing.
    ///
    /// # Errors
    /// If the data cannot be examined.
    fn survey(&self, daemon_runs: bool) -> Result<Survey, String>;

    /// For `setup --deploy`: renames data whose [`Contents`] show no sign of use.
    ///
    /// # Errors
    /// If the data may be in use, or a step fails.
    fn set_unused_aside(&self) -> Result<(), String> {
        Err("this part cannot tell whether its data is unused".to_owned())
    }
}

/// The duties of the process that runs a replica, besides taking its steps.
#[derive(Clone, Copy, Debug, Default)]
pub struct Supervision {
    /// Reports are sent in place of a stuck step, from the disk watch and [`Plugin::is_sound_primary`].
    pub covers_stuck_steps: bool,
    /// The copy is stopped if the host shuts down, because nothing else would stop it cleanly.
    pub ends_with_host: bool,
}

/// How a first configuration uses a part.
#[derive(Clone, Copy, Debug)]
pub struct Advice {
    /// The part stores the files of another service, and serves no clients itself.
    pub is_storage: bool,
    /// The operator's steps before the first start, without a full stop. Empty if there are none.
    pub preparation: &'static str,
    /// The first start needs `hastmonctl replica init`.
    pub needs_init: bool,
}

/// The facts about a part on a host that is being set up.
#[derive(Clone, Debug)]
pub struct Survey {
    /// The TCP port to try on the other data nodes.
    pub port: Option<u16>,
    /// Why other hosts could not replicate from this one.
    pub obstacle: Option<String>,
    /// The data, if the deployment must choose among the hosts' copies.
    pub contents: Option<Contents>,
}

/// The contents of a data directory, before hastmon runs on a host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Contents {
    /// The number that all copies of one database share; `None` without a database.
    pub database: Option<u64>,
    /// Why the database must be kept; `None` only if it is certainly unused, or absent.
    pub use_sign: Option<String>,
    /// The database is a standby, or hastmon has managed it. A host that was cloned from an image has neither sign.
    pub is_replica: bool,
    /// The major version of the data, or else of the newest programs.
    pub major: Option<u32>,
    /// The major versions of all installed programs.
    pub programs: Vec<u32>,
    /// The configuration file if it is outside the data directory, so that a clone does not bring it.
    pub outer_config: Option<PathBuf>,
    /// The first start replaces unused data, so nothing is set aside before. `database` is then a number of this host's own
    /// for data that is in use and that hastmon has never managed, and otherwise `None`.
    pub is_replaced_if_unused: bool,
    /// The name and the series of a server that can be cloned only within its series.
    pub series: Option<String>,
    /// The place of the data, if that is not the path of the part's line.
    pub place: Option<String>,
}
