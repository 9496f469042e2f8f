//! The mark of a resource that runs on this host without hastmon. While it exists, hooks leave the parts alone.
//!
//! The mark is under /run, because the end of a lease must not wait for a disk. With systemd, each boot creates it
//! again before hastmon starts.

use std::fs;
use std::path::{Path, PathBuf};

use hastmon_sys::files::{self, Replace, replace_file};

use crate::names::{resource_file_name, run_directory};

/// The mark of one resource on one node.
#[derive(Debug)]
pub struct DetachMark {
    resource: String,
    file_name: String,
}

impl DetachMark {
    /// Touches no file.
    #[must_use]
    pub fn new(resource: &str, node: &str) -> Self {
        Self { resource: resource.to_owned(), file_name: resource_file_name(&format!("{resource}@{node}")) }
    }

    fn path(&self) -> PathBuf {
        run_directory().join("hastmon-detached").join(&self.file_name)
    }

    fn returning(&self) -> PathBuf {
        self.path().with_file_name(format!("{}~undo", self.file_name))
    }

    fn boot_rule(&self) -> PathBuf {
        format!("/etc/tmpfiles.d/hastmon-detached-{}.conf", self.file_name).into()
    }

    /// Whether the resource is detached.
    #[must_use]
    pub fn is_set(&self) -> bool {
        self.path().exists()
    }

    /// Why hastmon cannot run the resource, if it is detached and not being taken back.
    #[must_use]
    pub fn obstacle(&self) -> Option<String> {
        let name = &self.resource;
        (self.is_set() && !self.returning().exists())
            .then(|| format!("it is detached on this host. To take it back: hastmonctl detach --undo {name}"))
    }

    /// The nodes that were drained for the detach.
    #[must_use]
    pub fn drained(&self) -> Vec<String> {
        fs::read_to_string(self.path()).unwrap_or_default().split_whitespace().map(str::to_owned).collect()
    }

    /// Sets the mark, and records the nodes that were drained for it.
    ///
    /// # Errors
    /// If a file cannot be written.
    pub fn set(&self, drained: &[String]) -> Result<(), String> {
        let (path, nodes) = (self.path(), drained.join(" "));
        if crate::service_manager::has_systemd() {
            write(&self.boot_rule(), &format!("f {} 0644 - - - {nodes}\n", path.display()))?;
        }
        write(&path, &nodes)
    }

    /// Lets the resource count as started again, while its parts are still left alone.
    ///
    /// # Errors
    /// If a file cannot be written.
    pub fn begin_return(&self) -> Result<(), String> {
        write(&self.returning(), "")
    }

    /// Removes the mark.
    ///
    /// # Errors
    /// If a file cannot be removed.
    pub fn clear(&self) -> Result<(), String> {
        for path in [self.boot_rule(), self.path(), self.returning()].iter().filter(|path| path.exists()) {
            files::remove(path).map_err(|error| format!("cannot remove {}: {error}", path.display()))?;
        }
        Ok(())
    }
}

/// Writes a file that all users can read, with its directory.
fn write(path: &Path, text: &str) -> Result<(), String> {
    let directory = path.parent().map_or(Ok(()), fs::create_dir_all);
    directory
        .and_then(|()| replace_file(path, text, Replace { mode: 0o644, ..Replace::DURABLE }))
        .map_err(|error| format!("cannot write {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_of_0014a6ba_keep_their_meaning() {
        let mark = DetachMark::new("web", "a");
        assert_eq!(mark.path(), run_directory().join("hastmon-detached/web@a"));
        assert_eq!(mark.boot_rule(), Path::new("/etc/tmpfiles.d/hastmon-detached-web@a.conf"));

        // An absolute name replaces the directory under /run, which only root can write.
        let directory = tempfile::tempdir().unwrap();
        let mark = DetachMark { file_name: directory.path().join("web@a").display().to_string(), ..mark };
        fs::write(directory.path().join("web@a"), "b c").unwrap();
        assert_eq!(mark.drained(), ["b", "c"]);
        assert!(mark.obstacle().is_some());
        fs::write(directory.path().join("web@a~undo"), "").unwrap();
        assert!(mark.is_set() && mark.obstacle().is_none());
    }
}
