//! Makes a consistent image of a SQLite database that is in use.
//!
//! The database and its journal are copied as a crash would leave them, and SQLite recovers that copy. No lock is taken,
//! and nothing is created beside the original. The places of the locks and fields are those of SQLite's documented file format.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::fchown;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use hastmon_sys::program::{PATH, RunOutput, now, run, sleep};
use rustix::fs::{FlockOperation, flock};
use rustix::process::{Flock, FlockType, fcntl_getlk};

use crate::directory::engine::content::copy;
use crate::directory::engine::dir::{Dir, Stat, if_present};
use crate::directory::engine::pause::Pause;
use crate::directory::engine::roots::open_path;
use crate::directory::engine::sqlite::field;
use crate::directory::engine::{lock, random};

const JOURNAL_MAGIC: [u8; 8] = [0xd9, 0xd5, 0x05, 0xf9, 0x20, 0xa1, 0x63, 0xd7];
/// The places of the format version, which is 2 in WAL mode, and of the number that each other commit raises.
const VERSION_AT: u64 = 18;
const COUNTER_AT: u64 = 24;
/// A byte of the database that each reader locks shared, and a committing writer exclusively.
const SHARED_BYTE: u64 = 0x4000_0002;
/// After this time, a further write is certain to alter a file's change time.
const CLOCK_TICK: Duration = Duration::from_millis(20);
/// A gap between two commits is awaited for this long.
const GAP_WAIT: Duration = Duration::from_millis(500);
/// The attempts to copy a database end after this time.
const ATTEMPT_TIME: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(2);
/// A larger database could not be copied within a pause.
const MAX_PAUSED_BYTES: u64 = 2 << 30;
/// The exit status of sqlite3 for a damaged database.
const SQLITE_CORRUPT: i32 = 11;
/// The time limit of sqlite3, which suffices for tens of gigabytes.
const TIMEOUT: Duration = Duration::from_secs(600);
/// The user that runs sqlite3, which must not read a user's file as root. Distributions do not assign this number.
const NOBODY: u32 = 65533;
/// sqlite3 needs a path that any user can walk. Unlike /tmp, the first one is on a disk.
const SCRATCH_PLACES: [&str; 2] = ["/var/tmp", "/tmp"];
const SCRATCH_PREFIX: &str = "hastmon-sqlite-";
/// The most images that can exist at once: six for each of four standbys.
const MAX_IMAGES: u64 = 24;

/// Held while an image is made that needs much of the free space. Several would fill the disk, although each one fits.
static LARGE_IMAGE: Mutex<()> = Mutex::new(());

fn sidecar(dir: &Dir, name: &[u8], suffix: &str) -> io::Result<Option<File>> {
    match if_present(dir.read(&[name, suffix.as_bytes()].concat())) {
        Err(error) if error.kind() == ErrorKind::InvalidFilename => Ok(None),
        found => found,
    }
}

/// A database in a tree.
pub(super) struct Database<'a> {
    pub(super) dir: &'a Dir,
    pub(super) name: &'a [u8],
    pub(super) file: &'a File,
}

