//! The `directory` part: replicates trees of files asynchronously. All directories of a resource form one copy.

#[cfg(target_os = "linux")]
mod engine;
mod exclude;
mod plugin;
mod review;
#[cfg(target_os = "linux")]
mod running;
#[cfg_attr(not(target_os = "linux"), expect(dead_code, reason = "only the engine examines the files of a server"))]
mod servers;
#[cfg(target_os = "linux")]
mod system_root;

use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use hastmon_config::directory::DirectoryOptions;
use hastmon_replica::Replica;

pub(crate) use self::plugin::DirectoryPlugin;
pub use self::review::{Review, first_database, review};
use crate::Part;
use crate::marker::Marker;
use crate::shared::disk::DiskWatch;
use crate::shared::replica::ReplicaSetup;

const NEEDS_LINUX: &str = "a replicated directory needs Linux";
/// The types of file systems that are in memory, or that all hosts can mount.
pub const NOT_ON_DISK: [&str; 13] = [
    "autofs",
    "tmpfs",
    "nfs",
    "nfs4",
    "cifs",
    "smb3",
    "ceph",
    "gfs2",
    "ocfs2",
    "fuse.glusterfs",
    "fuse.rclone",
    "fuse.s3fs",
    "fuse.sshfs",
];

/// One replicated directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tree {
    /// Identifies the tree on all hosts.
    pub name: String,
    /// Its place on this host.
    pub path: PathBuf,
    /// The options of its line.
    pub options: DirectoryOptions,
}

/// The mark which says that the service may write to the directories on this node. Setting it copies nothing.
#[must_use]
pub fn hooks(resource: &str, node: &str) -> Box<dyn Part> {
    Box::new(mark(resource, node))
}

/// Whether `part` is a `directory` line that copies this path.
#[must_use]
pub fn copies(part: &hastmon_config::Part, path: &Path) -> bool {
    let hastmon_config::Part::Replicated { path: top, options, .. } = part else { return false };
    let top = crate::shared::volume::resolve(top);
    let real = top.canonicalize().unwrap_or_else(|_| top.clone());
    let Ok(name) = path.strip_prefix(&top).or_else(|_| path.strip_prefix(&real)) else { return false };
    let excludes = exclude::Excludes::new(&DirectoryOptions::of(options).excludes);
    part.has_files() && !excludes.covers(name.as_os_str().as_bytes(), path.is_dir())
}

fn mark(resource: &str, node: &str) -> Marker {
    Marker::with_key(resource, node, "files")
}

/// Builds the copy of all `trees` of a resource. The disks are not watched, because that would keep them mounted.
///
/// # Errors
/// If the state directory cannot be read, or a thread cannot be started.
#[cfg(target_os = "linux")]
pub fn replica(setup: ReplicaSetup, trees: Vec<Tree>, _: DiskWatch) -> Result<Box<dyn Replica>, String> {
    engine::start(setup, &trees).map_err(|error| format!("cannot begin to replicate the files: {error}"))
}

/// Refuses to build a copy.
///
/// # Errors
/// Always.
#[cfg(not(target_os = "linux"))]
pub fn replica(_: ReplicaSetup, _: Vec<Tree>, _: DiskWatch) -> Result<Box<dyn Replica>, String> {
    Err(NEEDS_LINUX.to_owned())
}
