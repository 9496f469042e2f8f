//! Tells an empty data directory from one whose disk is not mounted.

use std::path::{Path, PathBuf};

use super::files;
use super::instance::Instance;
use super::side::{Entry, Marks};

/// The mount point that holds `path`, according to a table in the format of fstab(5).
fn mount_point(table: &str, path: &Path) -> PathBuf {
    let lines = table.lines().filter(|line| !line.trim_start().starts_with('#'));
    let points = lines.filter_map(|line| Some(PathBuf::from(line.split_whitespace().nth(1)?.replace(r"\040", " "))));
    points.filter(|point| path.starts_with(point)).max().unwrap_or_else(|| "/".into())
}

fn mounted(path: &Path) -> PathBuf {
    mount_point(&files::text(Path::new("/proc/self/mounts")), path)
}

pub(crate) fn is_mount_point(path: &Path) -> bool {
    mounted(path) == path
}

/// Records where the data is.
pub(super) fn remember(instance: &Instance) -> Result<(), String> {
    if is_mount_point(&instance.data) {
        files::create(&instance.path(Entry::Mounted))
    } else {
        files::remove(&instance.path(Entry::Mounted))
    }
}

/// Fails if the data may be on a disk that is not mounted. Call it for a directory without data.
pub(super) fn check(instance: &Instance, marks: &Marks) -> Result<(), String> {
    if marks.mounted.get()?.is_none() {
        return check_listed(&instance.data);
    }
    require(&instance.data, &instance.data, &instance.path(Entry::Mounted).display().to_string())
}

/// Fails if `path`, which has no symbolic links, belongs on a disk in /etc/fstab that is not mounted.
pub(crate) fn check_listed(path: &Path) -> Result<(), String> {
    require(path, &mount_point(&files::text(Path::new("/etc/fstab")), path), "its line in /etc/fstab")
}

fn require(path: &Path, expected: &Path, record: &str) -> Result<(), String> {
    if mounted(path).starts_with(expected) {
        return Ok(());
    }
    Err(format!("{} is not mounted: mount it, or remove {record} if that disk is gone", expected.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deepest_mount_point_holds_a_path() {
        let table = "a /srv/my\\040db/ xfs\n#b /srv/old xfs\nc /srv ext4\nd none swap\n";
        for (path, point) in [("/srv/my db/15", "/srv/my db"), ("/srv/old/15", "/srv"), ("/srv2", "/")] {
            assert_eq!(mount_point(table, Path::new(path)), Path::new(point));
        }
    }
}
