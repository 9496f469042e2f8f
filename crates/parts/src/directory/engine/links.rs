//! Finds the symbolic links that lead from a tree to data which is not replicated.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Component, Path, PathBuf};

use hastmon_sys::mounts;
use rustix::fs::readlinkat;

use super::key::Key;
use super::roots::Access;
use crate::directory::{NOT_ON_DISK, system_root};

/// The files below these are a host's programs, settings, logs and caches. Packages link to them from a service's data.
const HOST_TREES: [&str; 19] = [
    "/bin",
    "/boot",
    "/dev",
    "/etc",
    "/lib",
    "/lib64",
    "/nix",
    "/proc",
    "/run",
    "/sbin",
    "/snap",
    "/sys",
    "/tmp",
    "/usr",
    "/var/cache",
    "/var/lock",
    "/var/log",
    "/var/run",
    "/var/tmp",
];

/// Resolves `.` and `..` without looking at the disk.
fn without_dots(path: &Path) -> PathBuf {
    let mut plain = PathBuf::new();
    for name in path.components() {
        match name {
            Component::ParentDir => _ = plain.pop(),
            other => plain.push(other),
        }
    }
    plain
}

/// Whether a path is on a disk of this host. Only the mount table is read, because a network file system may hang.
fn is_on_disk(path: &Path) -> bool {
    let table = mounts::table().unwrap_or_default();
    let above = table.iter().filter(|mount| path.starts_with(&mount.directory));
    let innermost = above.max_by_key(|mount| mount.directory.components().count());
    innermost.is_none_or(|mount| !NOT_ON_DISK.contains(&mount.kind.as_str()))
}

/// The directory or file to which the link `key` leads, if a move would leave that behind. The `settled` paths move in
/// another way, or are meant to stay. A link within the trees does not count, even if it leads to a further link.
pub(super) fn stranded_target(access: &mut Access, key: &Key, settled: &[PathBuf]) -> Option<PathBuf> {
    let (dir, name) = access.locate(key).ok()?;
    let text = readlinkat(&dir, name, []).ok()?;
    let text = Path::new(OsStr::from_bytes(text.as_bytes()));
    let climbed = text.components().filter(|name| *name == Component::ParentDir).count();
    if text.is_relative() && climbed < key.names().count() {
        return None;
    }
    // The kernel resolves `..` from the real directory, and the tree's own path may lead through links.
    let target = without_dots(&std::fs::read_link(dir.path(b"").components().as_path()).ok()?.join(text));
    let known = || access.roots.0.iter().map(|root| &root.tree.path).chain(settled);
    let is_of_host = |path: &Path| HOST_TREES.iter().any(|top| path.starts_with(top));
    if is_of_host(&target) || known().any(|top| target.starts_with(top)) || !is_on_disk(&target) {
        return None;
    }
    // In the root of a system container, a link means a path in that root.
    if access.roots.of(key).is_ok_and(|root| system_root::path_in(&root.tree.path, &root.path_of(key)).is_some()) {
        return None;
    }
    let (real, found) = (target.canonicalize().ok()?, target.metadata().ok()?);
    let is_data = found.is_dir() || (found.is_file() && found.permissions().mode() & 0o111 == 0);
    // A link to a directory above a tree is a shortcut within an installation.
    let is_related = |top: &PathBuf| {
        is_on_disk(top) && top.canonicalize().is_ok_and(|top| real.starts_with(&top) || top.starts_with(&real))
    };
    (is_data && !is_of_host(&real) && is_on_disk(&real) && !known().any(is_related)).then_some(real)
}

/// The warning for a link.
pub(super) fn explain(link: &str, target: &Path, is_directory: bool) -> String {
    let shown = target.to_string_lossy().replace(char::is_control, "?");
    let remedy = if is_directory { format!("add `directory {shown}`") } else { "replicate its directory".to_owned() };
    format!(
        "{link} is a link to {shown}, which is not replicated. Move the data back, {remedy}, or add `local_path {shown}` \
         if each host has its own"
    )
}
