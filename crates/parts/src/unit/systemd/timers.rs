//! Keeps a timer with `Persistent=true` from repeating a job that another node has run.
//!
//! At its start, such a timer runs its job if that was due since the time of its stamp file. Each host has its own file,
//! so the time is set to now unless no other node can have run the resource.

use std::fs;
use std::path::Path;

use super::super::family::UnitFamily;

/// The directory of systemd's stamp files.
const STAMPS: &str = "/var/lib/systemd/timers";
/// The environment variable with the number of the lease. Each new holder has a higher one.
const EPOCH: &str = "HASTMON_EPOCH";

/// Call this before the family is started.
pub(super) fn skip_past_runs(family: &UnitFamily) -> Result<(), String> {
    let epoch = std::env::var(EPOCH).ok().and_then(|text| text.parse().ok());
    let mut timers = family.not_running().into_iter().filter(|unit| unit.get("Persistent") == "yes");
    timers.try_for_each(|timer| update_stamp(Path::new(STAMPS), timer.id(), epoch))
}

fn update_stamp(directory: &Path, timer: &str, epoch: Option<u64>) -> Result<(), String> {
    let record = directory.join(format!("hastmon-epoch-{timer}"));
    let before = fs::read_to_string(&record).ok().and_then(|text| text.parse::<u64>().ok());
    let has_stayed = matches!(epoch.zip(before).and_then(|(now, before)| now.checked_sub(before)), Some(0 | 1));
    if !has_stayed {
        // systemd creates a missing stamp with the present time. A removal also works on a full disk.
        let stamp = directory.join(format!("stamp-{timer}"));
        crate::files::remove(&stamp).map_err(|error| {
            format!("{timer} might repeat its job, because {} cannot be removed: {error}", stamp.display())
        })?;
    }
    if let Some(epoch) = epoch {
        // Without the record, the next start skips past runs too.
        let _ = fs::create_dir_all(directory).and_then(|()| fs::write(record, epoch.to_string()));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stamp_is_kept_only_if_no_other_node_can_have_had_the_lease() {
        let directory = tempfile::tempdir().unwrap();
        let stamp = directory.path().join("stamp-a.timer");
        for (epoch, is_kept) in
            [(Some(4), false), (Some(4), true), (Some(5), true), (Some(7), false), (Some(1), false), (None, false)]
        {
            fs::write(&stamp, "").unwrap();
            update_stamp(directory.path(), "a.timer", epoch).unwrap();
            assert_eq!(stamp.exists(), is_kept, "{epoch:?}");
        }
    }
}
