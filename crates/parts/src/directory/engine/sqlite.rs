//! Makes a consistent image of a SQLite database that is in use.
//!
//! SQLite's backup interface is used for a database in WAL mode that its service keeps open. In any other case, its locks
//! give errors to a writer without a busy timeout. The database and its journal are then copied as a crash would leave
//! them, and SQLite recovers that copy. Nothing is created beside the original. The places of the locks and fields are
//! those of SQLite's documented file format.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt as _, fchown};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;
use rustix::fs::{FlockOperation, flock};
use rustix::process::{Flock, FlockType, fcntl_getlk};

use super::content::copy;
use super::dir::{Dir, Stat, if_present};
use super::pause::Pause;
use super::roots::open_path;
use super::{lock, random};
use crate::program::{PATH, RunOutput, now, run, sleep};

const MAGIC: [u8; 16] = *b"SQLite format 3\0";
const JOURNAL_MAGIC: [u8; 8] = [0xd9, 0xd5, 0x05, 0xf9, 0x20, 0xa1, 0x63, 0xd7];
const MIN_PAGE: u64 = 512;
/// The places of the format version, which is 2 in WAL mode, and of the number that each other commit raises.
const VERSION_AT: u64 = 18;
const COUNTER_AT: u64 = 24;
/// A byte of the database that each reader locks shared, and a committing writer exclusively.
const SHARED_BYTE: i32 = 0x4000_0002;
/// The byte of the -shm file that a writer locks until its commit is visible.
const WRITER_BYTE: i32 = 120;
/// The byte of the -shm file that a reader locks to keep checkpoints from writing to the database.
const READER_BYTE: i32 = 123;
/// The byte of the -shm file that each open connection locks.
const CONNECTION_BYTE: i32 = 128;
/// After this time, a further write is certain to alter a file's change time.
const CLOCK_TICK: Duration = Duration::from_millis(20);
/// A gap between two commits is awaited for this long, and the attempts end after the second time.
const GAP_WAIT: Duration = Duration::from_millis(500);
const ATTEMPT_TIME: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(2);
/// Writers run this many times as long as they were paused.
const RUN_FACTOR: u32 = 19;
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
/// Four standbys can request this many images at once.
const MAX_IMAGES: u64 = 24;

/// No writer is paused before this time.
static NEXT_PAUSE: Mutex<Duration> = Mutex::new(Duration::ZERO);
/// Held while an image is made that needs much of the free space. Several would fill the disk, although each one fits.
static LARGE_IMAGE: Mutex<()> = Mutex::new(());

fn field<const N: usize>(file: &File, at: u64) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    file.read_exact_at(&mut bytes, at).ok().map(|()| bytes)
}

pub(super) const fn has_pages(stat: &Stat) -> bool {
    stat.size() > 0 && stat.size().is_multiple_of(MIN_PAGE)
}

pub(super) fn is_database(file: &File, stat: &Stat) -> bool {
    has_pages(stat) && field(file, 0) == Some(MAGIC)
}

pub(super) fn sidecar(dir: &Dir, name: &[u8], suffix: &str) -> io::Result<Option<File>> {
    match if_present(dir.read(&[name, suffix.as_bytes()].concat())) {
        Err(error) if error.kind() == ErrorKind::InvalidFilename => Ok(None),
        found => found,
    }
}

/// Takes a reader's lock if it is free. It belongs to the open file, so closing another descriptor does not drop it.
fn try_share(file: &File, byte: i32) -> bool {
    let l_type = libc::F_RDLCK.try_into().unwrap_or_default();
    let range = libc::flock { l_type, l_whence: 0, l_start: byte.into(), l_len: 1, l_pid: 0 };
    fcntl(file, FcntlArg::F_OFD_SETLK(&range)).is_ok()
}

