//! The note of the roles that a daemon leaves to the next one ([`hastmon_core::roles`]), beside the pidfile.

use std::path::Path;
use std::time::Duration;

use hastmon_core::roles::Roles;

use crate::file_name::beside;
use crate::note;

/// A daemon that starts later than this after one has left is no restart: the unit gives one 90 s to start.
const LONGEST_RESTART: Duration = Duration::from_secs(90);

/// For the daemon that follows at once.
pub(super) fn leave(pidfile: &Path, roles: &Roles) {
    let path = beside(pidfile, "roles");
    if let Some(Err(error)) = roles.to_text().map(|text| note::write(&path, &text)) {
        log::warn!("cannot write {}: {error}; the next daemon takes the roles of the file", path.display());
    }
}

/// Those that the daemon before has just left.
pub(super) fn inherit(pidfile: &Path) -> Roles {
    let path = beside(pidfile, "roles");
    let left = note::read(&path).filter(|(_, age)| *age < LONGEST_RESTART);
    note::remove(&path);
    left.and_then(|(text, _)| Roles::from_text(&text)).unwrap_or_default()
}
