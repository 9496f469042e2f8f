//! Tells an empty data directory from one whose disk is not mounted.

use hastmon_part::store::data_disk::{check_listed, is_mount_point, require_mounted};

use super::files;
use super::instance::Instance;
use super::side::{Entry, Marks};

/// Records where the data is.
pub(super) fn remember(instance: &Instance) -> Result<(), String> {
    if is_mount_point(&instance.data) {
        files::create(&instance.path(Entry::Mounted))
    } else {
        files::remove(&instance.path(Entry::Mounted))
    }
}

/// Fails if the data may be on a disk that is not mounted. Call it for a directory without data.
pub(super) fn check(instance: &Instance, marks: &Marks) -> Result<(), String> {
    if marks.mounted.get()?.is_none() {
        return check_listed(&instance.data);
    }
    require_mounted(&instance.data, &instance.data, &instance.path(Entry::Mounted).display().to_string())
}
