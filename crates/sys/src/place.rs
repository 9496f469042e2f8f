//! Resolves a path for root, where acting as another user is not possible. The rule is that a link that a user controls
//! may lead only to that user's own files. Each directory is opened before it is examined, so it cannot be swapped.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, Mode, OFlags, Stat, fstat, mkdirat, openat, readlinkat, statat, unlinkat};
use rustix::io::Errno;

use crate::files;

/// The number of symbolic links after which a path is taken for a loop, as in Linux.
const MAX_LINKS: usize = 40;
/// The flags that open a directory itself, and never a link to one.
const DIRECTORY: OFlags = OFlags::DIRECTORY.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);
/// Opening a directory with this flag needs no permission to read it.
#[cfg(any(target_os = "linux", target_os = "freebsd"))]
const SEARCH: OFlags = OFlags::PATH;
#[cfg(not(any(target_os = "linux", target_os = "freebsd")))]
const SEARCH: OFlags = OFlags::RDONLY;

/// A new file or a mount below these directories could change what root or another user runs.
const SYSTEM_DIRECTORIES: [&str; 15] = [
    "/bin", "/boot", "/dev", "/etc", "/home", "/lib", "/lib64", "/opt", "/proc", "/root", "/run", "/sbin", "/sys",
    "/usr", "/var",
];

/// A name in an open directory. The name need not exist.
pub struct Place {
    directory: OwnedFd,
    name: PathBuf,
    /// The path without symbolic links.
    pub path: PathBuf,
    links: Vec<Link>,
}

/// A symbolic link on the way to a place.
struct Link {
    path: PathBuf,
    /// The user who made the link.
    author: u32,
    /// The owner of its directory, who can put any other link from there in its place.
    holder: u32,
}

impl Place {
    /// Follows all links in `path`, and records who controls them.
    pub fn find(path: &Path) -> io::Result<Self> {
        Self::walk(path, true)
    }

    /// Like [`find`](Self::find), but a link at the end of `path` is not followed.
    pub fn entry(path: &Path) -> io::Result<Self> {
        Self::walk(path, false)
    }

    fn walk(path: &Path, follow_last: bool) -> io::Result<Self> {
        let names = |path: &Path| path.iter().rev().map(PathBuf::from).collect::<Vec<_>>();
        let mut left = names(&std::path::absolute(path)?);
        let mut directory = openat(CWD, "/", DIRECTORY | SEARCH, Mode::empty())?;
        let (mut path, mut links) = (PathBuf::new(), Vec::new());
        while let Some(name) = left.pop().filter(|_| links.len() <= MAX_LINKS) {
            // Unlike stat, this does not wait for the server of a file system that is mounted on the name.
            if (follow_last || !left.is_empty())
                && let Ok(target) = readlinkat(&directory, &name, [])
            {
                let author = statat(&directory, &name, AtFlags::SYMLINK_NOFOLLOW)?.st_uid;
                links.push(Link { path: path.join(name), author, holder: fstat(&directory)?.st_uid });
                left.extend(names(OsString::from_vec(target.into_bytes()).as_ref()));
                continue;
            }
            match name.to_str() {
                Some(".") => {}
                Some("..") => _ = path.pop(),
                _ => path.push(&name),
            }
            if left.is_empty() {
                return Ok(Self { directory, name, path, links });
            }
            directory = openat(&directory, &name, DIRECTORY | SEARCH, Mode::empty())?;
        }
        Err(Errno::LOOP.into())
    }

    fn stat(&self) -> io::Result<Stat> {
        Ok(statat(&self.directory, &self.name, AtFlags::SYMLINK_NOFOLLOW)?)
    }

    /// The owner of the file or directory.
    pub fn owner(&self) -> io::Result<u32> {
        Ok(self.stat()?.st_uid)
    }

    /// Fails if a link was made by a user other than root and `owner`.
    pub fn check_authors(&self, owner: u32) -> io::Result<()> {
        self.links.iter().try_for_each(|link| self.check_link(link, link.author, owner))
    }

    /// Fails if a user other than root and `owner` has made a link, or could have moved it there.
    fn check_control(&self, owner: u32) -> io::Result<()> {
        self.check_authors(owner)?;
        self.links.iter().try_for_each(|link| self.check_link(link, link.holder, owner))
    }

