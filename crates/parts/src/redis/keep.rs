//! Saves a server's memory before the server is ended, and sets its data aside before that is replaced.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use hastmon_replica::{Ground, Kept};

use super::client::{Client, Error, Info};
use super::storage::Storage;
use crate::files;
use crate::kept::{KeptData, Worth};
use crate::program::now;

/// The pause after a failed attempt. The server itself waits as long before it repeats a save.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// The state of the save of the server's present data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum Save {
    /// No save has been requested.
    #[default]
    Due,
    /// The requested save runs, or an earlier one that must end first.
    Running,
    Done,
    /// The save or the setting aside has failed, and is due again after a pause.
    Failed,
    /// The server does not let hastmon use `BGSAVE`.
    Disabled,
}

pub(super) struct Keeper {
    pub(super) storage: Storage,
    kept: KeptData,
    save: Save,
    retry_at: Duration,
    pub(super) is_set_aside: bool,
    may_have_unfinished: bool,
}

impl Keeper {
    pub(super) fn new(storage: Storage) -> Self {
        let kept = KeptData::new(storage.kept_directory());
        Self {
            storage,
            kept,
            save: Save::Due,
            retry_at: Duration::ZERO,
            is_set_aside: false,
            may_have_unfinished: true,
        }
    }

    /// Call this whenever the data may have changed.
    pub(super) const fn forget_save(&mut self) {
        (self.save, self.is_set_aside) = (Save::Due, false);
    }

    fn fail(&mut self) {
        (self.save, self.retry_at) = (Save::Failed, now() + RETRY_PAUSE);
    }

    /// Finds out what has become of the save.
    pub(super) fn check_save(&mut self, info: &Info) -> Save {
        match self.save {
            Save::Failed if now() >= self.retry_at => self.save = Save::Due,
            Save::Running if info.is_saving() => {}
            Save::Running if info.text("rdb_last_bgsave_status") == "ok" => self.save = Save::Done,
            Save::Running => self.fail(),
            _ => {}
        }
        match self.save {
            Save::Due if info.is_saving() => Save::Running,
            Save::Due if info.is_as_loaded() && self.storage.owns_snapshot() => Save::Done,
            save => save,
        }
    }

    pub(super) fn begin_save(&mut self, client: &mut Client) -> Result<(), Error> {
        match client.call(&["BGSAVE"]) {
            Ok(_) => self.save = Save::Running,
            Err(error) if error.is_disabled() => self.save = Save::Disabled,
            Err(Error::Refused(_)) if client.info()?.is_saving() => {}
            Err(Error::Refused(_)) => self.fail(),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Whether the data can be set aside. A snapshot is smaller than the memory that it is made from.
    pub(super) fn has_room(&mut self, info: &Info) -> bool {
        let kept = &mut self.kept;
        match self.save {
            Save::Failed => false,
            Save::Running | Save::Done | Save::Disabled => true,
            Save::Due => self.storage.act(move || Ok(kept.has_room(info.number("used_memory")))) == Ok(true),
        }
    }

    /// Sets the data aside. After a failure there is no room.
    pub(super) fn set_aside(&mut self, ground: Ground, info: &Info) -> Result<(), String> {
        self.keep_files(ground, info).inspect_err(|_| self.fail())
    }

    /// Keeps the files as they are. Hard links suffice, because the server replaces its files by renaming.
    pub(super) fn keep_files(&mut self, ground: Ground, info: &Info) -> Result<(), String> {
        let is_saved = self.check_save(info) == Save::Done;
        let (storage, kept) = (&self.storage, &mut self.kept);
        let worth = if ground.is_lossless() { Worth::Redundant } else { Worth::MaybeUnique };
        let what = if is_saved { format!("replaced data, {} keys", info.keys()) } else { "replaced data files".into() };
        self.may_have_unfinished = true;
        storage.act(move || {
            let paths = if is_saved { vec![storage.snapshot.clone()] } else { storage.all() };
            if paths.is_empty() {
                return Ok(());
            }
            let is_unused = |entry: &PathBuf| fs::read_dir(entry).is_ok_and(|mut names| names.next().is_none());
            let unused = kept.unfinished().pop().filter(is_unused);
            let entry = unused.map_or_else(|| kept.create(worth, &what, info.number("used_memory")), Ok)?;
            let link = |path: &PathBuf| fs::hard_link(path, entry.join(path.file_name().unwrap_or_default()));
            let linked = paths.iter().try_for_each(link).and_then(|()| files::sync_directory(&entry));
            linked.map_err(|error| format!("cannot keep the data in {}: {error}", entry.display()))
        })?;
        self.is_set_aside = true;
        Ok(())
    }

    /// Bounds and lists the kept data. `works` says that this node has a working copy.
    pub(super) fn maintain(&mut self, works: bool) -> Vec<Kept> {
        let (kept, unfinished) = (&mut self.kept, &mut self.may_have_unfinished);
        let work = move || {
            *unfinished = *unfinished && !(works && kept.finish().is_ok());
            Ok(kept.maintain())
        };
        self.storage.act(work).unwrap_or_default()
    }
}
