//! Finds the unlogged tables of PostgreSQL by their files, which needs no login and takes no lock.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// A directory can change again within this time and keep its time stamp.
const STAMP_RESOLUTION: Duration = Duration::from_secs(2);

/// The unlogged tables in each database directory. A directory is listed again only after it has changed.
#[derive(Clone, Default)]
pub(crate) struct UnloggedFiles(BTreeMap<PathBuf, Listing>);

#[derive(Clone)]
struct Listing {
    /// The time stamp of the directory, unless it was too recent to rely on.
    stamp: Option<SystemTime>,
    /// The numbers of the unlogged relations.
    relations: Vec<String>,
}

impl UnloggedFiles {
    /// The directories in which an unlogged table has pages.
    pub(crate) fn with_rows(&mut self, directories: Vec<PathBuf>) -> Result<Vec<PathBuf>, String> {
        let (mut before, mut found) = (std::mem::take(&mut self.0), Vec::new());
        for directory in directories {
            match self.has_rows(&directory, before.remove(&directory)) {
                Ok(true) => found.push(directory),
                Ok(false) => {}
                // The database was just dropped.
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => return Err(format!("cannot read {}: {error}", directory.display())),
            }
        }
        Ok(found)
    }

    fn has_rows(&mut self, directory: &Path, before: Option<Listing>) -> io::Result<bool> {
        let stamp = fs::metadata(directory)?.modified()?;
        let listing = match before {
            Some(listing) if listing.stamp == Some(stamp) => listing,
            _ => list(directory, stamp)?,
        };
        for relation in &self.0.entry(directory.to_owned()).or_insert(listing).relations {
            // The init fork of a table is empty, unlike that of an index.
            if size(&directory.join(relation))?.is_some_and(|bytes| bytes > 0)
                && size(&directory.join(format!("{relation}_init")))? == Some(0)
            {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Only unlogged relations have an init fork.
fn list(directory: &Path, stamp: SystemTime) -> io::Result<Listing> {
    let is_settled = stamp.elapsed().is_ok_and(|age| age > STAMP_RESOLUTION);
    let mut relations = Vec::new();
    for entry in fs::read_dir(directory)? {
        relations.extend(entry?.file_name().to_string_lossy().strip_suffix("_init").map(str::to_owned));
    }
    Ok(Listing { stamp: is_settled.then_some(stamp), relations })
}

fn size(path: &Path) -> io::Result<Option<u64>> {
    match fs::metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        found => Ok(Some(found?.len())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_is_listed_only_after_a_change_but_sizes_are_current() {
        let (directory, mut files) = (tempfile::tempdir().unwrap(), UnloggedFiles::default());
        let write = |name: &str, content: &str| fs::write(directory.path().join(name), content).unwrap();
        let mut has_rows_at = |seconds| {
            let stamp = SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
            fs::File::open(directory.path()).unwrap().set_modified(stamp).unwrap();
            !files.with_rows(vec![directory.path().to_owned()]).unwrap().is_empty()
        };
        assert!(!has_rows_at(1));
        write("7_init", "");
        write("7", "page");
        assert_eq!([has_rows_at(1), has_rows_at(2)], [false, true]);
        write("7", "");
        assert!(!has_rows_at(2));
    }
}
