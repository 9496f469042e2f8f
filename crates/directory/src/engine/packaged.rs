//! Lets a standby upgrade the packages whose directories in /etc are replicated.
//!
//! A standby normally undoes each change of its own at once. That would remove dpkg's files while it runs. It would
//! also remove the files that are new in a version, and dpkg never installs a removed configuration file again.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use hastmon_sys::packages;

use super::index::Version;
use super::key::Key;
use super::store::Store;

/// The treatment of a file that was changed on a standby.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Treatment {
    /// The primary's state replaces it.
    Undo,
    /// Packages are being installed, so it is examined again later.
    Postpone,
    /// A package has added it. It stays until the primary has a file of this name, or this node becomes primary.
    Keep,
}

/// The configuration files of the installed packages, by the root directory into which they were installed. Each list
/// is read once. `None` while packages are being installed.
#[derive(Default)]
pub(super) struct Packaged(BTreeMap<PathBuf, Option<BTreeSet<PathBuf>>>);

impl Packaged {
    pub(super) fn treatment(&mut self, store: &Store, key: &Key) -> Treatment {
        let Ok(root) = store.roots.of(key) else { return Treatment::Undo };
        // During a first copy or a rebuild, packages get no exception. Their files may have been deleted on the primary
        // on purpose, and must then go here too.
        let Some(top) = packages::root_of(&root.tree.path).filter(|_| store.record.partial.is_empty()) else {
            return Treatment::Undo;
        };
        let read = || (!packages::is_installing(top)).then(|| packages::configuration_files(top));
        let is_new = store.index.present(key).is_some_and(|own| own.version == Version::default());
        match self.0.entry(top.to_owned()).or_insert_with(read) {
            None => Treatment::Postpone,
            Some(files) if is_new && files.contains(&root.path_of(key)) => Treatment::Keep,
            Some(_) => Treatment::Undo,
        }
    }
}
