//! The work on one node behind `hastmonctl postgresql`. Each task is prepared and checked beside the running server, and
//! carried out once that has stopped. All functions block, and the programs write to the operator's terminal.

mod detach;
mod restore;
mod upgrade;

use std::process::{Command, Stdio};

use super::instance::Instance;
use super::side::Entry;
use super::{Postgresql, files, processes};

/// A task that ends the present history of the database.
#[derive(Clone, Debug)]
pub enum Task {
    /// Replace the data with the backup that this shell command writes to `$PGDATA`.
    Restore(String),
    /// Convert the data for another major version.
    Upgrade {
        /// The server with the new directory and programs.
        new: Postgresql,
        /// Share the files with the old directory instead of copying them.
        link: bool,
    },
    /// Run the server without hastmon.
    Detach,
}

impl Postgresql {
    /// Does all of a task that is possible while the database runs. Returns what the operator has to confirm.
    ///
    /// # Errors
    /// If the task cannot work. Nothing has changed then.
    pub fn prepare(&self, task: &Task) -> Result<String, String> {
        self.act(|instance| match task {
            Task::Restore(command) => restore::prepare(instance, command),
            Task::Upgrade { new, link } => upgrade::prepare(instance, &upgrade::locate(instance, new)?, *link),
            Task::Detach => detach::prepare(instance),
        })
    }

    /// Removes what [`prepare`](Self::prepare) has created.
    ///
    /// # Errors
    /// If a file cannot be removed.
    pub fn abandon(&self, task: &Task) -> Result<(), String> {
        self.act(|instance| match task {
            Task::Restore(_) => restore::abandon(instance),
            Task::Upgrade { new, .. } => upgrade::abandon(&upgrade::locate(instance, new)?),
            Task::Detach => Ok(()),
        })
    }

    /// Whether no process uses the data.
    #[must_use]
    pub fn is_down(&self) -> bool {
        self.act(processes::of_server).is_ok_and(|all| all.is_empty())
    }

    /// Carries out a prepared task. The server must be down, and no other node may be able to take over.
    ///
    /// # Errors
    /// If the task has failed. The other nodes still have the old data.
    pub fn carry_out(&self, task: &Task) -> Result<(), String> {
        match task {
            Task::Restore(_) => self.act(restore::install),
            Task::Upgrade { new, link } => self.act(|old| upgrade::convert(old, &upgrade::locate(old, new)?, *link)),
            Task::Detach => detach::carry_out(&self.instance()?),
        }
    }

    /// Creates the empty directory and the configuration with which a standby clones an upgraded primary.
    ///
    /// # Errors
    /// If the programs are missing, or the directory is in use.
    pub fn prepare_upgraded_standby(&self, new: &Self) -> Result<(), String> {
        self.act(|old| upgrade::create_directories(old, &upgrade::locate(old, new)?))
    }
}

fn run(what: &str, command: &mut Command) -> Result<(), String> {
    let status = command.stdin(Stdio::null()).status().map_err(|error| format!("cannot run {what}: {error}"))?;
    if status.success() { Ok(()) } else { Err(format!("{what} has ended with {status}")) }
}

/// The arguments for a server that runs beside the real one. Only its user can reach it, it waits for no standby, and it
/// touches neither the archive nor a publisher.
fn private_settings(real: &Instance, major: Option<u32>) -> Result<Vec<String>, String> {
    let rules = real.path(Entry::PrivateRules);
    files::replace_unsynced(&rules, "local all all trust\n")?;
    let fixed = [
        "--listen_addresses=",
        "--unix_socket_permissions=0700",
        "--synchronous_standby_names=",
        "--archive_command=",
        "--max_logical_replication_workers=0",
        "--shared_buffers=128MB",
        "--huge_pages=off",
        "--logging_collector=off",
        "--ssl=off",
        if major > Some(14) { "--archive_library=" } else { "--stats_temp_directory=pg_stat_tmp" },
    ];
    let paths = [
        format!("--hba_file={}", rules.display()),
        format!("--unix_socket_directories={}", real.side.display()),
        format!("--external_pid_file={}", real.path(Entry::PrivatePid).display()),
    ];
    // The data may need these, such as `shared_preload_libraries`. Later arguments override them.
    let shared =
        real.settings().filter(|(name, _)| *name != "restore_command").map(|(name, value)| format!("--{name}={value}"));
    Ok(shared.chain(fixed.map(String::from)).chain(paths).collect())
}
