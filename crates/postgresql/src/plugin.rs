//! Connects the `postgresql` line to the rest of hastmon.

use std::path::Path;

use hastmon_part::Part;
use hastmon_part::process::Launcher;
use hastmon_part::store::disk::DiskWatch;
use hastmon_part::store::plugin::{Advice, Plugin, Supervision, Survey, await_shutdown};
use hastmon_part::store::replica::ReplicaSetup;
use hastmon_replica::Replica;

use super::processes::Postmaster;
use super::{Postgresql, PostgresqlReplica, files};

/// A `postgresql` line.
pub struct PostgresqlPlugin<'a> {
    /// The data directory.
    /// The path in the line.
    pub path: &'a str,
    /// The options of the line.
    pub options: &'a [(String, String)],
}

impl PostgresqlPlugin<'_> {
    fn server(&self) -> Postgresql {
        Postgresql::new(self.path, self.options)
    }
}

impl Plugin for PostgresqlPlugin<'_> {
    fn hooks(&self, _: &str, _: &str, _: Launcher) -> Result<Box<dyn Part>, String> {
        Ok(Box::new(self.server()))
    }

    fn replica(&self, setup: ReplicaSetup, disk: DiskWatch) -> Result<Box<dyn Replica>, String> {
        Ok(Box::new(PostgresqlReplica::new(self.server(), setup).with_disk_watch(disk)))
    }

    fn supervision(&self) -> Supervision {
        Supervision { covers_stuck_steps: true, ends_with_host: false }
    }

    fn check_settings(&self) -> Result<(), String> {
        self.server().check_settings()
    }

    fn planned_changes(&self) -> Vec<String> {
        self.server().planned_changes()
    }

    fn move_fault(&self, to: &str) -> Option<String> {
        let from = self.path;
        let real = |path: &str| Path::new(path).canonicalize().ok();
        if from == to || real(to).is_some_and(|to| real(from) == Some(to)) {
            return None;
        }
        let ours = system_identifier(Path::new(from))?;
        let why = match system_identifier(Path::new(to)) {
            None if !Path::new(to).is_dir() => {
                "does not exist. Correct the path, or if the primary was upgraded, run hastmonctl postgresql upgrade there"
            }
            Some(theirs) if theirs != ours => "holds another database. Correct the path",
            // After a failover, an undo would return the new primary to a directory without the latest writes.
            _ => "is not a change that apply can undo. Move the data of one standby at a time, with hastmonctl reload",
        };
        Some(format!("the data is in {from}, and the new directory {to} {why}"))
    }

    fn server_programs(&self) -> &'static [&'static str] {
        &["postgres"]
    }

    fn shut_down(&self, _: &str, _: &str, _: Launcher) -> Result<(), String> {
        let server = self.server();
        if server.is_detached() || !Path::new(self.path).exists() {
            return Ok(());
        }
        server.act(|instance| Ok(Postmaster::find(instance).inspect(Postmaster::shut_down)))?;
        await_shutdown(|| server.act(|instance| Ok(Postmaster::find(instance).is_none())))
    }

    fn advice(&self) -> Advice {
        let preparation = "Keep the database on one node. On the others, stop PostgreSQL and empty its data directory";
        Advice { is_storage: false, preparation, needs_init: false }
    }

    fn survey(&self, has_daemon: bool) -> Result<Survey, String> {
        if !has_daemon && self.server().is_detached() {
            return Err(format!(
                "the database was detached from a cluster. First run there: hastmonctl detach --undo {}",
                self.path
            ));
        }
        self.server().survey()
    }

    fn set_unused_aside(&self) -> Result<(), String> {
        self.server().set_unused_aside().map(drop)
    }
}

/// The number that all copies of one database share. `None` if the data directory has no readable database.
fn system_identifier(directory: &Path) -> Option<u64> {
    let control = files::read(&directory.join("global/pg_control")).ok()??;
    control.first_chunk().copied().map(u64::from_ne_bytes)
}
