//! The directories that a task has created, and that no client has written to. A task can remove no others.

use std::fs;
use std::path::{Path, PathBuf};

use super::{contents, tree};
use crate::hold::Hold;
use crate::instance::Instance;
use crate::side::Entry;
use crate::{control, files};

/// The permission to remove the work of a task. It cannot be made from a path, only from the task's record.
pub(crate) struct Created {
    data: PathBuf,
    /// The directories whose content is removed. Each may be a mount point or a link.
    emptied: Vec<PathBuf>,
    /// The directories that are removed themselves. A link in their place is not followed.
    removed: Vec<PathBuf>,
    /// The major version whose directories in the tablespaces belong to the task.
    new_major: Option<u32>,
}

impl Created {
    /// The backup that a restore has fetched. It has a fixed place among hastmon's own files.
    pub(crate) fn by_restore(instance: &Instance) -> Self {
        let data = instance.path(Entry::Restored);
        Self { emptied: vec![data.clone()], removed: Vec::new(), data, new_major: None }
    }

    /// The directory in which a server check tests the next start. It holds no data.
    pub(crate) fn by_start_test(instance: &Instance) -> Self {
        let data = instance.path(Entry::StartTest);
        Self { emptied: Vec::new(), removed: vec![data.clone()], data, new_major: None }
    }

    /// The directories of an unfinished upgrade, unless they have been put to use since. The record of a command that was
    /// interrupted can be months old.
    pub(crate) fn by_upgrade(old: &Instance) -> Result<Option<Self>, String> {
        let record = files::read_text(&old.path(Entry::UpgradeTarget))?;
        let Some(data) = record.lines().next().map(PathBuf::from) else { return Ok(None) };
        let target = old.moved_to(&data, &old.config_file());
        // The task's servers have private access rules, except for one that the command of --before-start runs.
        let last_start = files::read_text(&data.join("postmaster.opts"))?;
        let has_served = !last_start.is_empty()
            && !last_start.contains(Entry::PrivateRules.name())
            && !Hold::is_exclusive(&old.marks());
        let is_managed = target.data == old.data || files::read(&control::copy_file(&target))?.is_some();
        if has_served || is_managed {
            return Ok(None);
        }
        let new_major = target.major().filter(|new| old.major().is_some_and(|old| old != *new));
        Ok(Some(Self { data, emptied: record.lines().map(PathBuf::from).collect(), removed: Vec::new(), new_major }))
    }

    pub(crate) fn data(&self) -> &Path {
        &self.data
    }

    pub(crate) fn remove(self) -> Result<(), String> {
        if let Some(major) = self.new_major {
            for link in files::list(&self.data.join("pg_tblspc"))? {
                contents::versions_in(&link, major)?.iter().try_for_each(|path| tree::remove(path))?;
            }
        }
        for directory in &self.emptied {
            tree::list(directory)?.iter().try_for_each(|path| tree::remove(path))?;
        }
        // Debian's tools take even an empty directory of settings for a server. The directory may be a mount point.
        self.emptied
            .iter()
            .filter(|directory| **directory != self.data)
            .for_each(|directory| _ = fs::remove_dir(directory));
        self.removed.iter().try_for_each(|directory| tree::remove(directory))
    }
}
