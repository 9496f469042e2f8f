//! The server's small files, with errors as messages. Call these functions as the server's user.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::Path;

use hastmon_part::store::disk::Layout;
pub(super) use hastmon_sys::files::tail;
use hastmon_sys::files::{self, Replace, replace_file};
use rustix::fs::{CWD, Mode, OFlags};

/// Administrators link configuration files, and backups that run in the server's group must be able to read them.
const SERVER_FILE: Replace = Replace { mode: 0o640, inherit: Some(0o777), follow_link: true, ..Replace::DURABLE };

/// Builds the message for a failed operation on a file.
pub(super) fn cannot(verb: &str, path: &Path) -> impl Fn(io::Error) -> String + use<> {
    let what = format!("cannot {verb} {}", path.display());
    move |error| format!("{what}: {error}")
}

/// The last component of a path; empty if it is not text.
pub(super) fn name(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

/// The text of a file; empty if it cannot be read. Never write the result back, or remove data because of it.
pub(super) fn text(path: &Path) -> String {
    files::read_text(path).unwrap_or_default()
}

/// The text of a file; empty only if it is, or does not exist.
pub(super) fn read_text(path: &Path) -> Result<String, String> {
    Ok(String::from_utf8_lossy(&read(path)?.unwrap_or_default()).into_owned())
}

/// The content of an administrator's file with each line edited. Unchanged lines keep their bytes, in any encoding.
pub(super) fn edited(path: &Path, edit: impl Fn(&str) -> String) -> Result<Vec<u8>, String> {
    let mut content = Vec::new();
    for line in read(path)?.unwrap_or_default().split_inclusive(|byte| *byte == b'\n') {
        let old = String::from_utf8_lossy(line);
        let new = edit(&old);
        content.extend(if new == old { line } else { new.as_bytes() });
    }
    Ok(content)
}

/// The content of a file; `None` if it does not exist.
pub(super) fn read(path: &Path) -> Result<Option<Vec<u8>>, String> {
    match files::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        found => found.map(Some).map_err(cannot("read", path)),
    }
}

/// Replaces a file atomically and durably, unless it has this content. Returns whether it has changed.
pub(super) fn replace(path: &Path, content: impl AsRef<[u8]>) -> Result<bool, String> {
    write(path, content.as_ref(), SERVER_FILE)
}

/// Like [`replace`], for a file of the administrator. The old content is kept beside it.
pub(super) fn replace_with_backup(path: &Path, content: impl AsRef<[u8]>) -> Result<bool, String> {
    write(path, content.as_ref(), Replace { backup: true, ..SERVER_FILE })
}

/// Like [`replace`], without waiting for the disk. For files that are written again before each start of the server.
pub(super) fn replace_unsynced(path: &Path, content: &str) -> Result<bool, String> {
    write(path, content.as_bytes(), Replace { durable: false, ..SERVER_FILE })
}

fn write(path: &Path, content: &[u8], how: Replace) -> Result<bool, String> {
    if files::read(path).is_ok_and(|old| old == content) {
        return Ok(false);
    }
    replace_file(path, content, how).map(|()| true).map_err(cannot("write", path))
}

/// Opens a private file for reading and appending, and creates it if necessary.
pub(super) fn open(path: &Path) -> Result<File, String> {
    files::open(path, OFlags::RDWR | OFlags::APPEND | OFlags::CREATE).map_err(cannot("open", path))
}

/// Creates an empty file durably, unless it exists. Backups that run in the server's group can read it.
pub(super) fn create(path: &Path) -> Result<(), String> {
    if path.exists() {
        return Ok(());
    }
    let created = files::open_at(CWD, path, OFlags::WRONLY | OFlags::CREATE, Mode::from_raw_mode(0o640));
    created.and_then(|_| files::sync_directory(&path.with_file_name("."))).map_err(cannot("create", path))
}

/// Removes a file, if it exists.
pub(super) fn remove(path: &Path) -> Result<(), String> {
    files::remove(path).map_err(cannot("remove", path))
}

/// The paths in a directory; none if it cannot be read.
pub(super) fn entries(directory: &Path) -> impl Iterator<Item = std::path::PathBuf> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// The server's disks. Backups and `pg_rewind` ignore names with the prefix of the test file.
pub(super) const DISKS: Layout = Layout { places, test_file: "pgsql_tmp.hastmon-test" };

/// The directories of the data, the WAL and the tablespaces.
fn places(data: &Path) -> Vec<std::path::PathBuf> {
    [data.to_owned(), data.join("pg_wal")].into_iter().chain(entries(&data.join("pg_tblspc"))).collect()
}

/// The paths in a directory; none if it does not exist.
pub(super) fn list(directory: &Path) -> Result<Vec<std::path::PathBuf>, String> {
    match fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        found => found.and_then(|all| all.map(|entry| Ok(entry?.path())).collect()).map_err(cannot("read", directory)),
    }
}

/// Whether a directory is known to be empty or missing.
pub(super) fn is_empty(directory: &Path) -> bool {
    fs::read_dir(directory).map_or_else(|error| error.kind() == ErrorKind::NotFound, |mut all| all.next().is_none())
}