/// A process whose lock conflicts with this one, or 0 if it is unknown. Asking takes no lock.
fn holder(file: &File, byte: i32, kind: FlockType) -> io::Result<Option<i32>> {
    let lock = Flock { start: byte.unsigned_abs().into(), length: 1, ..kind.into() };
    Ok(fcntl_getlk(file, &lock)?.map(|held| held.pid.map_or(0, |pid| pid.as_raw_nonzero().get())))
}

/// A database in a tree.
pub(super) struct Database<'a> {
    pub(super) dir: &'a Dir,
    pub(super) name: &'a [u8],
    pub(super) file: &'a File,
}

impl Database<'_> {
    /// The process that may be writing to the database file, or 0 if it is unknown.
    fn committer(&self) -> io::Result<Option<i32>> {
        holder(self.file, SHARED_BYTE, FlockType::ReadLock)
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

    /// A consistent copy. `None` if the database is always locked or changing. `path` is set if the database belongs
    /// to the owner of the tree, who gains nothing by leading its own process elsewhere.
    pub(super) fn image(&self, path: Option<&Path>) -> io::Result<Option<Scratch>> {
        let log_size = self.log()?.map_or(Ok(0), |(log, _)| Stat::of(log).map(|log| log.size()))?;
        let bytes = Stat::of(self.file)?.size().saturating_add(2 * log_size);
        let is_wal = field(self.file, VERSION_AT) == Some([2]);
        if let Some(Ok(Some(scratch))) = path.filter(|_| is_wal).map(|path| self.back_up(path, bytes)) {
            return Ok(Some(scratch));
        }
        let scratch = Scratch::new(bytes)?;
        let is_copied = if is_wal { self.copy_wal(&scratch)? } else { self.copy_rollback(&scratch)? };
        if is_copied { scratch.recover().map(|()| Some(scratch)) } else { Ok(None) }
    }

    /// Runs the backup interface as the owner. `None` if no connection is open, a commit is slow, or the owner cannot
    /// walk the path.
    fn back_up(&self, path: &Path, bytes: u64) -> io::Result<Option<Scratch>> {
        let (Stat(stat), locked) = (Stat::of(self.file)?, self.dir.read(self.name)?);
        let Some(shared_memory) = sidecar(self.dir, self.name, "-shm")? else { return Ok(None) };
        // The first and the last connection lock the others out for a moment. With these locks, sqlite3 is neither.
        let is_open = stat.stx_uid != 0 && holder(&shared_memory, CONNECTION_BYTE, FlockType::WriteLock)?.is_some();
        if !(is_open && try_share(&locked, SHARED_BYTE) && try_share(&shared_memory, CONNECTION_BYTE)) {
            return Ok(None);
        }
        if !self.await_commit(&shared_memory)? {
            return Ok(None);
        }
        let mut scratch = Scratch::new(bytes)?;
        scratch.user = (stat.stx_uid, stat.stx_gid);
        let mut command = scratch.sqlite3();
        // Outside a transaction, the backup would restart after each commit. --async saves syncing the image.
        command.arg("-readonly").arg(path).args(["BEGIN", "PRAGMA schema_version", ".backup --async db"]);
        let is_done = run(&mut command, Some(TIMEOUT))?.succeeded();
        Ok((is_done && self.dir.stat(self.name)?.is_some_and(|now| now.0.stx_ino == stat.stx_ino)).then_some(scratch))
    }

    /// Returns whether a reader sees all commits in the log, or a further write has given the database a new version. A
    /// commit becomes visible only after its sync. That changes no file, so an image without it would stay for good.
    fn await_commit(&self, shared_memory: &File) -> io::Result<bool> {
        let Some(log) = sidecar(self.dir, self.name, "-wal")? else { return Ok(false) };
        let (before, until) = (Stat::of(&log)?.shape(), now() + GAP_WAIT);
        while now() < until {
            if holder(shared_memory, WRITER_BYTE, FlockType::ReadLock)?.is_none() || Stat::of(&log)?.shape() != before {
                return Ok(true);
            }
            sleep(RETRY_PAUSE);
        }
        Ok(false)
    }

    /// The log has every page that a checkpoint writes meanwhile, unless the log restarts. After a first failure, the
    /// locks of an ordinary reader prevent that. In WAL mode, they block no writer.
    fn copy_wal(&self, scratch: &Scratch) -> io::Result<bool> {
        let (mut until, locked, mut shared_memory) = (None, self.dir.read(self.name)?, None);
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
            try_share(&locked, SHARED_BYTE);
            let next = sidecar(self.dir, self.name, "-shm")?.inspect(|file| _ = try_share(file, READER_BYTE));
            drop(std::mem::replace(&mut shared_memory, next));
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
        let mut next_pause = lock(&NEXT_PAUSE);
        while now() < *next_pause {
            sleep(GAP_WAIT.min(next_pause.saturating_sub(now())));
            if self.copy_unchanged(scratch, None)? {
                return Ok(true);
            }
        }
        *next_pause = now();
        let until = now() + ATTEMPT_TIME;
        while now() < until {
            let began = now();
            writer = self.committer()?.or(writer);
            let pause = writer.and_then(|writer| Some((writer, Pause::begin(writer)?)));
            let is_copied = self.copy_unchanged(scratch, pause.as_ref());
            if pause.is_some() {
                *next_pause += now().saturating_sub(began) * RUN_FACTOR;
            }
            drop(pause);
            if is_copied? {
                return Ok(true);
            }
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
            // Such an ending names the journal of a transaction over several databases, which is not copied.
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
    /// The user and group of sqlite3.
    user: (u32, u32),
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
        Ok(Self { user: (NOBODY, NOBODY), parent, name, dir, _turn: turn })
    }

    fn clear(&self) -> io::Result<()> {
        ["db", "db-wal", "db-shm", "db-journal"].iter().try_for_each(|name| self.dir.unlink(name.as_bytes()))
    }

    /// Copies the database, and then its journal, while `is_valid` holds.
    fn fill(&self, database: &File, journal: Option<(&File, &str)>, is_valid: &dyn Fn() -> bool) -> io::Result<bool> {
        self.clear()?;
        for (file, suffix) in [(database, "")].into_iter().chain(journal) {
            let new = self.dir.create(format!("db{suffix}").as_bytes())?;
            let _ = fchown(&new, Some(self.user.0), Some(self.user.1));
            if !copy(file, &new, is_valid)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// A command that runs in this directory as its user.
    fn sqlite3(&self) -> Command {
        let (mut command, (uid, gid)) = (Command::new("sqlite3"), self.user);
        command.env_clear().env("PATH", PATH).env("HOME", "/").current_dir(self.dir.path(b"."));
        command.args(["-batch", "-init", "/dev/null"]);
        // This fails only where hastmon is not the real root.
        if fchown(&self.dir, Some(uid), Some(gid)).is_ok() {
            command.uid(uid).gid(gid);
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

    /// Whether SQLite finds damage. A schema that needs a newer SQLite or the service's own functions is none.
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
        // The directory's user could have linked another user's file here.
        let is_own = [self.user.0, Stat::of(&self.dir)?.0.stx_uid].contains(&Stat::of(&file)?.0.stx_uid);
        if is_own { Ok(file) } else { Err(ErrorKind::PermissionDenied.into()) }
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = self.clear().and_then(|()| self.parent.remove_empty(&self.name));
    }
}

/// Removes the images that killed processes have left behind.
pub(super) fn remove_leftovers() {
    for parent in SCRATCH_PLACES.iter().flat_map(|place| open_path(Path::new(place))) {
        let names = parent.names().into_iter().flatten().map_while(Result::ok);
        names
            .filter(|name| name.starts_with(SCRATCH_PREFIX.as_bytes()))
            .for_each(|name| _ = Scratch::open(parent.clone(), name, None));
    }
}
