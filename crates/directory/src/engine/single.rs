//! Decides whether a `directory` line names a single file.
//!
//! Such a file is replicated as a tree of its own: its parent directory, restricted to the file's name. A rename over
//! that name is then a change like any other. The parent's own attributes and its other files are left alone.
//!
//! The tree of a file has another key than that of a directory at the same path. Two nodes that disagree about the
//! kind therefore copy nothing for that line.

use std::os::unix::ffi::OsStrExt as _;

use hastmon_part::names::resource_file_name;

use super::decide::Record;
use super::key::{JOURNALS, Key, SHARED_MEMORY};
use crate::Tree;

/// Ends the key of a single file's tree. In an escaped path, `=` is never followed by these letters.
const SUFFIX: &str = "=only";

pub(super) fn key_of(tree: &Tree, is_single: bool) -> Key {
    Key::default().join(resource_file_name(&tree.name).as_bytes()).with_suffix(if is_single { SUFFIX } else { "" })
}

/// Whether the line of `tree` names a single file now.
///
/// A directory that the copy knows stays a directory, so that its loss is reported. Otherwise the disk decides. If the
/// path does not exist, the primary's kind counts, or else the kind that it had here.
pub(super) fn is_single(tree: &Tree, record: &Record) -> bool {
    let (file, directory) = (key_of(tree, true), key_of(tree, false));
    let is_volume = !tree.name.starts_with('/');
    if is_volume || record.identities.get(&directory).is_some_and(|known| known.directory.is_some()) {
        return false;
    }
    let is_only_on_primary = |key: &Key| record.partial.contains(key) && !record.identities.contains_key(key);
    match tree.path.metadata() {
        Ok(found) => !found.is_dir(),
        Err(_) if is_only_on_primary(&file) => true,
        Err(_) => record.identities.contains_key(&file) && !is_only_on_primary(&directory),
    }
}

/// The names that the tree of a single file replicates. The file may be a SQLite database, which is of no use without
/// its journals. A journal that has a line of its own is left to that line.
pub(super) fn names(tree: &Tree, all: &[Tree]) -> Vec<Vec<u8>> {
    let own = tree.path.file_name().unwrap_or_default().as_bytes();
    let mut names = vec![own.to_vec()];
    for suffix in JOURNALS.into_iter().chain([SHARED_MEMORY]) {
        if all.iter().all(|other| other.name.strip_suffix(suffix) != Some(tree.name.as_str())) {
            names.push([own, suffix.as_bytes()].concat());
        }
    }
    names
}

/// The message for a standby, if its path and the primary's are of different kinds.
pub(super) fn mismatch(tree: &Tree, own: &Record, theirs: &Record, primary: &str) -> Option<String> {
    let has = |record: &Record, is_single| record.identities.contains_key(&key_of(tree, is_single));
    let path = tree.path.display();
    if has(own, true) && has(theirs, false) {
        Some(format!(
            "{path} is a file here, but not on {primary}. Copy it to {primary} with its owner, or remove it here. If \
             {primary} has the file, upgrade hastmon there"
        ))
    } else if has(own, false) && has(theirs, true) && tree.path.is_dir() {
        Some(format!("{path} is a file on {primary}, but a directory here. Move the directory away"))
    } else {
        None
    }
}
