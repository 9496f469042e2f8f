//! Reports `directory` lines that would replicate nothing, or the wrong files.

use hastmon_core::config::{Config, Resource, SourceLocations};
use hastmon_core::types::Role;
use hastmon_directory::review;

use super::{CheckReport, prefix};

impl CheckReport {
    pub(super) fn check_directories(&mut self, config: &Config, resource: &Resource, locations: &SourceLocations) {
        let (name, node) = (&resource.name, resource.own_name(&config.node));
        for part in resource.exec.file_parts().filter(|_| resource.role_on_start != Role::Witness) {
            let about = format!("{}{name}: {part}", prefix(locations.part(name, &part.to_string())));
            let found = review(part, config, &self.file);
            found.errors.iter().for_each(|why| self.found.error(format!("{about}: {why}")));
            found.warnings.iter().for_each(|why| self.found.warning(format!("{about}: {why}")));
            if found.is_missing {
                let why = format!("it does not exist on {node}, so nothing is replicated unless the primary has it");
                self.missing_directories.push((name.clone(), format!("{about}: {why}. Check the path")));
            }
        }
    }

    /// Adds the directories that this node lacks. A standby need not have those that are in effect, because the primary
    /// reports its own.
    pub(super) fn warn_of_missing_directories(&mut self) {
        for (resource, text) in std::mem::take(&mut self.missing_directories) {
            if self.is_edited || !self.running_elsewhere.contains(&resource) {
                self.found.warning(text);
            }
        }
    }
}
