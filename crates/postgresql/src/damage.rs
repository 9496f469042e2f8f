//! Recognizes a data directory on which no server can start, and finds out what is still known about it. Nothing here
//! needs the control file to be intact.

use hastmon_replica::{CopyId, Origin, Position};

use super::instance::Instance;
use super::local_wal::LocalWal;
use super::need::End;
use super::origin::LastRole;
use super::{control, files};

/// The ID under which an operator can order damaged data to be replaced, if it has lost its own.
const UNKNOWN_COPY: CopyId = CopyId(0xdada_dada_dada_dada);
/// Without one of these, the server exits before its recovery begins, or hastmon cannot prepare its start.
const NEEDED_DIRECTORIES: [&str; 3] = ["base", "pg_wal", "pg_notify"];

/// Data that cannot be started.
pub(super) struct Damage {
    pub(super) why: String,
    pub(super) id: CopyId,
    /// Set if the data is known to have been written under this cluster.
    pub(super) trace: Option<Trace>,
}

/// The history of damaged data, from standby.signal and the WAL.
#[derive(Clone, Copy)]
pub(super) struct Trace {
    pub(super) database: u64,
    pub(super) role: LastRole,
    /// The WAL reaches at least this position.
    position: Position,
}

impl Trace {
    pub(super) const fn least_end(self) -> End {
        End { position: self.position, is_exact: false, is_own: self.role.is_writer() }
    }
}

impl Damage {
    /// `signal` is the text of standby.signal. With an empty one, only an operator's order replaces the data.
    pub(super) fn new(instance: &Instance, node: &str, signal: &[u8], why: String) -> Self {
        let copy = control::last_copy_id(instance, node);
        let role = copy.and_then(|copy| LastRole::recorded(instance, signal, copy));
        let trace = role.filter(|role| role.origin() == Origin::Cluster).and_then(|role| {
            let (database, position) = LocalWal::find(instance).last_header()?;
            Some(Trace { database, role, position })
        });
        Self { why, id: copy.unwrap_or(UNKNOWN_COPY), trace }
    }
}

/// Fails if the data has damage that no repair undoes. A running server may be writing the control file, so call this
/// only for a stopped one.
pub(super) fn check(instance: &Instance) -> Result<(), String> {
    control::verify(instance)?;
    let version = instance.data.join("PG_VERSION");
    if instance.major().is_none() {
        files::read(&version)?;
        return Err(format!("{} is missing or damaged", version.display()));
    }
    let mut needed = NEEDED_DIRECTORIES.iter().map(|name| instance.data.join(name));
    needed.try_for_each(|path| path.symlink_metadata().map(drop).map_err(files::cannot("find", &path)))
}
