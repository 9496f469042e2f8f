//! Makes a new primary archive the segments that it has received and its predecessor had not archived. The server
//! itself archives only its own timeline.

use hastmon_replica::Position;

use super::backlog;
use crate::files;
use crate::instance::Instance;
use crate::local_wal::LocalWal;
use crate::side::Entry;
use crate::wal::segment_start;

/// The offset from which the archive lacks the WAL of a primary that had reached `end` before this call.
pub(super) fn unarchived_from(instance: &Instance, end: Position) -> Option<u64> {
    let size = LocalWal::find(instance).segment_size;
    let current = end.offset.checked_div(size)? * size;
    let waiting = backlog::all_waiting(instance).ok()?;
    waiting.iter().filter_map(|name| segment_start(name, size)).chain([current]).chain(recorded(instance)).min()
}

/// Records the primary's [`unarchived_from`] on a standby. A late record only makes a segment be offered twice.
pub(super) fn record(instance: &Instance, offset: u64) -> Result<(), String> {
    files::replace_unsynced(&instance.path(Entry::UnarchivedFrom), &format!("{offset}\n")).map(drop)
}

/// The offset from which a standby must keep its WAL for the archive.
pub(crate) fn recorded(instance: &Instance) -> Option<u64> {
    files::text(&instance.path(Entry::UnarchivedFrom)).trim().parse().ok()
}

/// Takes over the work of the last primary, once this server is writable at `end`.
pub(super) fn take_over(instance: &Instance, end: Position) -> Result<(), String> {
    if let Some(from) = recorded(instance)
        && instance.configured("archive_mode")? == "on"
    {
        let wal = LocalWal::find(instance);
        let history = wal.history(end)?;
        // A segment in which a later timeline begins is archived under that timeline's name.
        let is_inherited = |start: &Position| start.generation < end.generation && start.offset >= from;
        let mut names = Vec::new();
        for start in wal.segments().filter(is_inherited) {
            let name = history.segment_file(start.offset, wal.segment_size);
            names.extend(name.filter(|name| name.starts_with(&format!("{:08X}", start.generation))));
        }
        backlog::add_inherited(instance, &names)?;
    }
    files::remove(&instance.path(Entry::UnarchivedFrom))
}
