//! Finds out whether the disk of a data directory is mounted. Without its disk, a directory only looks empty.

use std::path::{Path, PathBuf};

use hastmon_sys::{files, mounts};

/// Whether a file system is mounted at `path`.
pub fn is_mount_point(path: &Path) -> bool {
    mounted(path) == path
}

/// Fails if `path`, which has no symbolic links, belongs on a disk in /etc/fstab that is not mounted.
pub fn check_listed(path: &Path) -> Result<(), String> {
    let fstab = files::read_text(Path::new("/etc/fstab")).unwrap_or_default();
    require_mounted(path, &listed(&fstab, path), "its line in /etc/fstab")
}

/// Fails unless `path` is on a mount at or below `expected`. `record` names the source of that expectation.
pub fn require_mounted(path: &Path, expected: &Path, record: &str) -> Result<(), String> {
    if mounted(path).starts_with(expected) {
        return Ok(());
    }
    Err(format!("{} is not mounted: mount it, or remove {record} if that disk is gone", expected.display()))
}

/// The mount point that holds `path` now.
fn mounted(path: &Path) -> PathBuf {
    let table = mounts::table().unwrap_or_default();
    deepest(table.into_iter().map(|mount| mount.directory), path)
}

/// The mount point that holds `path` according to the text of an fstab(5).
fn listed(fstab: &str, path: &Path) -> PathBuf {
    let mut points = Vec::new();
    for line in fstab.lines() {
        if !line.trim_start().starts_with('#')
            && let Some(point) = line.split_whitespace().nth(1)
        {
            points.push(mounts::unescaped(point.as_bytes()).into());
        }
    }
    deepest(points.into_iter(), path)
}

fn deepest(points: impl Iterator<Item = PathBuf>, path: &Path) -> PathBuf {
    points.filter(|point| path.starts_with(point)).max().unwrap_or_else(|| "/".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deepest_mount_point_holds_a_path() {
        let table = "a /srv/my\\040db/ xfs\n#b /srv/old xfs\nc /srv ext4\nd none swap\n";
        for (path, point) in [("/srv/my db/15", "/srv/my db"), ("/srv/old/15", "/srv"), ("/srv2", "/")] {
            assert_eq!(listed(table, Path::new(path)), Path::new(point));
        }
    }
}
