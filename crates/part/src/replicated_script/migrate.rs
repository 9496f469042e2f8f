//! Gives a copy that 1.0.0-beta.1 has managed its record. That release left only the lock of the replica helper.

use std::fs;
use std::path::Path;
use std::time::Duration;

use super::record::Record;

const LOCK: &str = "helper.lock";
/// An older lock was not created by this helper, which comes here right after it has taken the lock.
const NEW_LOCK_AGE: Duration = Duration::from_secs(2);

/// Writes the record of a copy that has none, and returns it. A new copy's record is written too, before the script first
/// runs. Otherwise the next helper would take this one's lock for that of the old release.
pub(super) fn first_record(directory: &Path) -> Record {
    let age = fs::metadata(directory.join(LOCK)).ok().and_then(|lock| lock.modified().ok()?.elapsed().ok());
    let record = if age > Some(NEW_LOCK_AGE) { Record::inherited() } else { Record::default() };
    // Each step repeats this, and reports a failure.
    let _ = record.write(directory);
    record
}

#[cfg(test)]
mod tests {
    use std::time::{SystemTime, UNIX_EPOCH};

    use super::*;

    fn lock(directory: &Path, time: SystemTime) {
        fs::File::create(directory.join(LOCK)).unwrap().set_modified(time).unwrap();
    }

    #[test]
    fn copy_of_9fd4a59_belongs_to_the_cluster_after_a_crash_at_any_step() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        lock(path, UNIX_EPOCH);
        // The first attempt ends before the file is in place.
        fs::create_dir(path.join("script-copy")).unwrap();
        assert_eq!(first_record(path), Record::inherited());
        fs::remove_dir(path.join("script-copy")).unwrap();
        assert_eq!(Record::read(path), None);
        assert_eq!(first_record(path), Record::inherited());
        fs::remove_file(path.join(LOCK)).unwrap();
        assert_eq!(Record::read(path), Some(Record::inherited()));
    }

    #[test]
    fn new_copy_stays_outside_if_its_first_helper_crashes() {
        let directory = tempfile::tempdir().unwrap();
        lock(directory.path(), SystemTime::now() + Duration::from_secs(3600));
        assert_eq!(first_record(directory.path()), Record::default());
        lock(directory.path(), UNIX_EPOCH);
        assert_eq!(Record::read(directory.path()), Some(Record::default()));
    }
}
