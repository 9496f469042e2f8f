//! The work on one node behind `hastmonctl postgresql`. Each task is prepared and checked beside the running server, and
//! carried out once that has stopped. All functions block, and the programs write to the operator's terminal.

mod detach;
mod private;
mod restore;
#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests;
mod upgrade;

use hastmon_part::store::kept::size_of;
use hastmon_replica::Progress;

use super::hold::Hold;
use super::side::Entry;
use super::{Postgresql, debian, files, processes};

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
        /// A shell command to run on the new data before its first start.
        before_start: Option<String>,
    },
    /// Run the server without hastmon.
    Detach,
}

/// A task that is ready to be carried out.
pub struct Prepared {
    /// The consequences that the operator has to confirm.
    pub warning: String,
    /// The backup is not of the database that the other nodes have.
    pub is_other_database: bool,
}

impl Postgresql {
    /// Does all of a task that is possible while the database runs. It first removes what any earlier task has left.
    ///
    /// # Errors
    /// If the task cannot work. Nothing has changed then.
    pub fn prepare(&self, task: &Task) -> Result<Prepared, String> {
        self.instance()?.create_directories(matches!(task, Task::Restore(_)))?;
        self.act(|instance| restore::abandon(instance).and_then(|()| upgrade::abandon(instance)))?;
        let only = |warning| Prepared { warning, is_other_database: false };
        self.act(|instance| match task {
            Task::Restore(command) => restore::prepare(instance, command)
                .map(|(warning, is_other_database)| Prepared { warning, is_other_database }),
            Task::Upgrade { new, link, .. } => {
                upgrade::prepare(instance, &upgrade::locate(instance, new)?, *link).map(only)
            }
            Task::Detach => detach::prepare(instance).map(only),
        })
    }

    /// Returns a function that measures how far a restore has come. The backup is taken to be as large as the present data.
    ///
    /// # Errors
    /// If the data directory cannot be examined.
    pub fn restore_meter(&self) -> Result<impl Fn() -> Progress + use<>, String> {
        let instance = self.instance()?;
        let (path, present) = (instance.path(super::side::Entry::Restored), size_of(&instance.data));
        Ok(move || {
            let done = size_of(&path);
            Progress::bytes(done, if done < present { present } else { 0 })
        })
    }

    /// Removes what a task has created, and makes the old data usable again unless it has been set aside.
    ///
    /// # Errors
    /// If a process does not end, or a file cannot be changed.
    pub fn take_back(&self, task: &Task) -> Result<(), String> {
        self.act(|instance| match task {
            Task::Restore(_) => restore::abandon(instance),
            Task::Upgrade { .. } => upgrade::abandon(instance),
            Task::Detach => detach::take_back(instance),
        })
    }

    /// Keeps hastmon from starting the server until [`release`](Self::release). Unless it `may_stop` the server, it does not
    /// touch it at all. `progress` follows the word "while".
    ///
    /// # Errors
    /// If the mark cannot be written.
    pub fn hold(&self, may_stop: bool, progress: &str) -> Result<(), String> {
        self.act(|instance| Hold::write(instance, may_stop, progress))
    }

    /// Ends a [`hold`](Self::hold). The directory of an upgrade may get clients from now on, so nothing removes it any more.
    ///
    /// # Errors
    /// If a mark cannot be removed.
    pub fn release(&self) -> Result<(), String> {
        self.act(|instance| {
            // The package's removal would otherwise advise starting the outdated data.
            let replaced = instance.debian_directory().filter(|_| instance.path(Entry::UpgradeTarget).exists());
            replaced.map(|config| files::replace(&config.join("start.conf"), debian::UPGRADED_START)).transpose()?;
            [Entry::UpgradeTarget, Entry::Hold].iter().try_for_each(|mark| files::remove(&instance.path(*mark)))?;
            let _ = hastmon_sys::files::sync_directory(&instance.side);
            Ok(())
        })
    }

    /// Whether a [`hold`](Self::hold) is known to be in effect.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.act(|instance| Ok(instance.marks().hold.is_present())) == Ok(true)
    }

    /// Whether the server is detached.
    #[must_use]
    pub fn is_detached(&self) -> bool {
        self.instance().is_ok_and(|instance| instance.path(Entry::Detached).exists())
    }

    /// Whether no process uses the data.
    #[must_use]
    pub fn is_down(&self) -> bool {
        self.act(processes::of_server).is_ok_and(|all| all.is_empty())
    }

    /// Carries out a prepared task, or finishes an interrupted restore or detach. The server must be down and held, and no
    /// other node may be able to take over.
    ///
    /// # Errors
    /// If the task has failed. The other nodes still have the old data.
    pub fn carry_out(&self, task: &Task) -> Result<(), String> {
        match task {
            Task::Restore(_) => self.act(restore::install),
            Task::Upgrade { new, link, before_start } => {
                self.act(|old| upgrade::convert(old, &upgrade::locate(old, new)?, *link, before_start.as_deref()))
            }
            Task::Detach => detach::carry_out(&self.instance()?),
        }
    }

    /// Creates the empty directory and the configuration with which a standby clones an upgraded primary. With
    /// `is_dry_run`, it only checks that it could.
    ///
    /// # Errors
    /// If the programs are missing, or the directory is in use.
    pub fn prepare_upgraded_standby(&self, new: &Self, is_dry_run: bool) -> Result<(), String> {
        self.act(|old| {
            let new = upgrade::locate(old, new)?;
            upgrade::abandon(old)?;
            upgrade::create_directories(old, &new)?;
            if is_dry_run { upgrade::abandon(old) } else { Ok(()) }
        })
    }
}
