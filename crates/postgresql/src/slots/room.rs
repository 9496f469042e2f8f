//! Limits the WAL that replication slots keep. A user's slot is lost only when the disk is about to fill. The slot of an
//! absent standby goes much earlier, because a clone can replace it. The administrator's limit overrides both.

use hastmon_part::store::kept::bound::Disk;

use crate::connection::Connection;
use crate::files;
use crate::instance::Instance;
use crate::side::Entry;

/// The slot of an absent standby may keep the size of the WAL's file system divided by this.
const STANDBY_DIVISOR: u64 = 10;
/// The size divided by these is the least and the most space that slots must leave free.
const RESERVE_DIVISORS: (u64, u64) = (20, 4);
/// The limit changes in steps of the size divided by this, because each change reloads the server.
const STEP_DIVISOR: u64 = 50;

fn disk(instance: &Instance) -> Result<Disk, String> {
    let wal = instance.data.join("pg_wal");
    Ok(Disk::from(&rustix::fs::statvfs(&wal).map_err(|error| files::cannot("read", &wal)(error.into()))?))
}

/// The bytes that the slot of an absent standby may keep.
pub(crate) fn for_standby(instance: &Instance) -> Result<u64, String> {
    Ok(disk(instance)?.size / STANDBY_DIVISOR)
}

/// The condition for a slot of hastmon that keeps too much.
pub(crate) fn is_exceeded(instance: &Instance) -> Result<String, String> {
    Ok(format!(
        "(CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_lsn() END - restart_lsn > {}
            AND NOT EXISTS (SELECT FROM pg_file_settings
                WHERE lower(name) = 'max_slot_wal_keep_size' AND sourcefile !~ '[.]hastmon/room[.]conf$'))",
        for_standby(instance)?
    ))
}

/// Sets the default of `max_slot_wal_keep_size` from the present free space. Returns whether it has changed.
pub(crate) fn update(instance: &Instance, connection: &mut Connection) -> Result<bool, String> {
    let sizes = connection
        .routine_row("SELECT pg_size_bytes(current_setting('max_wal_size')), sum(size) FROM pg_ls_waldir()")?;
    let [max_wal, present] = sizes.map(|bytes| bytes.parse().unwrap_or_default());
    let line = format!("max_slot_wal_keep_size = {}MB\n", limit(&disk(instance)?, present, max_wal) >> 20);
    files::replace_unsynced(&instance.path(Entry::RoomConfig), &line)
}

/// The server gives a slot up only at a checkpoint, and writes up to `max_wal` between two.
fn limit(disk: &Disk, present_wal: u64, max_wal: u64) -> u64 {
    let (least, most) = RESERVE_DIVISORS;
    let reserve = max_wal.saturating_mul(2).clamp(disk.size / least, disk.size / most);
    let (room, step) = ((disk.free + present_wal).saturating_sub(reserve), (disk.size / STEP_DIVISOR).max(1));
    // A lower limit would free nothing, and would cut off a standby that is only a moment behind.
    (room / step * step).max(max_wal.min(disk.size / STANDBY_DIVISOR))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_may_fill_all_but_a_reserve_whatever_they_keep_already() {
        let with = |free, wal| limit(&Disk { size: 1000, free }, wal, 10);
        assert_eq!([with(800, 10), with(110, 700)], [760, 760]);
        // Other data has filled the disk.
        assert_eq!([with(200, 10), with(20, 10)], [160, 10]);
        assert_eq!(limit(&Disk { size: 1000, free: 800 }, 10, 4000), 560);
    }
}
