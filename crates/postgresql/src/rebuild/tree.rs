//! Copies, moves and removes directory trees durably. Each function can be repeated after a crash, and follows no link.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt as _, symlink};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use hastmon_sys::files::sync_directory;

use crate::files::{self, cannot};

/// The name of a file while it is being copied.
const PARTIAL: &str = "hastmon.partial";

/// Ends long work when the copy must stop.
#[derive(Default)]
pub(super) struct Cancel(AtomicBool);

impl Cancel {
    pub(super) fn request(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    pub(super) fn check(&self) -> Result<(), String> {
        if self.0.load(Ordering::Relaxed) { Err("it was stopped".to_owned()) } else { Ok(()) }
    }
}

/// The paths in a directory, without the one that belongs to its file system.
pub(super) fn list(directory: &Path) -> Result<Vec<PathBuf>, String> {
    Ok(files::list(directory)?.into_iter().filter(|path| !path.ends_with("lost+found")).collect())
}

/// The path that `path` has after a move into `directory`.
pub(super) fn within(directory: &Path, path: &Path) -> PathBuf {
    directory.join(path.file_name().unwrap_or_default())
}

pub(super) fn is_directory(path: &Path) -> bool {
    path.symlink_metadata().is_ok_and(|found| found.is_dir())
}

pub(crate) fn create_directory(path: &Path) -> Result<(), String> {
    if path.is_dir() {
        return Ok(());
    }
    path.parent().map_or(Ok(()), create_directory)?;
    fs::DirBuilder::new().mode(0o700).create(path).and_then(|()| sync_parent(path)).map_err(cannot("create", path))
}

/// Creates a symbolic link, unless there is one.
pub(super) fn link(target: &Path, path: &Path) -> Result<(), String> {
    if path.is_symlink() {
        return Ok(());
    }
    path.parent().map_or(Ok(()), create_directory)?;
    symlink(target, path).and_then(|()| sync_parent(path)).map_err(cannot("create", path))
}

/// Moves the paths, also across file systems. Directories are merged, and files are replaced.
pub(super) fn move_into(directory: &Path, paths: &[PathBuf], cancel: &Cancel) -> Result<(), String> {
    let Some(first) = paths.first() else { return Ok(()) };
    create_directory(directory)?;
    let left: Vec<_> =
        paths.iter().filter(|path| fs::rename(path, within(directory, path)).is_err()).cloned().collect();
    for path in &left {
        if is_directory(path) && is_directory(&within(directory, path)) {
            move_into(&within(directory, path), &list(path)?, cancel)?;
        } else {
            copy(path, &within(directory, path), cancel)?;
        }
    }
    sync_directory(directory).map_err(cannot("sync", directory))?;
    left.iter().try_for_each(|path| remove(path))?;
    sync_parent(first).map_err(cannot("move", first))
}

pub(super) fn copy_into(directory: &Path, paths: &[PathBuf], cancel: &Cancel) -> Result<(), String> {
    create_directory(directory)?;
    paths.iter().try_for_each(|path| copy(path, &within(directory, path), cancel))?;
    sync_directory(directory).map_err(cannot("sync", directory))
}

fn copy(from: &Path, to: &Path, cancel: &Cancel) -> Result<(), String> {
    cancel.check()?;
    if from.ends_with(PARTIAL) {
        return Ok(());
    }
    let (found, partial) = (from.symlink_metadata().map_err(cannot("read", from))?, to.with_file_name(PARTIAL));
    if found.is_dir() {
        copy_into(to, &list(from)?, cancel)?;
        return fs::set_permissions(to, found.permissions()).map_err(cannot("write", to));
    }
    files::remove(&partial)?;
    let attempt = || {
        if found.is_symlink() {
            symlink(fs::read_link(from)?, &partial)?;
        } else if found.is_file() {
            fs::copy(from, &partial)?;
            let file = File::open(&partial)?;
            file.set_modified(found.modified()?).and_then(|()| file.sync_all())?;
        } else {
            // Sockets and pipes hold no data.
            return Ok(());
        }
        fs::rename(&partial, to)
    };
    attempt().map_err(cannot(&format!("copy {} to", from.display()), to))
}

/// Removes a file or a tree, if it exists. A mount point is only emptied.
pub(super) fn remove(path: &Path) -> Result<(), String> {
    if !is_directory(path) {
        return files::remove(path);
    }
    list(path)?.iter().try_for_each(|entry| remove(entry))?;
    match fs::remove_dir(path) {
        Err(error) if matches!(error.kind(), ErrorKind::ResourceBusy | ErrorKind::DirectoryNotEmpty) => Ok(()),
        removed => removed.map_err(cannot("remove", path)),
    }
}

pub(super) fn sync_parent(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), sync_directory)
}
