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

/// The state of a save that hastmon has requested.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Save {
    Running,
    Done,
    /// The next attempt is due at this time.
    Failed(Duration),
    /// The server does not let hastmon use `BGSAVE`.
    Disabled,
}

pub(super) struct Keeper {
    pub(super) storage: Storage,
    kept: KeptData,
    save: Option<Save>,
    pub(super) is_set_aside: bool,
    may_have_unfinished: bool,
}

impl Keeper {
    pub(super) fn new(storage: Storage) -> Self {
        let kept = KeptData::new(storage.kept_directory());
        Self { storage, kept, save: None, is_set_aside: false, may_have_unfinished: true }
    }

    /// Call this whenever the data may have changed.
    pub(super) const fn forget_save(&mut self) {
        (self.save, self.is_set_aside) = (None, false);
    }

    /// Begins a background save, or checks on it.
    pub(super) fn save(&mut self, client: &mut Client, info: &Info) -> Result<Save, Error> {
        self.save.take_if(|save| matches!(save, Save::Failed(until) if now() >= *until));
        let save = match self.save {
            None | Some(Save::Running) if info.is_saving() => return Ok(Save::Running),
            None if info.is_as_loaded() && self.storage.owns_snapshot() => Save::Done,
            None => match client.call(&["BGSAVE"]) {
                Ok(_) => Save::Running,
                Err(error) if error.is_disabled() => Save::Disabled,
                Err(Error::Refused(_)) if client.info()?.is_saving() => return Ok(Save::Running),
                Err(Error::Refused(_)) => Save::Failed(now() + RETRY_PAUSE),
                Err(error) => return Err(error),
            },
            Some(Save::Running) if info.text("rdb_last_bgsave_status") == "ok" => Save::Done,
            Some(Save::Running) => Save::Failed(now() + RETRY_PAUSE),
            Some(save) => save,
        };
        Ok(*self.save.insert(save))
    }

    /// Whether the data can be set aside. A snapshot is smaller than the memory that it is made from.
    pub(super) fn has_room(&mut self, info: &Info) -> bool {
        let kept = &mut self.kept;
        match self.save {
            Some(Save::Failed(until)) if now() < until => false,
            Some(Save::Running | Save::Done | Save::Disabled) => true,
            _ => self.storage.act(move || Ok(kept.has_room(info.number("used_memory")))) == Ok(true),
        }
    }

    /// Works towards a kept snapshot of the data, and returns whether there is one. After a failure there is no room.
    pub(super) fn set_aside(&mut self, ground: Ground, client: &mut Client, info: &Info) -> Result<bool, String> {
        let save = self.save(client, info)?;
        if !self.is_set_aside && matches!(save, Save::Done | Save::Disabled) {
            self.keep_files(ground, info).inspect_err(|_| self.save = Some(Save::Failed(now() + RETRY_PAUSE)))?;
        }
        Ok(self.is_set_aside)
    }

    /// Keeps the files as they are. Hard links suffice, because the server replaces its files by renaming.
    pub(super) fn keep_files(&mut self, ground: Ground, info: &Info) -> Result<(), String> {
        let (storage, kept, is_saved) = (&self.storage, &mut self.kept, self.save == Some(Save::Done));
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
