//! Tells data from logs, caches and the files of the system.

use std::path::{Path, PathBuf};

use hastmon_core::config::{Program, word};
use hastmon_parts::footprint::Store;
use hastmon_parts::volume;

/// Everything below these belongs to the host, or is lost at a boot anyway.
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
/// A service that has one of these as a whole manages or watches its host.
const HOST_ROOTS: [&str; 7] = ["/", "/etc", "/usr", "/var", "/var/lib", "/var/lib/docker", "/var/lib/docker/volumes"];
/// The names of directories whose content can be lost, and the last words of such files and volumes.
const DISPOSABLE: [&str; 9] = ["cache", "caches", "lck", "lock", "log", "logs", "pid", "temp", "tmp"];
/// The types of file systems that are in memory, or that all hosts can mount.
const NOT_ON_DISK: [&str; 12] = [
    "tmpfs",
    "nfs",
    "nfs4",
    "cifs",
    "smb3",
    "ceph",
    "gfs2",
    "ocfs2",
    "fuse.glusterfs",
    "fuse.rclone",
    "fuse.s3fs",
    "fuse.sshfs",
];
/// Images keep a database up to this many levels below its volume, as in `18/docker`.
const DATABASE_DEPTH: usize = 2;
/// The entries that are examined in one directory. A directory with more holds data, and no installations.
const MAX_ENTRIES: usize = 200;

/// A server whose files cannot be copied while it runs.
#[derive(Clone, Copy)]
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

/// `path` is that of the store on this host.
pub(super) fn holds_data(store: &Store, path: &Path) -> bool {
    let is_special = path.metadata().is_ok_and(|found| !found.is_dir() && !found.is_file());
    !is_special
        && !HOST_ROOTS.iter().any(|root| path == Path::new(root))
        && ![Path::new(&store.name), store.seen_as.as_path()].into_iter().any(is_disposable)
        && !file_system_of(path).is_some_and(|kind| NOT_ON_DISK.contains(&kind.as_str()))
}

/// Whether a path that a service reads says nothing about its configuration, or is shared by the hosts.
pub(super) fn is_of_host(path: &Path) -> bool {
    HOST_ROOTS.iter().any(|root| path == Path::new(root))
        || is_disposable(path)
        || file_system_of(path).is_some_and(|kind| NOT_ON_DISK.contains(&kind.as_str()))
}

pub(super) fn is_disposable(path: &Path) -> bool {
    let text = path.to_string_lossy().to_lowercase();
    let last_word = text.rsplit(['/', '.', '-', '_']).next();
    let mut names = text.split('/').map(|name| name.trim_start_matches('.')).chain(last_word);
    HOST_TREES.iter().any(|tree| path.starts_with(tree)) || names.any(|name| DISPOSABLE.contains(&name))
}

/// Whether a path is below one of these directories, or holds nothing of value beside them.
pub(super) fn is_within(path: &Path, directories: &[PathBuf]) -> bool {
    if directories.iter().any(|directory| path.starts_with(directory)) {
        return true;
    }
    directories.iter().any(|directory| directory.starts_with(path))
        && entries(path).all(|entry| entry.is_symlink() || is_disposable(&entry) || is_within(&entry, directories))
}

/// Whether a `directory` line would take this path or volume.
pub(super) fn can_replicate(name: &str) -> bool {
    !volume::resolve(name).is_file() && Program::from_lines(&format!("directory {}", word(name))).is_some()
}

pub(super) fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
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

/// The mount points with the types of their file systems.
fn mounts() -> Vec<(PathBuf, String)> {
    let mount = |line: &str| {
        let mut fields = line.split(' ').skip(1);
        Some((fields.next()?.replace("\\040", " ").into(), fields.next()?.to_owned()))
    };
    std::fs::read_to_string("/proc/self/mounts").unwrap_or_default().lines().filter_map(mount).collect()
}

/// The mount points that a search leaves out, also because their servers may hang.
pub(super) fn foreign_mounts() -> Vec<PathBuf> {
    let is_foreign = |kind: &str| kind == "autofs" || NOT_ON_DISK.contains(&kind);
    mounts().into_iter().filter(|(_, kind)| is_foreign(kind)).map(|(point, _)| point).collect()
}

fn file_system_of(path: &Path) -> Option<String> {
    let around = mounts().into_iter().filter(|(point, _)| path.starts_with(point));
    around.max_by_key(|(point, _)| point.as_os_str().len()).map(|(_, kind)| kind)
}
