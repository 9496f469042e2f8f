//! The administrator's WAL archive. `backlog`, `inherited` and `archiver` keep it complete, and `restore` controls what a standby takes from it.

pub(super) mod archiver;
pub(super) mod backlog;
pub(super) mod inherited;
pub(super) mod restore;
pub(super) mod shell;
