//! An open directory. Each operation takes one name and follows no link, so a user cannot lead it elsewhere.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use hastmon_part::store::kept::bound::Disk;
use hastmon_sys::{files, proc};
use rustix::fs::{self, AtFlags, FileType, Mode, OFlags, Statx, StatxFlags, StatxTimestamp};
use rustix::io::Errno;

use super::index::{mix, short_mix};
use super::time_of_day;

/// A standby leaves a fiftieth of its disk free, or this many bytes if that is less. The state directory or a database
/// may be on the same disk.
const MAX_RESERVE: u64 = 256 << 20;
const RESERVE_DIVISOR: u64 = 50;
/// A standby also leaves a fiftieth of the inodes free, or this many if that is less. The deleted files of a cache can
/// use them up long before the space.
const MAX_RESERVED_INODES: u64 = 10_000;

/// The status of a file.
#[derive(Clone, Copy)]
pub(super) struct Stat(pub(super) Statx);

fn nanoseconds(time: StatxTimestamp) -> u64 {
    time.tv_sec.cast_unsigned().wrapping_mul(1_000_000_000).wrapping_add(time.tv_nsec.into())
}

impl Stat {
    fn at(directory: BorrowedFd<'_>, name: &[u8]) -> io::Result<Self> {
        let how = AtFlags::SYMLINK_NOFOLLOW | AtFlags::EMPTY_PATH | AtFlags::NO_AUTOMOUNT;
        Ok(Self(fs::statx(directory, name, how, StatxFlags::BASIC_STATS | StatxFlags::BTIME | StatxFlags::MNT_ID)?))
    }

    pub(super) fn of(file: impl AsFd) -> io::Result<Self> {
        Self::at(file.as_fd(), b"")
    }

    /// Follows links, and does not ask the server of a network file system, which may hang.
    pub(super) fn cached(path: &Path) -> io::Result<Self> {
        let how = AtFlags::STATX_DONT_SYNC | AtFlags::NO_AUTOMOUNT;
        Ok(Self(fs::statx(fs::CWD, path, how, StatxFlags::TYPE | StatxFlags::INO | StatxFlags::BTIME)?))
    }

    pub(super) const fn device(&self) -> (u32, u32) {
        (self.0.stx_dev_major, self.0.stx_dev_minor)
    }

    pub(super) fn kind(&self) -> FileType {
        FileType::from_raw_mode(self.0.stx_mode.into())
    }

    pub(super) const fn size(&self) -> u64 {
        self.0.stx_size
    }

    /// The size without holes.
    pub(super) fn allocated(&self) -> u64 {
        self.0.stx_blocks.saturating_mul(512).min(self.size())
    }

    /// Identifies the inode, even if its number is reused.
    pub(super) fn inode(&self) -> u64 {
        mix(&[self.0.stx_ino, nanoseconds(self.0.stx_btime)])
    }

    /// A hash of the size and the time of modification, which a copy of the file shares.
    pub(super) fn shape(&self) -> u32 {
        short_mix(&[self.size(), nanoseconds(self.0.stx_mtime)])
    }

    /// A hash that changes with every change of the inode, including its owner, mode and number of names.
    pub(super) fn stamp(&self) -> u32 {
        let Statx { stx_ino, stx_ctime, stx_mode, stx_uid, stx_gid, stx_nlink, .. } = self.0;
        let owner = (u64::from(stx_uid) << 32) | u64::from(stx_gid);
        short_mix(&[stx_ino, nanoseconds(stx_ctime), self.shape().into(), stx_mode.into(), owner, stx_nlink.into()])
    }

    /// The time since the last change. The clock may have been set back since.
    pub(super) fn age(&self) -> Duration {
        time_of_day().abs_diff(Duration::from_nanos(nanoseconds(self.0.stx_ctime)))
    }

    /// Identifies the mount that has the file. A file can be renamed only within one mount.
    pub(super) const fn mount(&self) -> (u64, u32, u32) {
        (self.0.stx_mnt_id, self.0.stx_dev_major, self.0.stx_dev_minor)
    }
}

