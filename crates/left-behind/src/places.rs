//! Tells data from logs, caches and the files of the system.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use hastmon_config::{Program, word};
use hastmon_part::footprint::{Sign, Store};
use hastmon_part::store::exclude::NOT_ON_DISK;
use rustix::fs::{Mode, OFlags};
use serde::{Deserialize, Serialize};

/// The files below these paths describe the host, or are lost at a boot anyway. They are never a service's data.
const HOST_TREES: [&str; 21] = [
    "/boot",
    "/dev",
    "/etc/group",
    "/etc/hostname",
    "/etc/hosts",
    "/etc/localtime",
    "/etc/machine-id",
    "/etc/os-release",
    "/etc/passwd",
    "/etc/resolv.conf",
    "/etc/ssl/certs",
    "/etc/timezone",
    "/lib",
    "/proc",
    "/run",
    "/sys",
    "/usr/lib",
    "/usr/share/zoneinfo",
    "/var/lib/docker/containers",
    "/var/lock",
    "/var/run",
];
/// A service that mounts or declares one of these directories as a whole manages or monitors its host, and keeps no
/// data there.
const HOST_ROOTS: [&str; 7] = ["/", "/etc", "/usr", "/var", "/var/lib", "/var/lib/docker", "/var/lib/docker/volumes"];
/// A path holds nothing of value if one of its components, or the last word of its name, is one of these.
const DISPOSABLE: [&str; 9] = ["cache", "caches", "lck", "lock", "log", "logs", "pid", "temp", "tmp"];
/// Images keep a database up to this many levels below its volume, as in `18/docker`.
const DATABASE_DEPTH: usize = 2;
/// A search reads at most this many entries of a directory. One with more holds a service's files, and is unlikely to
/// have a database among them.
const MAX_ENTRIES: usize = 200;
/// Only this much of a file is read. It covers most configuration, and the header of a database.
const HEAD_BYTES: u64 = 64 << 10;
/// A stack may mount these, but a copy would replace files of the host itself.
const SHARED_WITH_HOST: [&str; 8] =
    ["/home", "/mnt", "/root", "/tmp", "/var/cache", "/var/log", "/var/spool", "/var/tmp"];

/// A server whose files cannot be copied while it runs.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Database {
    Postgresql,
    Mariadb,
    Other,
}

const DATABASE_FILES: [(&str, Database); 4] = [
    ("PG_VERSION", Database::Postgresql),
    ("aria_log_control", Database::Mariadb),
    ("ibdata1", Database::Other),
    ("WiredTiger", Database::Other),
];

/// Whether a store, which is at `path` on this host, may hold data that a move would lose. A mounted store counts even
/// if it is named `cache` or `logs`, because somebody has chosen to keep it.
pub(super) fn holds_data(store: &Store, path: &Path, mounts: &Mounts) -> bool {
    let is_dropped = match store.sign {
        Sign::Mounted(_) => HOST_TREES.iter().any(|tree| Path::new(&store.name).starts_with(tree)),
        Sign::Unnamed(_) if !store.name.is_empty() => return true,
        Sign::Unnamed(_) => return !is_disposable(&store.seen_as),
        // A unit that may write to all of /home or /var/spool only leaves them out of its sandbox.
        Sign::Declared(_) if is_shared_with_host(path) => true,
        Sign::Declared(_) | Sign::Open(_) => is_disposable(&store.seen_as),
    };
    let is_special = || path.metadata().is_ok_and(|found| !found.is_dir() && !found.is_file());
    !is_dropped && !HOST_ROOTS.iter().any(|root| path == Path::new(root)) && mounts.is_on_disk(path) && !is_special()
}

/// Whether a path belongs to the host or is disposable. A service that reads it is not configured by it.
pub(super) fn is_of_host(path: &Path) -> bool {
    HOST_ROOTS.iter().any(|root| path == Path::new(root)) || is_disposable(path)
}

