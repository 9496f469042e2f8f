//! What a file system does with a file besides keeping it: whether it forgets, refuses to write, or to run. Asks the system; decides nothing.

use std::io;
use std::path::Path;

use rustix::fs::{StatFs, StatVfsMountFlags, statfs, statvfs};

/// What matters of the file system of a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Filesystem {
    /// It is in memory, and empty after a restart of the host.
    pub is_memory: bool,
    /// It is that of a container, and gone with it.
    pub is_of_container: bool,
    /// Nothing can be written.
    pub is_read_only: bool,
    /// There is no room left.
    pub is_full: bool,
    /// Programs and scripts on it cannot be run.
    pub is_noexec: bool,
}

/// The file system of a path that exists.
///
/// # Errors
/// It does not exist, or may not be looked at.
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

/// What engines of containers leave inside: Docker and Podman a file, Kubernetes the address of its own service.
fn is_in_container() -> bool {
    ["/.dockerenv", "/run/.containerenv"].iter().any(|path| Path::new(path).exists())
        || std::env::var_os("KUBERNETES_SERVICE_HOST").is_some()
}

/// What each system tells in its own way: whether it is in memory, an overlay, and mounted noexec.
#[cfg(target_os = "linux")]
fn traits(kind: &StatFs, flags: StatVfsMountFlags) -> (bool, bool, bool) {
    // From `linux/magic.h`.
    const TMPFS: i128 = 0x0102_1994;
    const RAMFS: i128 = 0x8584_58f6;
    const OVERLAYFS: i128 = 0x794c_7630;
    let kind = i128::from(kind.f_type);
    (matches!(kind, TMPFS | RAMFS), kind == OVERLAYFS, flags.contains(StatVfsMountFlags::NOEXEC))
}

/// FreeBSD tells only the first here.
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
    fn a_file_system_in_memory_is_told_from_others() {
        let of = |path: &str| of(Path::new(path)).unwrap();
        assert!(of("/dev/shm").is_memory);
        assert!(!of("/proc").is_memory);
        assert!(super::of(Path::new("/nonexistent")).is_err());
    }
}
