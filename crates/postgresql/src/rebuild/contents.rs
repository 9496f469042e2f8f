//! Divides a data directory into the database and the node's own files. Changes nothing.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use hastmon_part::store::data_disk;
use hastmon_part::store::kept::size_of;
use rustix::fs::Access;

use super::tree::{is_directory, list};
use crate::files;
use crate::instance::Instance;
use crate::permissions::is_denied;
use crate::side::Entry;

/// The subdirectory of the data directory, and of `pg_wal`, that receives a clone.
pub(super) const STAGING: &str = "hastmon.clone";
/// The files at the top that describe the data, up to the first dot. All other files there are the node's own.
const DATA_FILES: [&str; 9] = [
    "PG_VERSION",
    "backup_label",
    "backup_manifest",
    "current_logfiles",
    "tablespace_map",
    "postmaster",
    "standby",
    "recovery",
    "hastmon",
];
/// A file with one of these extensions is the node's own, and so is its directory.
const OWN_EXTENSIONS: [&str; 9] = ["conf", "crt", "key", "crl", "pem", "log", "csv", "json", "sh"];
/// How deep a directory is searched for such files.
const SEARCH_DEPTH: u32 = 3;

fn name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

/// Whether an entry of the data directory is a log, configuration or another file of this node. An unknown directory
/// is not, because extensions keep data in such directories.
pub(crate) fn is_own(path: &Path) -> bool {
    match name(path).as_str() {
        "log" | "pg_log" => true,
        "base" | "global" | "pg_wal" | STAGING => false,
        name if name.starts_with("pg_") && path.is_dir() => false,
        _ if has_own_file(path, SEARCH_DEPTH) => true,
        // The server does not start without an included directory, even an empty one.
        _ if is_directory(path) => files::is_empty(path),
        name => !DATA_FILES.contains(&name.split('.').next().unwrap_or_default()),
    }
}

fn has_own_file(path: &Path, depth: u32) -> bool {
    if is_directory(path) {
        return depth > 0 && files::entries(path).any(|entry| has_own_file(&entry, depth - 1));
    }
    name(path).starts_with("postgresql") || name(path).split('.').skip(1).any(|end| OWN_EXTENSIONS.contains(&end))
}

/// Whether a file or tree can be moved to another directory. It `is_copied` if that is on another file system.
fn can_move(path: &Path, is_copied: bool) -> bool {
    if is_directory(path) {
        let is_open = !is_denied(path, Access::READ_OK | Access::WRITE_OK);
        return is_open && (!is_copied || files::entries(path).all(|entry| can_move(&entry, true)));
    }
    !is_copied || path.is_symlink() || !is_denied(path, Access::READ_OK)
}

/// The directories of one major version in the location of a tablespace. Other versions may share the location.
pub(super) fn versions_in(location: &Path, major: u32) -> Result<Vec<PathBuf>, String> {
    Ok(list(location)?.into_iter().filter(|path| name(path).starts_with(&format!("PG_{major}_"))).collect())
}

/// The files of one copy, without an unfinished clone.
pub(crate) struct Contents {
    pub(crate) own: Vec<PathBuf>,
    /// The other entries of the data directory, except `pg_wal`, which may be a link or a mount point.
    pub(super) data: Vec<PathBuf>,
    pub(super) wal: Vec<PathBuf>,
    /// Each link in `pg_tblspc`, with this copy's directories behind it.
    pub(super) tablespaces: Vec<(PathBuf, Vec<PathBuf>)>,
}

impl Contents {
    pub(crate) fn read(instance: &Instance) -> Result<Self, String> {
        let wal = instance.data.join("pg_wal");
        let filled: Vec<_> =
            list(&instance.path(Entry::Links))?.iter().filter_map(|link| fs::read_link(link).ok()).collect();
        let is_old = |path: &PathBuf| !path.ends_with(STAGING) && !filled.iter().any(|new| new.starts_with(path));
        let top = list(&instance.data)?.into_iter().filter(is_old).filter(|path| *path != wal);
        let (own, data) = top.partition(|path| is_own(path));
        let tablespaces = list(&instance.data.join("pg_tblspc"))?.into_iter().filter(|link| link.is_symlink());
        let major = instance.major().unwrap_or_default();
        let tablespaces = tablespaces.map(|link| versions_in(&link, major).map(|found| (link, found)));
        let wal = list(&wal)?.into_iter().filter(is_old).collect();
        Ok(Self { own, data, wal, tablespaces: tablespaces.collect::<Result<_, _>>()? })
    }

    fn database(&self) -> impl Iterator<Item = &PathBuf> {
        self.data.iter().chain(&self.wal).chain(self.tablespaces.iter().flat_map(|(_, found)| found))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.database().all(|path| list(path).is_ok_and(|entries| entries.is_empty()))
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.database().map(|path| size_of(path)).sum()
    }

    /// Whether the node's own files can be moved out of the reach of `pg_rewind`. A directory of root cannot.
    pub(super) fn can_save_own(&self, instance: &Instance) -> bool {
        let device = |path: &Path| path.metadata().map(|found| found.dev()).ok();
        let is_copied = device(&instance.data) != device(&instance.side) || data_disk::is_mount_point(&instance.data);
        self.own.iter().all(|path| can_move(path, is_copied))
    }

    /// Fails if a clone with these tablespaces cannot succeed, so that the old data stays in place.
    pub(crate) fn check_clone(&self, instance: &Instance, locations: &[PathBuf], major: u32) -> Result<(), String> {
        let (wal, is_repeat) = (instance.data.join("pg_wal"), instance.marks().rebuilding.is_present());
        if wal.is_symlink() && !wal.exists() {
            return Err(format!("the target of the link {} is missing: mount or create it", wal.display()));
        }
        // Missing files may only mean that their disk is not mounted.
        let mut places = locations.iter().chain([&wal]).filter_map(|path| path.canonicalize().ok());
        places.try_for_each(|path| data_disk::check_listed(&path))?;
        if let Some(path) = self.data.iter().find(|path| !can_move(path, false)) {
            let (user, path) = (&instance.account.name, path.display());
            return Err(format!("the user {user} cannot move {path}: run chown -R {user}: {path}"));
        }
        if let Some(path) = instance.option("waldir")
            && !wal.is_symlink()
            && !list(Path::new(path))?.is_empty()
        {
            return Err(format!("waldir={path} is not empty"));
        }
        let mut ours: Vec<_> = self.tablespaces.iter().flat_map(|(_, found)| found).cloned().collect();
        for link in list(&instance.path(Entry::Links))?.iter().filter(|_| is_repeat) {
            ours.extend(versions_in(link, major)?);
        }
        let ours: Vec<_> = ours.iter().filter_map(|path| path.canonicalize().ok()).collect();
        for location in locations {
            let is_ours = |path: &PathBuf| path.canonicalize().is_ok_and(|path| ours.contains(&path));
            if let Some(other) = versions_in(location, major)?.into_iter().find(|path| !is_ours(path)) {
                return Err(format!("cannot clone the primary's tablespace: move {} away", other.display()));
            }
        }
        Ok(())
    }
}