/// Whether a path belongs to the host, or its name suggests a cache, a log, a lock or a temporary file.
pub(super) fn is_disposable(path: &Path) -> bool {
    let text = path.to_string_lossy().to_lowercase();
    let last_word = text.rsplit(['/', '.', '-', '_']).next();
    let mut names = text.split('/').map(|name| name.trim_start_matches('.')).chain(last_word);
    HOST_TREES.iter().any(|tree| path.starts_with(tree)) || names.any(|name| DISPOSABLE.contains(&name))
}

/// Whether `directories` cover a path: it lies below one of them, or it contains one and otherwise only links and
/// disposable files.
pub(super) fn is_within(path: &Path, directories: &[PathBuf]) -> bool {
    if directories.iter().any(|directory| path.starts_with(directory)) {
        return true;
    }
    directories.iter().any(|directory| directory.starts_with(path))
        && entries(path).all(|entry| entry.is_symlink() || is_disposable(&entry) || is_within(&entry, directories))
}

/// Whether a directory is the root of another system. Its links and paths do not mean files of this host.
pub(super) fn is_system_root(path: &Path) -> bool {
    ["etc/os-release", "usr/lib/os-release"].iter().any(|file| path.join(file).symlink_metadata().is_ok())
}

pub(super) fn is_shared_with_host(path: &Path) -> bool {
    SHARED_WITH_HOST.iter().any(|shared| path == Path::new(shared))
}

/// Whether the configuration's parser accepts this path or volume in a `directory` line.
pub(super) fn can_replicate(name: &str) -> bool {
    Program::from_lines(&format!("directory {}", word(name))).is_some()
}

fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    directory.read_dir().into_iter().flatten().flatten().take(MAX_ENTRIES).map(|entry| entry.path())
}

/// The first database in or below a directory, with its data directory.
pub(super) fn database_in(directory: &Path) -> Option<(Database, PathBuf)> {
    fn search(directory: &Path, depth: usize) -> Option<(Database, PathBuf)> {
        if let Some((_, kind)) = DATABASE_FILES.iter().find(|(file, _)| directory.join(file).exists()) {
            return Some((*kind, directory.to_owned()));
        }
        let depth = depth.checked_sub(1)?;
        entries(directory).filter(|entry| entry.is_dir()).find_map(|entry| search(&entry, depth))
    }
    if directory.is_dir() { search(directory, DATABASE_DEPTH) } else { None }
}

/// The kind of database that has a file of this name in its data directory.
pub(super) fn database_with(file: &Path) -> Option<Database> {
    DATABASE_FILES.iter().find(|(name, _)| file.ends_with(name)).map(|(_, kind)| *kind)
}

/// The first bytes of a regular file. Any other kind of file gives none.
pub(super) fn head_of(path: &Path) -> io::Result<Vec<u8>> {
    let mut content = Vec::new();
    // Opening a device can have an effect, and the file may be replaced with a pipe meanwhile.
    if path.metadata()?.is_file() {
        let file = rustix::fs::open(path, OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())?;
        File::from(file).take(HEAD_BYTES).read_to_end(&mut content)?;
    }
    Ok(content)
}

/// The mount points, each with whether its file system is on a disk of this host.
#[derive(Default)]
pub(super) struct Mounts(BTreeMap<String, bool>);

impl Mounts {
    pub(super) fn read() -> Self {
        let mut points = BTreeMap::new();
        for mount in hastmon_sys::mounts::table().unwrap_or_default() {
            points.insert(mount.directory.to_string_lossy().into_owned(), !NOT_ON_DISK.contains(&mount.kind.as_str()));
        }
        Self(points)
    }

    /// Whether a path is on a disk of this host. It looks only at the mount table, because a network file system may
    /// hang.
    pub(super) fn is_on_disk(&self, path: &Path) -> bool {
        path.ancestors().find_map(|point| self.0.get(point.to_str()?)).is_none_or(|is_on_disk| *is_on_disk)
    }
}
