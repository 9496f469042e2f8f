//! The directory under /run through whose files the hooks and the replica helper of one server inform each other.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};

use crate::names::{file_name, resource_directory, run_directory};

/// The directory of the server of this kind.
pub fn directory(kind: &str, resource: &str, node: &str) -> PathBuf {
    resource_directory(run_directory(), resource).join(format!("{kind}@{}", file_name(node)))
}

/// Builds the message for a failed operation in the directory.
pub fn failed(directory: &Path) -> impl Fn(io::Error) -> String {
    move |error| format!("{}: {error}", directory.display())
}

/// Keeps a promotion and the replica helper's actions apart, until the file is closed.
pub fn lock(directory: &Path) -> Result<File, String> {
    let file = File::open(directory).map_err(failed(directory))?;
    flock(&file, FlockOperation::LockExclusive).map_err(io::Error::from).map_err(failed(directory))?;
    Ok(file)
}
