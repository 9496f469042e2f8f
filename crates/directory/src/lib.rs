//! The `directory` part: replicates trees of files asynchronously. All directories of a resource form one copy.
//!
//! The module `engine` defines most terms. The *survey* lists a primary's files that are open or mapped for writing. The
//! writes to a *silent file* are never notified, so each round of a moment examines it.

#[cfg(target_os = "linux")]
mod engine;
mod plugin;
mod review;
#[cfg(target_os = "linux")]
mod running;
#[cfg_attr(not(target_os = "linux"), expect(dead_code, reason = "only the engine examines the files of a server"))]
mod servers;
#[cfg(target_os = "linux")]
mod system_root;

use std::path::PathBuf;

use hastmon_config::directory::DirectoryOptions;
use hastmon_part::Part;
use hastmon_part::marker::Marker;
use hastmon_part::store::disk::DiskWatch;
use hastmon_part::store::replica::ReplicaSetup;
use hastmon_replica::Replica;

pub use self::plugin::DirectoryPlugin;
pub use self::review::{Review, first_database, review};

const NEEDS_LINUX: &str = "a replicated directory needs Linux";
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
