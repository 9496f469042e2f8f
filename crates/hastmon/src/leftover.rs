//! The note of what may run ([`hastmon_core::leftover`]), beside the lock of its worker. It may hold secrets, and it names what is run as root.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use hastmon_core::config::{Program, Resource};
use hastmon_core::leftover::Leftover;
use rustix::fs::OFlags;

use crate::file_name::beside;
use crate::os::file::open_own;
use crate::os::pidfile::Pidfile;

/// Longer than any list of parts that a configuration may have.
const MOST_BYTES: u64 = 1024 * 1024;
/// The bits of a mode that let others than the owner write.
const OTHERS_WRITE: u32 = 0o022;

fn path_beside(lock: &Path) -> PathBuf {
    beside(lock, "runs")
}

/// The lock, if this is a note.
pub(crate) fn lock_of(path: &Path) -> Option<PathBuf> {
    Some(path.with_file_name(path.file_name()?.to_str()?.strip_suffix("~runs")?))
}

/// To be called while the lock is held.
pub(crate) fn write(lock: &Path, resource: &Resource) -> io::Result<()> {
    let text =
        Leftover::text(&resource.name, &resource.exec).ok_or_else(|| io::Error::other("a word has a line end"))?;
    // One that somebody else has put there gets no secret.
    remove(lock);
    open_own(&path_beside(lock), OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)?.write_all(text.as_bytes())
}

/// To be called while the lock is held. One that stays costs a call of `status`.
pub(crate) fn remove(lock: &Path) {
    let _ = fs::remove_file(path_beside(lock));
}

/// What is noted beside these locks and has no worker, by resource.
pub(crate) fn find(locks: impl Iterator<Item = PathBuf>) -> BTreeMap<String, Program> {
    let is_free = |lock: &PathBuf| Pidfile::found(lock).is_none_or(|found| !found.is_held);
    locks.filter(is_free).filter_map(|lock| usable(&lock)).map(|left| (left.resource, left.runs)).collect()
}

fn usable(lock: &Path) -> Option<Leftover> {
    let left = read(lock)?;
    let gone: Vec<String> = left.runs.scripts().filter(|path| !Path::new(path).exists()).map(str::to_owned).collect();
    for path in &gone {
        log::warn!(target: &left.resource, "{path} is gone, and what it has started may still run on this node: look, and stop it by hand");
    }
    let left = left.without(&gone);
    if left.is_none() {
        remove(lock);
    }
    left
}

fn read(lock: &Path) -> Option<Leftover> {
    let file = open_own(&path_beside(lock), OFlags::RDONLY).ok().filter(is_ours)?;
    Leftover::from_text(&io::read_to_string(file.take(MOST_BYTES)).ok()?)
}

/// The pidfile may be in a directory of everybody.
fn is_ours(file: &File) -> bool {
    let me = rustix::process::geteuid().as_raw();
    file.metadata().is_ok_and(|found| found.uid() == me && found.mode() & OTHERS_WRITE == 0)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn noted(directory: &Path, script: &str) -> PathBuf {
        let lock = directory.join("pid.web");
        let text = Leftover::text("web", &Program::Script(script.into())).unwrap();
        fs::write(path_beside(&lock), text).unwrap();
        fs::set_permissions(path_beside(&lock), fs::Permissions::from_mode(0o600)).unwrap();
        assert_eq!(lock_of(&path_beside(&lock)), Some(lock.clone()));
        lock
    }

    #[test]
    fn a_note_counts_only_without_a_worker_and_if_nobody_else_could_write_it() {
        let directory = tempfile::tempdir().unwrap();
        let lock = noted(directory.path(), "/bin/sh");
        let found = || find([lock.clone()].into_iter());
        assert_eq!(found(), [("web".to_string(), Program::Script("/bin/sh".into()))].into());
        let held = Pidfile::acquire(&lock).unwrap();
        assert!(found().is_empty());
        held.remove().unwrap();
        fs::set_permissions(path_beside(&lock), fs::Permissions::from_mode(0o666)).unwrap();
        assert!(found().is_empty());
    }

    #[test]
    fn the_note_of_a_script_that_is_gone_is_forgotten() {
        let directory = tempfile::tempdir().unwrap();
        let lock = noted(directory.path(), "/no/such/script");
        assert!(find([lock.clone()].into_iter()).is_empty());
        assert!(!path_beside(&lock).exists());
    }
}
