//! Saves a server's memory before the server is ended, and sets its data aside before that is replaced.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hastmon_part::store::kept::{KeptData, Worth};
use hastmon_replica::{Approval, Ground, Kept};
use hastmon_sys::files;
use hastmon_sys::program::now;
use rustix::fs::OFlags;

use super::client::{Client, Error, Info};
use super::storage::{Stamp, Storage};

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
    /// The server does not let hastmon use `BGSAVE`, so only its files can be kept.
    Disabled,
}

pub(super) struct Keeper {
    pub(super) storage: Storage,
    kept: KeptData,
    save: Save,
    /// The snapshot from before a request that got no reply in time. The fork of a large server takes that long.
    unanswered: Option<Option<Stamp>>,
    retry_at: Duration,
    /// Why the last attempt to save the data or to set it aside has failed.
    pub(super) error: Option<String>,
    pub(super) is_set_aside: bool,
    may_have_unfinished: bool,
}

const fn worth(ground: Ground) -> Worth {
    if ground.is_lossless() { Worth::Redundant } else { Worth::MaybeUnique }
}

impl Keeper {
    pub(super) fn new(storage: Storage) -> Self {
        Self {
            kept: KeptData::new(storage.kept_directory()),
            storage,
            save: Save::Due,
            unanswered: None,
            retry_at: Duration::ZERO,
            error: None,
            is_set_aside: false,
            may_have_unfinished: true,
        }
    }

    /// Call this whenever the data may have changed.
    pub(super) fn forget_save(&mut self) {
        (self.save, self.unanswered, self.error, self.is_set_aside) = (Save::Due, None, None, false);
    }

    fn fail(&mut self, why: String) {
        (self.save, self.retry_at, self.error) = (Save::Failed, now() + RETRY_PAUSE, Some(why));
    }

    /// Finds out what has become of the save.
    pub(super) fn check_save(&mut self, info: &Info) -> Save {
        match self.save {
            Save::Failed if now() >= self.retry_at => self.save = Save::Due,
            Save::Running if info.is_saving() => {}
            Save::Running if info.text("rdb_last_bgsave_status") != "ok" => {
                self.fail("saving has failed (see the server's log)".to_owned());
            }
            Save::Running => {
                // The status is that of an earlier save if the server has not carried the request out.
                let is_old = self.unanswered.take().is_some_and(|before| before == self.storage.snapshot_stamp());
                self.save = if is_old { Save::Due } else { Save::Done };
            }
            _ => {}
        }
        match self.save {
            Save::Due if info.is_saving() => Save::Running,
            Save::Due if info.is_as_loaded() && self.storage.owns_snapshot() => Save::Done,
            save => save,
        }
    }

    pub(super) fn begin_save(&mut self, client: &mut Client, info: &Info) -> Result<(), Error> {
        let before = self.storage.snapshot_stamp();
        let reply = match client.call(&["BGSAVE"]) {
            Err(error) if error.is_stale() => client.call_while_stale(&["BGSAVE"]),
            reply => reply,
        };
        self.unanswered = None;
        match reply {
            Ok(_) => self.save = Save::Running,
            // An append-only file has all the data, too.
            Err(error) if error.is_disabled() || (error.is_stale() && info.has_log() && !info.cannot_save()) => {
                (self.save, self.error) = (Save::Disabled, Some(format!("saving is refused ({error})")));
            }
            Err(Error::Refused(_)) if client.info()?.is_saving() => {}
            Err(error @ Error::Refused(_)) => self.fail(format!("saving has failed ({error})")),
            Err(error) => {
                (self.save, self.unanswered) = (Save::Running, Some(before));
                return Err(error);
            }
        }
        Ok(())
    }

    /// Whether the data can be set aside. A snapshot is smaller than the memory that it is made from.
    pub(super) fn has_room(&mut self, info: &Info) -> bool {
        matches!(self.save, Save::Running | Save::Done | Save::Disabled)
            || self.has_room_for(info.number("used_memory"))
    }

    /// Whether so many bytes can be kept. For a while after a failure there is no room.
    pub(super) fn has_room_for(&mut self, bytes: u64) -> bool {
        let (kept, has_failed) = (&mut self.kept, self.save == Save::Failed && now() < self.retry_at);
        !has_failed && self.storage.act(move || Ok(kept.has_room(bytes))) == Ok(true)
    }

    /// Keeps the saved snapshot, or else all files. Hard links suffice, because the server replaces its files by renaming.
    pub(super) fn set_aside(&mut self, ground: Ground, info: &Info) -> Result<(), String> {
        let (what, paths) = if self.check_save(info) == Save::Done {
            (format!("replaced data, {} keys", info.keys()), vec![self.storage.snapshot.clone()])
        } else {
            ("replaced data files".to_owned(), self.storage.act(|| Ok(self.storage.all()))?)
        };
        self.add_entry((worth(ground), &what), &paths, info.number("used_memory"), |from, to| fs::hard_link(from, to))?;
        self.is_set_aside = true;
        Ok(())
    }

