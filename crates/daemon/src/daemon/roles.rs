//! The state file beside the pidfile in which a daemon leaves its roles for the next one
//! ([`hastmon_core::resource::recovery::saved_roles`]). It is kept current because the daemon may die at any moment,
//! and is removed when the daemon is stopped.

use std::path::{Path, PathBuf};
use std::time::Duration;

use hastmon_core::resource::recovery::saved_roles::SavedRoles;
use hastmon_core::time::Instant;
use hastmon_host::os::clock;
use hastmon_host::store::file_name::beside;
use hastmon_host::store::note;

/// A file older than this is ignored, because the start is then not a restart. The systemd unit allows 90 s to start.
const MAX_FILE_AGE: Duration = Duration::from_secs(90);
/// The interval at which the file is rewritten to keep it fresh.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);
/// The delay per resource before a change is written. Changes are batched because each write contains all roles.
const DELAY_PER_RESOURCE: Duration = Duration::from_micros(100);

/// When to write a change that happens now, given the number of resources.
pub(super) fn due(resources: usize) -> Instant {
    clock::now() + DELAY_PER_RESOURCE * u32::try_from(resources).unwrap_or_default()
}

#[derive(Debug)]
pub(super) struct RolesFile {
    path: PathBuf,
    /// What was written last, and when.
    written: Option<(SavedRoles, Instant)>,
    /// The write failure has been logged.
    is_failing: bool,
}

impl RolesFile {
    /// Opens the file, and returns the roles that the previous daemon has just left in it.
    pub(super) fn inherit(pidfile: &Path) -> (Self, SavedRoles) {
        let path = beside(pidfile, "roles");
        // Ignore a file from before the boot, because not every host clears this directory. The clock counts from the
        // boot.
        let longest = MAX_FILE_AGE.min(clock::now().since(Instant::default()));
        let left = note::read(&path).filter(|(_, age)| *age < longest);
        let roles = left.and_then(|(text, _)| SavedRoles::from_text(&text)).unwrap_or_default();
        (Self { path, written: None, is_failing: false }, roles)
    }

    /// Writes the file if the roles have changed or a refresh is due.
    pub(super) fn save(&mut self, roles: SavedRoles) {
        let now = clock::now();
        if self.written.as_ref().is_some_and(|(written, at)| *written == roles && now.since(*at) < REFRESH_INTERVAL) {
            return;
        }
        note::remove(&self.path);
        let failure = roles.to_text().and_then(|text| note::write(&self.path, &text).err());
        if let Some(error) = failure.as_ref().filter(|_| !self.is_failing) {
            log::warn!(
                "cannot write {}: {error}; the next daemon will use the roles from the configuration",
                self.path.display()
            );
        }
        (self.written, self.is_failing) = (Some((roles, now)), failure.is_some());
    }

    /// Removes the file after the daemon has been stopped.
    pub(super) fn remove(self) {
        note::remove(&self.path);
    }
}
