//! The note of the roles that a daemon leaves to the next one ([`hastmon_core::roles`]), beside the pidfile. It is kept up to date, because a daemon may
//! die at any moment, and is removed by one that is stopped.

use std::path::{Path, PathBuf};
use std::time::Duration;

use hastmon_core::roles::Roles;
use hastmon_core::time::Instant;

use crate::file_name::beside;
use crate::note;
use crate::os::clock;

/// A daemon that starts later than this after the note was written is no restart: the unit gives one 90 s to start.
const LONGEST_RESTART: Duration = Duration::from_secs(90);
/// So it is written again after this time.
const RENEW_EVERY: Duration = Duration::from_secs(10);
/// A change is noted after this time for each resource, with all others until then: each note has all of them.
const GATHER_EACH: Duration = Duration::from_micros(100);

/// When a change is noted that happens now, among so many resources.
pub(super) fn due(resources: usize) -> Instant {
    clock::now() + GATHER_EACH * u32::try_from(resources).unwrap_or_default()
}

#[derive(Debug)]
pub(super) struct Note {
    path: PathBuf,
    /// What was written last, and when.
    written: Option<(Roles, Instant)>,
    /// That it cannot be written has been told.
    is_failing: bool,
}

impl Note {
    /// With the roles that the daemon before has just had.
    pub(super) fn inherit(pidfile: &Path) -> (Self, Roles) {
        let path = beside(pidfile, "roles");
        // The clock counts from the boot, and not every host empties that place then.
        let longest = LONGEST_RESTART.min(clock::now().since(Instant::default()));
        let left = note::read(&path).filter(|(_, age)| *age < longest);
        let roles = left.and_then(|(text, _)| Roles::from_text(&text)).unwrap_or_default();
        (Self { path, written: None, is_failing: false }, roles)
    }

    /// Writes it, if that is due.
    pub(super) fn keep(&mut self, roles: Roles) {
        let now = clock::now();
        if self.written.as_ref().is_some_and(|(written, at)| *written == roles && now.since(*at) < RENEW_EVERY) {
            return;
        }
        note::remove(&self.path);
        let failure = roles.to_text().and_then(|text| note::write(&self.path, &text).err());
        if let Some(error) = failure.as_ref().filter(|_| !self.is_failing) {
            log::warn!("cannot write {}: {error}; the next daemon takes the roles of the file", self.path.display());
        }
        (self.written, self.is_failing) = (Some((roles, now)), failure.is_some());
    }

    /// The daemon has been stopped.
    pub(super) fn remove(self) {
        note::remove(&self.path);
    }
}
