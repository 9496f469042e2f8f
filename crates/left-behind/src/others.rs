//! Finds data that a service uses, but that moves with another resource. The copies of such data are equal, so no
//! comparison shows it. Once the two resources run on different hosts, the service's writes go to a standby's copy, and
//! are replaced.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use hastmon_config::{Program, Resource, word};

use super::usual::is_configuration;
use super::{moved_by, real};

/// The places that resources other than `own` move, each with its resource. A database is left out, because its clients
/// do not use its files.
pub fn data_of_others<'a>(own: &str, resources: impl IntoIterator<Item = &'a Resource>) -> BTreeMap<String, String> {
    let mut all = BTreeMap::new();
    for resource in resources.into_iter().filter(|resource| resource.name != own) {
        let Program::Parts(parts) = &resource.exec else { continue };
        let moved = parts.iter().filter(|part| !part.is_database()).filter_map(moved_by);
        all.extend(moved.map(|name| (name.to_owned(), resource.name.clone())));
    }
    all
}

/// The data of other resources on this host.
pub(super) struct Others {
    /// The real path of each place, its name in the configuration, and its resource.
    places: Vec<(PathBuf, String, String)>,
    /// The paths that the resource itself moves, or marks with `local_path`.
    settled: Vec<PathBuf>,
}

impl Others {
    /// Configuration is left out. A service only reads it, and every host has a current copy.
    pub(super) fn new(moved: &BTreeMap<String, String>, settled: &[PathBuf]) -> Self {
        let places = moved.iter().map(|(name, resource)| (real(name), name.clone(), resource.clone()));
        Self { places: places.filter(|(path, ..)| !is_configuration(path)).collect(), settled: settled.to_vec() }
    }

    fn around(&self, path: &Path) -> Option<&(PathBuf, String, String)> {
        if self.settled.iter().any(|top| path.starts_with(top)) {
            return None;
        }
        self.places.iter().find(|(top, ..)| path.starts_with(top))
    }

    pub(super) fn have(&self, path: &Path) -> bool {
        self.around(path).is_some()
    }

    /// The subject and the text of the warning, if another resource moves this `path` of the service.
    pub(super) fn warning(&self, path: &Path, evidence: &str) -> Option<(String, String)> {
        let (_, name, resource) = self.around(path)?;
        let text = format!(
            "{name} would stay behind in a move, because it moves with {resource} ({evidence}): put its line into this \
             resource, or join the two resources if both write there, or add `local_path {}` if this service only reads it",
            word(name)
        );
        Some((name.clone(), text))
    }
}
