//! Finds the symbolic links that lead from a tree to data which is not replicated.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Component, Path, PathBuf};

use hastmon_part::store::exclude::NOT_ON_DISK;
use hastmon_sys::mounts;
use rustix::fs::readlinkat;

use super::key::Key;
use super::roots::{Access, Root, Roots};
use crate::system_root;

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

/// Whether a path is a directory within a tree, which a pattern or hastmon itself excludes.
fn is_excluded_directory(roots: &Roots, path: &Path) -> bool {
    let covers =
        |root: &Root| Some(root.excludes.covers(path.strip_prefix(&root.tree.path).ok()?.as_os_str().as_bytes(), true));
    let mut verdicts = roots.0.iter().filter_map(covers).peekable();
    verdicts.peek().is_some() && verdicts.all(|is_excluded| is_excluded) && is_on_disk(path) && path.is_dir()
}

/// The directory or file to which the link `key` leads, if a move would leave that behind. The `settled` paths move in
/// another way, or are meant to stay. A link within the trees counts only if its target is an excluded directory, and
/// not if it leads to a further link.
pub(super) fn stranded_target(access: &mut Access, key: &Key, settled: &[PathBuf]) -> Option<PathBuf> {
    let (dir, name) = access.locate(key).ok()?;
    let text = readlinkat(&dir, name, []).ok()?;
    let text = Path::new(OsStr::from_bytes(text.as_bytes()));
    let climbed = text.components().filter(|name| *name == Component::ParentDir).count();
    let root = access.roots.of(key).ok()?;
    // In the root of a system container, a link means a path in that root.
    let is_in_system = || system_root::path_in(&root.tree.path, &root.path_of(key)).is_some();
    let inner = without_dots(&root.path_of(&key.parent()).join(text));
    if !settled.iter().any(|top| inner.starts_with(top))
        && is_excluded_directory(&access.roots, &inner)
        && !is_in_system()
    {
        return Some(inner);
    }
    if text.is_relative() && climbed < key.names().count() && !root.is_single() {
        return None;
    }
    // The kernel resolves `..` from the real directory, and the tree's own path may lead through links.
    let target = without_dots(&std::fs::read_link(dir.path(b"").components().as_path()).ok()?.join(text));
    let known = || access.roots.0.iter().map(|root| &root.tree.path).chain(settled);
    // A line that names only a link is meant to move its target, which is usually a setting or a key.
    let is_wanted = |path: &Path| root.is_single() && path.starts_with("/etc");
    let is_of_host = |path: &Path| HOST_TREES.iter().any(|top| path.starts_with(top)) && !is_wanted(path);
    if is_of_host(&target) || known().any(|top| target.starts_with(top)) || !is_on_disk(&target) {
        return None;
    }
    if is_in_system() {
        return None;
    }
    let (real, found) = (target.canonicalize().ok()?, target.metadata().ok()?);
    let is_data = found.is_dir() || (found.is_file() && found.permissions().mode() & 0o111 == 0);
    // A link to a directory above a tree is a shortcut within an installation.
    let is_related = |top: &PathBuf| {
        let is_copied_as_link =
            access.roots.0.iter().any(|root| root.is_single() && root.tree.path == *top && top.is_symlink());
        !is_copied_as_link
            && is_on_disk(top)
            && top.canonicalize().is_ok_and(|top| real.starts_with(&top) || top.starts_with(&real))
    };
    (is_data && !is_of_host(&real) && is_on_disk(&real) && !known().any(is_related)).then_some(real)
}

/// The warning for a link.
pub(super) fn explain(link: &str, target: &Path) -> String {
    let shown = target.to_string_lossy().replace(char::is_control, "?");
    format!(
        "{link} is a link to {shown}, which is not replicated. Move the data back, add `directory {shown}`, or add \
         `local_path {shown}` if each host has its own"
    )
}
