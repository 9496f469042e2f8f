//! Limits the size of the binary logs. A replica that needs a purged log is cloned again.

use super::client::{Error, Session, quote};
use super::instance::log_files;
use super::settings::Line;

/// The logs may take this part of their file system, and no more than they leave free.
const SHARE_DIVISOR: u64 = 10;

/// The server keeps any log that a connected replica still reads.
pub(super) fn purge(line: &Line, session: &mut Session) -> Result<(), Error> {
    let oldest_kept = line.act(|data| {
        let (logs, disk) = (log_files(data, "hastmon-bin")?, rustix::fs::statvfs(data)?);
        let sizes: Vec<u64> = logs.iter().map(|name| data.join(name).metadata().map_or(0, |file| file.len())).collect();
        let [size, free] = [disk.f_blocks, disk.f_bavail].map(|blocks| blocks.saturating_mul(disk.f_frsize));
        let count = surplus(&sizes, size, free);
        Ok(logs.get(count).filter(|_| count > 0 && size > 0).cloned())
    })?;
    oldest_kept.map_or(Ok(()), |name| session.run(&format!("PURGE BINARY LOGS TO {}", quote(&name))))
}

/// How many of the oldest logs must go. The last two stay, because a replica may be reconnecting.
fn surplus(sizes: &[u64], disk: u64, free: u64) -> usize {
    let mut total: u64 = sizes.iter().sum();
    let limit = (disk / SHARE_DIVISOR).min(free.saturating_add(total) / 2);
    let mut count = 0;
    for size in sizes.iter().take(sizes.len().saturating_sub(2)) {
        if total > limit {
            (total, count) = (total - size, count + 1);
        }
    }
    count
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_take_a_tenth_of_the_disk_and_give_way_when_it_fills() {
        let counts = [(1000, 500), (700, 500), (1000, 20), (10, 0)].map(|(disk, free)| surplus(&[10; 10], disk, free));
        assert_eq!(counts, [0, 3, 4, 8]);
    }
}