impl Database<'_> {
    /// The process that may be writing to the database file, or 0 if it is unknown. Asking takes no lock.
    fn committer(&self) -> io::Result<Option<i32>> {
        let lock = Flock { start: SHARED_BYTE, length: 1, ..FlockType::ReadLock.into() };
        Ok(fcntl_getlk(self.file, &lock)?.map(|held| held.pid.map_or(0, |pid| pid.as_raw_nonzero().get())))
    }

    /// The write-ahead log and its header, which changes whenever the log restarts.
    fn log(&self) -> io::Result<Option<(File, [u8; 32])>> {
        Ok(sidecar(self.dir, self.name, "-wal")?.and_then(|log| field(&log, 0).map(|header| (log, header))))
    }

    /// The rollback journal, if a crash now would need it.
    fn journal(&self) -> io::Result<Option<File>> {
        Ok(sidecar(self.dir, self.name, "-journal")?.filter(|journal| field(journal, 0) == Some(JOURNAL_MAGIC)))
    }

    /// Whether the file alone is consistent at this moment.
    pub(super) fn is_at_rest(&self) -> io::Result<bool> {
        Ok(self.committer()?.is_none() && self.log()?.is_none() && self.journal()?.is_none())
    }

    /// A consistent copy. `None` if the database is always locked or changing.
    pub(super) fn image(&self) -> io::Result<Option<Scratch>> {
        let log_size = self.log()?.map_or(Ok(0), |(log, _)| Stat::of(log).map(|log| log.size()))?;
        let bytes = Stat::of(self.file)?.size().saturating_add(2 * log_size);
        let is_wal = field(self.file, VERSION_AT) == Some([2]);
        let scratch = Scratch::new(bytes)?;
        let is_copied = if is_wal { self.copy_wal(&scratch)? } else { self.copy_rollback(&scratch)? };
        if is_copied { scratch.recover().map(|()| Some(scratch)) } else { Ok(None) }
    }

    /// Copies a database in WAL mode. A checkpoint meanwhile does no harm, because the log has every page that it
    /// writes, unless the log restarts.
    fn copy_wal(&self, scratch: &Scratch) -> io::Result<bool> {
        let mut until = None;
        while until.is_none_or(|until| now() < until) {
            let is_copied = match self.log()? {
                Some((log, header)) => {
                    let is_same_log = || self.log().is_ok_and(|log| log.is_some_and(|(_, now)| now == header));
                    scratch.fill(self.file, Some((&log, "-wal")), &is_same_log)?
                }
                None => self.copy_without_log(scratch)?,
            };
            if is_copied {
                return Ok(true);
            }
            until.get_or_insert(now() + ATTEMPT_TIME);
            sleep(RETRY_PAUSE);
        }
        Ok(false)
    }

    fn copy_without_log(&self, scratch: &Scratch) -> io::Result<bool> {
        let before = Stat::of(self.file)?;
        let is_unchanged = || Stat::of(self.file).is_ok_and(|stat| stat.stamp() == before.stamp());
        Ok(before.age() >= CLOCK_TICK && self.log()?.is_none() && scratch.fill(self.file, None, &is_unchanged)?)
    }

    /// Copies between two commits. A writer that leaves no such gap is paused, where a lock would give it an error.
    fn copy_rollback(&self, scratch: &Scratch) -> io::Result<bool> {
        let (start, counter) = (now(), field::<4>(self.file, COUNTER_AT));
        let mut writer = None;
        while now() < start + GAP_WAIT {
            let began = now();
            if self.copy_unchanged(scratch, None)? {
                return Ok(true);
            }
            writer = self.committer()?.or(writer);
            sleep(RETRY_PAUSE + now().saturating_sub(began));
        }
        // A pause does not help against a lock that is never released.
        if counter == field(self.file, COUNTER_AT) || Stat::of(self.file)?.size() > MAX_PAUSED_BYTES {
            return Ok(false);
        }
        let until = now() + ATTEMPT_TIME;
        while now() < until {
            writer = self.committer()?.or(writer);
            let pause = writer.and_then(|writer| Some((writer, Pause::begin([writer].into())?)));
            if self.copy_unchanged(scratch, pause.as_ref())? {
                return Ok(true);
            }
            drop(pause);
            sleep(RETRY_PAUSE);
        }
        Ok(false)
    }

    /// Returns whether the database has stayed in one recoverable state during the copy.
    fn copy_unchanged(&self, scratch: &Scratch, pause: Option<&(i32, Pause)>) -> io::Result<bool> {
        let state =
            || io::Result::Ok((Stat::of(self.file)?.stamp(), field::<4>(self.file, COUNTER_AT), self.committer()?));
        let before @ (_, _, committer) = state()?;
        let journal = self.journal()?;
        let is_held = || pause.is_some_and(|(writer, pause)| committer == Some(*writer) && pause.lasts());
        if let Some(journal) = &journal {
            // A journal that ends with these bytes belongs to a transaction over several databases. Its recovery needs a
            // further journal, which is not copied.
            if field(journal, Stat::of(journal)?.size().saturating_sub(8)) == Some(JOURNAL_MAGIC) {
                return Ok(false);
            }
        }
        if committer.is_some() && !(is_held() && journal.is_some()) {
            return Ok(false);
        }
        let is_same = || state().is_ok_and(|now| now == before) && (committer.is_none() || is_held());
        scratch.fill(self.file, journal.as_ref().map(|journal| (journal, "-journal")), &is_same)
    }
}

/// A temporary directory for one image. It is locked while it is in use.
pub(super) struct Scratch {
    parent: Dir,
    name: Vec<u8>,
    dir: Dir,
    _turn: Option<MutexGuard<'static, ()>>,
}

impl Scratch {
    fn new(bytes: u64) -> io::Result<Self> {
        let name = format!("{SCRATCH_PREFIX}{:016x}", random()).into_bytes();
        let create = |place: &str| {
            let parent = open_path(Path::new(place))?;
            let turn = parent.check_room(bytes.saturating_mul(MAX_IMAGES)).is_err().then(|| lock(&LARGE_IMAGE));
            parent.check_room(bytes)?;
            rustix::fs::mkdirat(&parent, &*name, rustix::fs::Mode::RWXU)?;
            Self::open(parent, name.clone(), turn)
        };
        let [first, second] = SCRATCH_PLACES;
        let created = create(first).or_else(|error| create(second).or(Err(error)));
        created.map_err(|error| io::Error::other(format!("cannot make an image in {first} on the primary: {error}")))
    }

