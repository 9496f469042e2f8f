//! State files that record which mount on a directory belongs to a device, in case the device later loses its name.
//! Like the mount, they do not survive a reboot.

use std::fs;
use std::path::{Path, PathBuf};

use hastmon_sys::mounts::Mount;
use rustix::fs::{Access, access, statvfs};

use crate::names::{file_name, run_directory};

/// The state file of one mount point.
pub(super) struct MountRecord(PathBuf);

impl MountRecord {
    pub(super) fn of(directory: &Path) -> Self {
        Self(path("mounted", directory))
    }

    /// The last mount of the device on this directory.
    pub(super) fn read(&self, device: &str) -> Option<RecordedMount> {
        let text = fs::read_to_string(&self.0).ok()?;
        let mut lines = text.strip_prefix(device)?.strip_prefix('\n')?.lines();
        let source = lines.next()?.to_owned();
        let (disk, root) = lines.next()?.split_once(' ')?;
        let (major, minor) = disk.split_once(':')?;
        Some(RecordedMount { source, disk: (major.parse().ok()?, minor.parse().ok()?), root: root.into() })
    }

    /// Whether a part has recorded a mount on this directory.
    #[cfg(target_os = "linux")]
    pub(super) fn exists(&self) -> bool {
        self.0.exists()
    }

    /// Whether this mount is the one recorded for the device.
    pub(super) fn has(&self, device: &str, mount: &Mount) -> bool {
        fs::read_to_string(&self.0).is_ok_and(|recorded| recorded == text(device, mount))
    }

    /// Records the mount. If that fails, a device that loses its name is identified by the disk's other names.
    pub(super) fn write(&self, device: &str, mount: &Mount) {
        if !self.has(device, mount) {
            let _ = self.0.parent().map(fs::create_dir_all);
            let _ = fs::write(&self.0, text(device, mount));
        }
    }

    /// Removes the record, once the device is no longer mounted.
    pub(super) fn remove(&self) {
        let _ = fs::remove_file(&self.0);
    }
}

/// The fields of a [`Mount`] that a [`MountRecord`] keeps.
#[cfg_attr(not(target_os = "linux"), expect(dead_code, reason = "only Linux has mounts that are in no table"))]
pub(super) struct RecordedMount {
    pub(super) source: String,
    pub(super) disk: (u32, u32),
    pub(super) root: PathBuf,
}

/// A file that exists from before a node mounts a file system until the kernel is seen to have released it. It outlives
/// a killed `stop` and a restart of hastmon, and spares all other nodes the search for hidden users.
pub(super) struct InUse(PathBuf);

impl InUse {
    /// The name includes the node, because several nodes may run on one machine.
    pub(super) fn of(node: &str, directory: &Path) -> Self {
        Self(path(&format!("in-use-{}", file_name(node)), directory))
    }

    /// A failure is covered by [`Self::may_be_set`].
    pub(super) fn set(&self) {
        if !self.0.exists() {
            let _ = self.0.parent().map(fs::create_dir_all);
            let _ = fs::write(&self.0, "");
        }
    }

    pub(super) fn clear(&self) {
        let _ = fs::remove_file(&self.0);
    }

    /// Whether the file exists, or could not have been created.
    pub(super) fn may_be_set(&self) -> bool {
        let Some(directory) = self.0.ancestors().skip(1).find(|directory| directory.exists()) else { return true };
        let has_inodes = statvfs(directory).is_ok_and(|found| found.f_files == 0 || found.f_ffree > 0);
        self.0.try_exists().unwrap_or(true) || !has_inodes || access(directory, Access::WRITE_OK).is_err()
    }
}

fn path(kind: &str, directory: &Path) -> PathBuf {
    let name = directory.components().collect::<PathBuf>().display().to_string();
    run_directory().join("hastmon").join(format!("{kind}-{}", file_name(&name)))
}

fn text(device: &str, mount: &Mount) -> String {
    let (major, minor) = mount.disk;
    format!("{device}\n{}\n{major}:{minor} {}\n", mount.source, mount.root.display())
}
