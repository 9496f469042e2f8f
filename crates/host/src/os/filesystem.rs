//! Queries the properties of a file system: whether it is volatile, read-only, full or mounted noexec.

use std::io;
use std::path::Path;

use rustix::fs::{StatFs, StatVfsMountFlags, statfs, statvfs};

/// The relevant properties of a path's file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Filesystem {
    /// The file system is in memory, and empty after a reboot.
    pub is_memory: bool,
    /// The file system belongs to a container, and disappears with it.
    pub is_of_container: bool,
    /// The file system is mounted read-only.
    pub is_read_only: bool,
    /// No free space is left.
    pub is_full: bool,
    /// Programs and scripts on the file system cannot be run.
    pub is_noexec: bool,
}

/// The file system of an existing path.
///
/// # Errors
/// Fails if the path does not exist or is not accessible.
pub fn of(path: &Path) -> io::Result<Filesystem> {
    let (kind, numbers) = (statfs(path)?, statvfs(path)?);
    let (is_memory, is_overlay, is_noexec) = traits(&kind, numbers.f_flag);
    Ok(Filesystem {
        is_memory,
        is_of_container: is_overlay && is_in_container(),
        is_read_only: numbers.f_flag.contains(StatVfsMountFlags::RDONLY),
        is_full: numbers.f_blocks > 0 && numbers.f_bavail == 0,
        is_noexec,
    })
}

/// Detects a container: Docker and Podman leave a file, and Kubernetes sets an environment variable.
fn is_in_container() -> bool {
    ["/.dockerenv", "/run/.containerenv"].iter().any(|path| Path::new(path).exists())
        || std::env::var_os("KUBERNETES_SERVICE_HOST").is_some()
}

/// The system-specific properties: whether the file system is in memory, an overlay, and mounted noexec.
#[cfg(target_os = "linux")]
fn traits(kind: &StatFs, flags: StatVfsMountFlags) -> (bool, bool, bool) {
    // From `linux/magic.h`.
    const TMPFS: i128 = 0x0102_1994;
    const RAMFS: i128 = 0x8584_58f6;
    const OVERLAYFS: i128 = 0x794c_7630;
    let kind = i128::from(kind.f_type);
    (matches!(kind, TMPFS | RAMFS), kind == OVERLAYFS, flags.contains(StatVfsMountFlags::NOEXEC))
}

/// On FreeBSD, only "in memory" is detected.
#[cfg(not(target_os = "linux"))]
fn traits(kind: &StatFs, _: StatVfsMountFlags) -> (bool, bool, bool) {
    let name = kind.f_fstypename.iter().flat_map(|letter| letter.to_ne_bytes());
    (name.take_while(|byte| *byte != 0).eq(*b"tmpfs"), false, false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(target_os = "linux")]
    #[test]
    fn in_memory_file_system_is_detected() {
        let of = |path: &str| of(Path::new(path)).unwrap();
        assert!(of("/dev/shm").is_memory);
        assert!(!of("/proc").is_memory);
        assert!(super::of(Path::new("/nonexistent")).is_err());
    }
}