    fn open(parent: Dir, name: Vec<u8>, turn: Option<MutexGuard<'static, ()>>) -> io::Result<Self> {
        let dir = parent.enter(&name)?;
        flock(&dir, FlockOperation::NonBlockingLockExclusive)?;
        Ok(Self { parent, name, dir, _turn: turn })
    }

    fn clear(&self) -> io::Result<()> {
        ["db", "db-wal", "db-shm", "db-journal"].iter().try_for_each(|name| self.dir.unlink(name.as_bytes()))
    }

    /// Copies the database, and then its journal, while `is_valid` holds.
    fn fill(&self, database: &File, journal: Option<(&File, &str)>, is_valid: &dyn Fn() -> bool) -> io::Result<bool> {
        self.clear()?;
        for (file, suffix) in [(database, "")].into_iter().chain(journal) {
            let new = self.dir.create(format!("db{suffix}").as_bytes())?;
            let _ = fchown(&new, Some(NOBODY), Some(NOBODY));
            if !copy(file, &new, is_valid)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// A command that runs in this directory, without privileges.
    fn sqlite3(&self) -> Command {
        let mut command = Command::new("sqlite3");
        command.env_clear().env("PATH", PATH).env("HOME", "/").current_dir(self.dir.path(b"."));
        command.args(["-batch", "-init", "/dev/null"]);
        // Changing the owner fails only if hastmon is not the real root, as in a user namespace. sqlite3 then runs as
        // hastmon's own user.
        if fchown(&self.dir, Some(NOBODY), Some(NOBODY)).is_ok() {
            command.uid(NOBODY).gid(NOBODY);
        }
        command
    }

    fn query(&self, statements: &[&str]) -> io::Result<RunOutput> {
        let ran = run(self.sqlite3().args(["-cmd", "PRAGMA synchronous=OFF", "db"]).args(statements), Some(TIMEOUT));
        ran.map_err(|error| io::Error::other(format!("cannot run sqlite3 on the primary: {error}. Install it")))
    }

    /// Lets SQLite apply the journal, if there is one.
    fn recover(&self) -> io::Result<()> {
        let image = Database { dir: &self.dir, name: b"db", file: &self.file()? };
        if image.is_at_rest()? {
            return Ok(());
        }
        match self.query(&["PRAGMA schema_version"])? {
            ran if ran.succeeded() && image.is_at_rest()? => Ok(()),
            ran => Err(io::Error::other(format!("sqlite3 cannot read it: {}", ran.reason()))),
        }
    }

    /// Whether SQLite finds the image damaged. A schema that needs a newer SQLite, or functions of the service, does
    /// not count as damage.
    pub(super) fn is_damaged(&self) -> io::Result<bool> {
        let ran = self.query(&[
            "PRAGMA ignore_check_constraints=ON",
            "SELECT count(*) FROM sqlite_master",
            "PRAGMA quick_check(1)",
        ])?;
        let mut rows = ran.output.lines();
        let is_corrupt = ran.status.and_then(|status| status.code()) == Some(SQLITE_CORRUPT);
        Ok(rows.next().is_some() && rows.next().map_or(is_corrupt, |verdict| verdict != "ok"))
    }

    /// The image, which stays readable after this directory is gone.
    pub(super) fn file(&self) -> io::Result<File> {
        let file = self.dir.read(b"db")?;
        // The owner is checked, because the user that runs sqlite3 could have put a hard link to another user's file
        // here.
        let is_own = [NOBODY, Stat::of(&self.dir)?.0.stx_uid].contains(&Stat::of(&file)?.0.stx_uid);
        if is_own { Ok(file) } else { Err(ErrorKind::PermissionDenied.into()) }
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = self.clear().and_then(|()| self.parent.remove_empty(&self.name));
    }
}

/// Removes the images that killed processes have left behind.
pub(in crate::directory::engine) fn remove_leftover_images() {
    for parent in SCRATCH_PLACES.iter().flat_map(|place| open_path(Path::new(place))) {
        let names = parent.names().into_iter().flatten().map_while(Result::ok);
        names
            .filter(|name| name.starts_with(SCRATCH_PREFIX.as_bytes()))
            .for_each(|name| _ = Scratch::open(parent.clone(), name, None));
    }
}