    /// Leaves the server's directory without data files. Those that are not kept yet are moved aside, which needs neither
    /// a server nor a right to the files. Without `keeps` they are removed if that fails.
    pub(super) fn clear(&mut self, approval: Approval) -> Result<(), String> {
        self.storage.rename_foreign_directory()?;
        if approval.ground != Ground::Empty && !self.is_set_aside {
            let paths = self.storage.act(|| Ok(self.storage.all()))?;
            let moved = self.move_aside(worth(approval.ground), "replaced data files", &paths);
            if approval.keeps {
                moved?;
            }
        }
        self.forget_save();
        self.storage.remove_all(approval)
    }

    pub(super) fn move_aside(&mut self, worth: Worth, what: &str, paths: &[PathBuf]) -> Result<(), String> {
        let exists = |path: &&PathBuf| path.symlink_metadata().is_ok();
        let paths: Vec<PathBuf> = self.storage.act(|| Ok(paths.iter().filter(exists).cloned().collect()))?;
        self.add_entry((worth, what), &paths, 0, |from, to| fs::rename(from, to)).map(drop)
    }

    /// Returns an empty kept file for each of these files.
    pub(super) fn create_copies(
        &mut self,
        worth: Worth,
        what: &str,
        paths: &[PathBuf],
        bytes: u64,
    ) -> Result<Vec<File>, String> {
        self.add_entry((worth, what), paths, bytes, |_, to| {
            files::open(to, OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)
        })
    }

    /// Adds an entry to the kept data, and calls `put` with each path and its place in the entry.
    fn add_entry<T: Send>(
        &mut self,
        (worth, what): (Worth, &str),
        paths: &[PathBuf],
        bytes: u64,
        put: fn(&Path, &Path) -> io::Result<T>,
    ) -> Result<Vec<T>, String> {
        if paths.is_empty() {
            return Ok(Vec::new());
        }
        self.may_have_unfinished = true;
        let kept = &mut self.kept;
        let added = self.storage.act(move || {
            let is_unused = |entry: &PathBuf| fs::read_dir(entry).is_ok_and(|mut names| names.next().is_none());
            let unused = kept.unfinished().pop().filter(is_unused);
            let entry = unused.map_or_else(|| kept.create(worth, what, bytes), Ok)?;
            let put = |path: &PathBuf| put(path, &entry.join(path.file_name().unwrap_or_default()));
            let results: io::Result<Vec<T>> = paths.iter().map(put).collect();
            let synced = results.and_then(|results| files::sync_directory(&entry).map(|()| results));
            synced.map_err(|error| format!("cannot keep the data in {}: {error}", entry.display()))
        });
        added.inspect_err(|why| self.fail(why.clone()))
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

#[cfg(test)]
pub(super) mod tests {
    use std::io::Write as _;
    use std::os::unix::net::UnixStream;

    use tempfile::TempDir;

    use super::*;
    use crate::RedisLine;

    /// The keeper of a server with append-only files in an empty directory.
    pub(crate) fn keeper() -> (TempDir, Keeper) {
        let directory = tempfile::tempdir().unwrap();
        let config = directory.path().join("redis.conf");
        fs::write(&config, format!("dir {}\nappendonly yes\n", directory.path().display())).unwrap();
        let user = ("user".to_owned(), rustix::process::geteuid().as_raw().to_string());
        let (settings, account) = RedisLine::new(config.display().to_string(), vec![user]).unwrap().load().unwrap();
        (directory, Keeper::new(Storage::new(&settings, account)))
    }

    /// Requests a save from a server that gives these replies, and then no more.
    fn request(keeper: &mut Keeper, info: &Info, replies: &str) -> bool {
        let (ours, mut theirs) = UnixStream::pair().unwrap();
        theirs.write_all(replies.as_bytes()).unwrap();
        theirs.shutdown(std::net::Shutdown::Write).unwrap();
        keeper.begin_save(&mut Client::new(ours, now() + Duration::from_secs(600)).unwrap(), info).is_ok()
    }

    #[test]
    fn save_without_a_reply_counts_once_the_snapshot_has_changed() {
        let info = Info::new("rdb_last_bgsave_status:ok".into());
        for (has_saved, expected) in [(false, Save::Due), (true, Save::Done)] {
            let (_directory, mut keeper) = keeper();
            assert!(!request(&mut keeper, &info, ""));
            if has_saved {
                fs::write(&keeper.storage.snapshot, "REDIS").unwrap();
            }
            assert_eq!(keeper.check_save(&info), expected);
        }
    }

    #[test]
    fn stale_server_that_cannot_be_configured_has_its_data_only_in_a_log() {
        let replies =
            "-MASTERDOWN no link\r\n-ERR unknown command\r\n-MASTERDOWN no link\r\n-ERR unknown command\r\n+\r\n";
        for (info, expected) in [("aof_enabled:1", Save::Disabled), ("aof_enabled:0", Save::Failed)] {
            let (_directory, mut keeper) = keeper();
            assert!(request(&mut keeper, &Info::new(info.into()), replies));
            assert_eq!(keeper.save, expected);
            assert!(keeper.error.unwrap().contains("MASTERDOWN no link"));
        }
    }
}