    fn check_link(&self, link: &Link, user: u32, owner: u32) -> io::Result<()> {
        if is_trusted(user) || user == owner {
            return Ok(());
        }
        let (link, target) = (link.path.display(), self.path.display());
        Err(refusal(format!(
            "user {user} controls the link {link}, but does not own {target}: remove the link, or configure the real path"
        )))
    }

    /// Fails unless the links allow a change of the directory's entries.
    fn check_directory(&self) -> io::Result<()> {
        self.check_control(fstat(&self.directory)?.st_uid)
    }

    /// Whether the place is outside the system's directories, like /mnt/disk or /data.
    pub fn is_for_data(&self) -> bool {
        !SYSTEM_DIRECTORIES.iter().any(|system| self.path.starts_with(system))
    }

    /// Whether the place is at the top of a disk for data. That belongs to root, even if only one service uses it.
    fn is_on_top_of_data_disk(&self) -> bool {
        let device = |name| statat(&self.directory, name, AtFlags::empty()).map(|found| found.st_dev);
        self.is_for_data() && matches!((device("."), device("..")), (Ok(own), Ok(parent)) if own != parent)
    }

    /// The place beside this one whose name has `suffix` added. The owner of this one may lead root there.
    pub fn beside(mut self, suffix: &str) -> Self {
        if self.name.file_name().is_some() && self.owner().is_ok_and(|owner| self.check_control(owner).is_ok()) {
            self.links.clear();
        }
        self.name.as_mut_os_string().push(suffix);
        self.path.as_mut_os_string().push(suffix);
        self
    }

    /// Creates a directory, and returns it. `None` if the name exists.
    pub fn create_directory(&self, mode: Mode) -> io::Result<Option<File>> {
        if self.stat().is_ok() {
            return Ok(None);
        }
        if !self.is_on_top_of_data_disk() {
            self.check_directory()?;
        }
        match mkdirat(&self.directory, &self.name, mode) {
            Err(Errno::EXIST) => return Ok(None),
            created => created?,
        }
        Ok(Some(openat(&self.directory, &self.name, DIRECTORY, Mode::empty())?.into()))
    }

    /// Opens a regular file. `how` must not truncate, because the file is examined after it is opened.
    pub fn open(&self, how: OFlags, mode: Mode) -> io::Result<File> {
        self.check_directory()?;
        let file = files::open_at(&self.directory, &self.name, how | OFlags::NOFOLLOW, mode)?;
        let (opened, named, holder) = (fstat(&file)?, self.stat()?, fstat(&self.directory)?.st_uid);
        let has_one_name = named.st_nlink == 1 && named.st_ino == opened.st_ino;
        if has_one_name || is_trusted(holder) || holder == opened.st_uid {
            return Ok(file);
        }
        Err(refusal(format!("{} is a hard link in a directory of user {holder}: remove it", self.path.display())))
    }

    /// Opens the directory.
    pub fn open_directory(&self) -> io::Result<File> {
        let directory = openat(&self.directory, &self.name, DIRECTORY, Mode::empty())?;
        self.check_control(fstat(&directory)?.st_uid)?;
        Ok(directory.into())
    }

    /// Removes the file.
    pub fn remove(&self) -> io::Result<()> {
        self.check_directory()?;
        Ok(unlinkat(&self.directory, &self.name, AtFlags::empty())?)
    }

    /// Renames the file.
    pub fn rename(&self, to: &Self) -> io::Result<()> {
        self.check_directory().and_then(|()| to.check_directory())?;
        Ok(rustix::fs::renameat(&self.directory, &self.name, &to.directory, &to.name)?)
    }
}

/// Like `mkdir -p`, under the rule for links.
pub fn create_directories(path: &Path, mode: Mode) -> io::Result<()> {
    let missing: Vec<_> = path.ancestors().take_while(|path| !path.exists()).collect();
    missing.iter().rev().try_for_each(|path| Place::find(path)?.create_directory(mode).map(drop))
}

fn is_trusted(user: u32) -> bool {
    user == 0 || user == rustix::process::geteuid().as_raw()
}

fn refusal(why: String) -> io::Error {
    io::Error::new(ErrorKind::PermissionDenied, why)
}
