//! The versions for the next start on this node. The helper writes them to /run before it reports them, and the core
//! allows a start only if they are the recorded ones or an operator has ordered it.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use hastmon_part::names::{resource_directory, run_directory};
use hastmon_sys::files::{self, Replace};
use serde::{Deserialize, Serialize};

use super::client::Client;
use super::image::Image;
use super::kept::Kept;
use super::surroundings::Surroundings;

/// The instructions for a start. Without any, it uses the images that the names refer to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Plan {
    pub(super) kept: Kept,
    /// By service.
    pub(super) versions: BTreeMap<String, String>,
    /// The name by which a unit refers to the image of a service.
    pub(super) names: BTreeMap<String, String>,
    /// The version of each ID that a container has had. An engine may forget an image that a container still uses.
    pub(super) ids: BTreeMap<String, String>,
    /// The services that were added to a file, and that nobody has started yet.
    pub skipped: BTreeSet<String>,
    /// Those of the last primary.
    pub surroundings: Surroundings,
}

fn path(resource: &str) -> PathBuf {
    resource_directory(run_directory(), resource).join("images.json")
}

impl Plan {
    /// The plan of a resource, which is empty if there is no file. Only a start may depend on it.
    ///
    /// # Errors
    /// If the file cannot be read or parsed. The names of the images may refer to other versions than it had.
    pub fn read(resource: &str) -> Result<Self, String> {
        Self::read_file(&path(resource))
    }

    fn read_file(path: &Path) -> Result<Self, String> {
        let plan = match files::read(path) {
            Ok(text) => serde_json::from_slice(&text).map_err(|error| error.to_string()),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(error.to_string()),
        };
        plan.map_err(|why| {
            format!(
                "cannot read the image versions in {}: {why}. hastmon writes this file again within a minute; if the \
                 error stays, remove it",
                path.display()
            )
        })
    }

    /// Compares with the file itself, so that each look of the helper repairs a damaged one.
    pub(super) fn write(&self, resource: &str) -> Result<(), String> {
        let (path, text) = (path(resource), serde_json::to_string(self).map_err(|error| error.to_string())?);
        let written = files::update_file(&path, &text, Replace::UNSYNCED);
        written.map(drop).map_err(|error| format!("cannot write {}: {error}", path.display()))
    }

    pub(super) fn remove(resource: &str) {
        let _ = files::remove(&path(resource));
    }

    /// Whether no service has a version.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.versions.is_empty()
    }

    /// Whether a container with the image `id` has that version.
    #[must_use]
    pub fn has_version(&self, id: &str, image: &Image) -> bool {
        id == image.id || self.ids.get(id) == Some(&image.version)
    }

    /// The images to start, for services with the names in their file. Each comes with a name that refers to it, which is
    /// the file's if possible.
    ///
    /// # Errors
    /// If this node lacks one.
    pub fn images(&self, client: &Client, services: &[(String, &str)]) -> Result<Vec<(String, Image)>, String> {
        let named = client.find_all(&Vec::from_iter(services.iter().map(|(_, name)| *name)))?;
        let mut all = Vec::new();
        for ((service, name), named) in services.iter().zip(named) {
            let Some(version) = self.versions.get(service) else {
                let missing = || format!("the image {name} of {service} is missing: pull or build it on this host");
                all.push(((*name).to_owned(), named.ok_or_else(missing)?));
                continue;
            };
            let settings = self.kept.store.archive(version).map(|archive| archive.settings);
            match named {
                Some(image) if image.version == *version && settings.is_none_or(|kept| kept == image.settings) => {
                    all.push(((*name).to_owned(), image));
                }
                _ => {
                    let missing = || format!("the recorded image of {service} has not reached this host");
                    all.push((self.kept.name(version), self.kept.provide(client, version)?.ok_or_else(missing)?));
                }
            }
        }
        Ok(all)
    }

    /// Makes the names by which a unit starts `start`, or the Compose services below it, refer to the planned versions.
    /// Returns whether it has any. The helper gives a name back to its former image once the container runs.
    ///
    /// # Errors
    /// If this node lacks a version.
    pub fn assign_names(&self, client: &Client, start: &str) -> Result<bool, String> {
        let is_own = |service: &String| self.versions.contains_key(service) && service.split('/').next() == Some(start);
        let own = self.names.iter().filter(|(service, name)| is_own(service) && Image::is_tag(name));
        let own: Vec<(String, &str)> = own.map(|(service, name)| (service.clone(), name.as_str())).collect();
        for ((_, name), (kept, _)) in own.iter().zip(self.images(client, &own)?) {
            if kept != *name {
                if client.find(name)?.is_some() {
                    client.tag(name, &self.kept.displaced_name(name))?;
                }
                client.tag(&kept, name)?;
            }
        }
        Ok(!own.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn missing_file_is_no_plan() {
        let directory = tempfile::tempdir().unwrap();
        for name in ["images.json", "resource-web/images.json"] {
            assert_eq!(Plan::read_file(&directory.path().join(name)), Ok(Plan::default()));
        }
    }

    #[test]
    fn unreadable_file_is_an_error_that_names_it_and_the_remedy() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("images.json");
        let assert_refused = || {
            let why = Plan::read_file(&file).unwrap_err();
            assert!(why.contains(file.to_str().unwrap()) && why.ends_with("remove it"), "{why}");
        };
        for text in ["", r#"{"versions":{"shop/web":"1"#, r#"{"versions":1}"#] {
            fs::write(&file, text).unwrap();
            assert_refused();
        }
        fs::write(&file, r#"{"versions":{"shop/web":"1a"}}"#).unwrap();
        assert!(!Plan::read_file(&file).unwrap().is_empty());
        fs::remove_file(&file).unwrap();
        fs::create_dir(&file).unwrap();
        assert_refused();
    }
}
