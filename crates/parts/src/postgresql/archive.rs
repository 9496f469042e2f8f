//! The administrator's WAL archive. `backlog` keeps it complete, and `restore` controls what a standby takes from it.

pub(super) mod backlog;
pub(super) mod restore;
pub(super) mod shell;
