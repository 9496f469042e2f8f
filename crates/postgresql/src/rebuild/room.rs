//! Finds out whether a rebuild can work, and whether there is room for what it discards. Changes nothing.

use hastmon_part::store::data_disk;
use hastmon_part::store::kept::size_of;
use hastmon_replica::{Position, Upstream};

use super::contents::Contents;
use crate::compare::{Comparison, database_bytes};
use crate::instance::Instance;
use crate::local_wal::LocalWal;
use crate::need::Method;

/// A rebuild that is needed, and for which the primary is ready.
#[derive(Clone)]
pub(crate) struct Plan {
    pub(crate) method: Method,
    pub(crate) comparison: Comparison,
    /// Where the copy leaves the primary's history, or else where it ends.
    pub(crate) fork: Position,
    /// Where the copy's WAL ends at the least.
    pub(crate) end: Position,
    pub(crate) has_room: bool,
    /// How much is written to the file system of the kept data.
    pub(super) bytes: u64,
}

impl Plan {
    /// Blocks. Measuring a database takes long, so a refused plan keeps the size of the `earlier` one.
    pub(crate) fn new(
        (instance, primary): (&Instance, &Upstream),
        method: Method,
        comparison: Comparison,
        (fork, end): (Position, Position),
        earlier: Option<Self>,
    ) -> Result<Self, String> {
        let (bin, wanted) = (instance.bin(Some(comparison.major))?, comparison.major);
        if let Some((major, _)) = instance.version_in(&bin).filter(|(major, _)| *major != wanted) {
            return Err(format!(
                "the primary has PostgreSQL {wanted}, but {} has {major}: install that version, or set bin=",
                bin.display()
            ));
        }
        let old = Contents::read(instance)?;
        // A clone leaves the node's own files where they are.
        let method = if old.can_save_own(instance) { method } else { Method::Clone };
        if method == Method::Clone {
            old.check_clone(instance, &comparison.tablespaces, comparison.major)?;
        }
        let bytes = match earlier.filter(|earlier| earlier.method == method) {
            Some(earlier) => earlier.bytes,
            None if method == Method::Rewind => {
                LocalWal::find(instance).files_since(fork.offset)?.iter().map(|file| size_of(file)).sum()
            }
            None if old.is_empty() || data_disk::is_mount_point(&instance.data) => old.bytes(),
            // The old data is only renamed, but the clone needs room beside it.
            None => old.bytes().max(database_bytes(instance, primary).unwrap_or_default()),
        };
        Ok(Self { method, comparison, fork, end, has_room: instance.kept().has_room(bytes), bytes })
    }
}
