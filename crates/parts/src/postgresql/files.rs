//! Durable changes to small files.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

/// How much of the end of a log is searched for the reason of a failure.
const TAIL_BYTES: u64 = 4096;

/// Builds the message for a failed operation on a file.
pub(super) fn cannot(verb: &str, path: &Path) -> impl Fn(io::Error) -> String + use<> {
    let what = format!("cannot {verb} {}", path.display());
    move |error| format!("{what}: {error}")
}

/// The text of a file; empty if it cannot be read.
pub(super) fn text(path: &Path) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
}

/// Replaces a file atomically and durably, unless it has this content. Returns whether it has changed.
pub(super) fn replace(path: &Path, content: impl AsRef<[u8]>) -> Result<bool, String> {
    write(path, content.as_ref(), true)
}

/// Like [`replace`], without waiting for the disk. For files that are written again before each start of the server.
pub(super) fn replace_unsynced(path: &Path, content: &str) -> Result<bool, String> {
    write(path, content.as_bytes(), false)
}

fn write(path: &Path, content: &[u8], is_durable: bool) -> Result<bool, String> {
    if fs::read(path).is_ok_and(|old| old == content) {
        return Ok(false);
    }
    let path = &fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    let new = path.with_extension("hastmon-new");
    let attempt = || {
        let mut file = File::options().write(true).create(true).truncate(true).mode(0o640).open(&new)?;
        if let Ok(old) = fs::metadata(path) {
            file.set_permissions(old.permissions())?;
        }
        file.write_all(content)?;
        if is_durable {
            file.sync_all()?;
        }
        fs::rename(&new, path)?;
        if is_durable { sync_parent(path) } else { Ok(()) }
    };
    attempt().map(|()| true).map_err(cannot("write", path))
}

/// Opens a private file for reading and appending, and creates it if necessary.
pub(super) fn open(path: &Path) -> Result<File, String> {
    File::options().read(true).append(true).create(true).mode(0o600).open(path).map_err(cannot("open", path))
}

/// Creates an empty file durably, unless it exists. Backups that run in the server's group can read it.
pub(super) fn create(path: &Path) -> Result<(), String> {
    if path.exists() {
        return Ok(());
    }
    let created = File::options().append(true).create(true).mode(0o640).open(path);
    created.and_then(|_| sync_parent(path)).map_err(cannot("create", path))
}

/// Removes a file, if it exists.
pub(super) fn remove(path: &Path) -> Result<(), String> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(cannot("remove", path)(error)),
        _ => Ok(()),
    }
}

fn sync_parent(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), |parent| File::open(parent)?.sync_all())
}

/// The paths in a directory; none if it cannot be read.
pub(super) fn entries(directory: &Path) -> impl Iterator<Item = std::path::PathBuf> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// Whether a directory is known to be empty or missing.
pub(super) fn is_empty(directory: &Path) -> bool {
    fs::read_dir(directory).map_or_else(|error| error.kind() == ErrorKind::NotFound, |mut all| all.next().is_none())
}

/// The end of a log, but nothing before the offset `since`.
pub(super) fn tail(path: &Path, since: u64) -> String {
    let mut bytes = Vec::new();
    let _ = File::open(path).and_then(|mut file| {
        file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(TAIL_BYTES).max(since)))?;
        file.take(TAIL_BYTES).read_to_end(&mut bytes)
    });
    String::from_utf8_lossy(&bytes).into_owned()
}
