//! The state file beside a worker's lock that records what may be running ([`hastmon_core::worker::leftover`]).

use std::io;
use std::path::{Path, PathBuf};

use hastmon_core::config::Resource;
use hastmon_core::hooks::started_by::StartedBy;
use hastmon_core::worker::leftover::Leftover;

use crate::os::pidfile::Pidfile;
use crate::store::file_name::beside;
use crate::store::note;

fn path_beside(lock: &Path) -> PathBuf {
    beside(lock, "runs")
}

/// Writes the file. Call it while the lock is held.
pub fn write(lock: &Path, resource: &Resource) -> io::Result<()> {
    let text = Leftover::text(&resource.name, &StartedBy::of(resource))
        .ok_or_else(|| io::Error::other("an argument contains a line break"))?;
    note::write(&path_beside(lock), &text)
}

/// Removes the file. Call it while the lock is held. A file that stays only costs a `status` run.
pub fn remove(lock: &Path) {
    note::remove(&path_beside(lock));
}

/// Returns the leftovers recorded beside these locks, each with its lock and whether a worker still holds it. A
/// leftover without a worker that is no longer `configured` is returned only once, because later its script might stop
/// a resource that runs under another name.
pub fn find(
    locks: impl Iterator<Item = PathBuf>,
    configured: impl Fn(&str) -> bool,
) -> impl Iterator<Item = (PathBuf, Leftover, bool)> {
    locks.filter_map(move |lock| {
        let is_held = Pidfile::owner(&lock).is_some_and(|found| found.is_held);
        let left = read(&lock);
        if !is_held && left.as_ref().is_none_or(|left| !configured(&left.resource)) {
            remove(&lock);
        }
        Some((lock, left?, is_held))
    })
}

/// Reads the leftover, without the scripts that no longer exist and so cannot stop it.
pub fn read(lock: &Path) -> Option<Leftover> {
    let left = Leftover::from_text(&note::read(&path_beside(lock))?.0)?;
    let gone: Vec<String> =
        left.started_by.exec.scripts().filter(|path| !Path::new(path).exists()).map(str::to_owned).collect();
    for path in &gone {
        log::warn!(target: &left.resource, "{path} is gone, but processes that it started may still run on this node: check, and stop them by hand");
    }
    left.without(&gone)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn write_test_file(directory: &Path, script: &str) -> PathBuf {
        let lock = directory.join("pid.web");
        let text = Leftover::text("web", &script.into()).unwrap();
        fs::write(path_beside(&lock), text).unwrap();
        fs::set_permissions(path_beside(&lock), fs::Permissions::from_mode(0o600)).unwrap();
        assert_eq!(crate::store::file_name::owner_of(&path_beside(&lock)), Some(lock.clone()));
        lock
    }

    #[test]
    fn file_is_trusted_only_if_private_and_stays_while_its_worker_lives() {
        let directory = tempfile::tempdir().unwrap();
        let lock = write_test_file(directory.path(), "/bin/sh");
        let found = |configured| find([lock.clone()].into_iter(), |_| configured).next();
        let left = Leftover { resource: "web".to_string(), started_by: "/bin/sh".into() };
        let held = Pidfile::acquire(&lock).unwrap();
        assert_eq!(found(false), Some((lock.clone(), left.clone(), true)));
        held.remove().unwrap();
        assert_eq!(found(true), Some((lock.clone(), left, false)));
        fs::set_permissions(path_beside(&lock), fs::Permissions::from_mode(0o666)).unwrap();
        assert_eq!(found(true), None);
    }

    #[test]
    fn leftover_of_a_missing_script_is_forgotten() {
        let directory = tempfile::tempdir().unwrap();
        let lock = write_test_file(directory.path(), "/no/such/script");
        assert_eq!(find([lock.clone()].into_iter(), |_| true).count(), 0);
        assert!(!path_beside(&lock).exists());
    }

    #[test]
    fn leftover_of_a_removed_resource_is_found_once() {
        let directory = tempfile::tempdir().unwrap();
        let lock = write_test_file(directory.path(), "/bin/sh");
        assert_eq!([(); 2].map(|()| find([lock.clone()].into_iter(), |_| false).count()), [1, 0]);
    }
}