/// Returns `None` in place of an error which says that the file does not exist, or that its path leads through a link.
pub(super) fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Ok(found) => Ok(Some(found)),
        Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::NOENT | Errno::NOTDIR | Errno::LOOP)) => {
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

#[derive(Clone)]
pub(super) struct Dir(Arc<File>);

impl AsFd for Dir {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl Dir {
    pub(super) fn new(directory: File) -> Self {
        Self(Arc::new(directory))
    }

    pub(super) fn file(&self) -> &File {
        &self.0
    }

    /// A path for calls that take no descriptor. It is valid while this value lives.
    pub(super) fn path(&self, name: &[u8]) -> PathBuf {
        proc::own_descriptor(self.0.as_raw_fd()).join(OsStr::from_bytes(name))
    }

    /// Whether an open file was deleted, or moved to a place that is not below this directory. `name` is the name under
    /// which it was opened. If /proc does not tell, the answer is no.
    pub(super) fn has_lost(&self, file: &File, name: &[u8]) -> bool {
        /// The kernel adds this to the path of a file whose name was removed.
        const DELETED: &[u8] = b" (deleted)";
        let path_of = |file: &File| proc::own_descriptor(file.as_raw_fd()).read_link();
        let (Ok(own), Ok(path)) = (path_of(&self.0), path_of(file)) else { return false };
        !path.starts_with(own) || (path.as_os_str().as_bytes().ends_with(DELETED) && !name.ends_with(DELETED))
    }

    pub(super) fn stat(&self, name: &[u8]) -> io::Result<Option<Stat>> {
        if_present(Stat::at(self.as_fd(), name))
    }

    pub(super) fn enter(&self, name: &[u8]) -> io::Result<Self> {
        let how = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        Ok(Self::new(fs::openat(self, name, how, Mode::empty())?.into()))
    }

    /// Creates a private directory, unless the name exists. Returns whether it is new.
    pub(super) fn make(&self, name: &[u8]) -> io::Result<bool> {
        match fs::mkdirat(self, name, Mode::RWXU) {
            Err(Errno::EXIST) => Ok(false),
            made => Ok(made.map(|()| true)?),
        }
    }

    /// Opens a regular file.
    pub(super) fn open(&self, name: &[u8], how: OFlags) -> io::Result<File> {
        files::open_at(self, OsStr::from_bytes(name).as_ref(), how | OFlags::NOFOLLOW, Mode::RUSR | Mode::WUSR)
    }

    pub(super) fn read(&self, name: &[u8]) -> io::Result<File> {
        self.open(name, OFlags::RDONLY)
    }

    pub(super) fn create(&self, name: &[u8]) -> io::Result<File> {
        let how = OFlags::RDWR | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        Ok(fs::openat(self, name, how, Mode::RUSR | Mode::WUSR)?.into())
    }

    pub(super) fn unlink(&self, name: &[u8]) -> io::Result<()> {
        if_present(fs::unlinkat(self, name, AtFlags::empty()).map_err(Into::into)).map(drop)
    }

    pub(super) fn remove_empty(&self, name: &[u8]) -> io::Result<()> {
        Ok(fs::unlinkat(self, name, AtFlags::REMOVEDIR)?)
    }

    pub(super) fn rename(&self, name: &[u8], to: &Self, new: &[u8]) -> io::Result<()> {
        Ok(fs::renameat(self, name, to, new)?)
    }

    pub(super) fn link(&self, name: &[u8], to: &Self, new: &[u8]) -> io::Result<()> {
        Ok(fs::linkat(self, name, to, new, AtFlags::empty())?)
    }

    pub(super) fn names(&self) -> io::Result<Names> {
        Ok(Names(fs::Dir::read_from(self)?))
    }

    /// Fails unless `bytes` can be written without filling the disk.
    pub(super) fn check_room(&self, bytes: u64) -> io::Result<()> {
        let disk = fs::fstatvfs(self)?;
        let Disk { size, free } = Disk::from(&disk);
        let fits = size == 0 || free >= bytes.saturating_add((size / RESERVE_DIVISOR).min(MAX_RESERVE));
        let has_inodes = disk.f_ffree >= (disk.f_files / RESERVE_DIVISOR).min(MAX_RESERVED_INODES);
        if fits && has_inodes { Ok(()) } else { Err(ErrorKind::StorageFull.into()) }
    }
}

/// The names in a directory.
pub(super) struct Names(fs::Dir);

impl Iterator for Names {
    type Item = io::Result<Vec<u8>>;

    fn next(&mut self) -> Option<Self::Item> {
        let mut names = self.0.by_ref().map(|entry| Ok(entry?.file_name().to_bytes().to_vec()));
        names.find(|name: &Self::Item| !matches!(name.as_deref(), Ok(b"." | b"..")))
    }
}
