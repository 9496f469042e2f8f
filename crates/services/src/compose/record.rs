//! The files in /run that describe a stack. Each fact has its own file, because a kill may run beside a status check.

use std::fs;
use std::path::PathBuf;

use hastmon_part::names::{resource_directory, resource_file_name, run_directory};
use hastmon_sys::files::{self, Replace, replace_file};
use serde::Serialize;
use serde::de::DeserializeOwned;

#[derive(Clone, Copy)]
pub(super) enum Fact {
    /// The IDs of the containers, recorded before they start.
    Ids,
    /// The services of the running stack.
    Services,
    /// A start has begun since the last stop or change of role, so no rehearsal may begin.
    Claimed,
    /// The process of the last launcher, with its start time.
    Launcher,
    /// Its errors.
    LauncherOutput,
    /// hastmon has begun to stop the stack, and has not finished.
    Stopping,
    /// The services that somebody has stopped.
    Stops,
    /// The Compose file of the last rehearsal.
    Rehearsal,
    /// How far each container has come in the present start.
    Phases,
    /// Until this monotonic time, a container that exits may only be waiting for another one.
    RetriesUntil,
    /// hastmon controls the stack, so it removes every restart policy that it sees.
    Controlled,
    /// The engine may start a container: a start is under way, or a restart policy is left.
    MayStart,
    /// The Compose file that hastmon has derived for the present start.
    Override,
}

pub(super) struct Record(PathBuf);

impl Record {
    pub(super) fn new(resource: &str, directory: &str) -> Self {
        Self(resource_directory(run_directory(), resource).join(format!("compose{}", resource_file_name(directory))))
    }

    pub(super) fn path(&self, fact: Fact) -> PathBuf {
        self.0.join(match fact {
            Fact::Ids => "ids",
            Fact::Services => "services",
            Fact::Claimed => "claimed",
            Fact::Launcher => "launcher",
            Fact::LauncherOutput => "launcher.log",
            Fact::Stopping => "stopping",
            Fact::Stops => "stops",
            Fact::Rehearsal => "rehearsal.json",
            Fact::Phases => "phases",
            Fact::RetriesUntil => "retries-until",
            Fact::Controlled => "controlled",
            Fact::MayStart => "may-start",
            Fact::Override => "override.json",
        })
    }

    pub(super) fn has(&self, fact: Fact) -> bool {
        self.path(fact).exists()
    }

    pub(super) fn read<T: DeserializeOwned>(&self, fact: Fact) -> Option<T> {
        serde_json::from_slice(&files::read(&self.path(fact)).ok()?).ok()
    }

    pub(super) fn ids(&self) -> Vec<String> {
        self.read(Fact::Ids).unwrap_or_default()
    }

    /// An unchanged fact is not written again, so that a full /run does not disturb a running stack.
    pub(super) fn write(&self, fact: Fact, value: &impl Serialize) -> Result<(), String> {
        let (path, text) = (self.path(fact), serde_json::to_vec(value).map_err(|error| error.to_string())?);
        if files::read(&path).is_ok_and(|old| old == text) {
            return Ok(());
        }
        fs::create_dir_all(&self.0)
            .and_then(|()| replace_file(&path, text, Replace { concurrent: true, ..Replace::UNSYNCED }))
            .map_err(|error| format!("cannot write {}: {error}", path.display()))
    }

    pub(super) fn remove(&self, fact: Fact) -> Result<(), String> {
        let path = self.path(fact);
        if !path.exists() {
            return Ok(());
        }
        files::remove(&path).map_err(|error| format!("cannot remove {}: {error}", path.display()))
    }
}
