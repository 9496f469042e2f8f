//! Tells from the times of files whether a table's structure has changed. Every such statement replaces or renames the
//! table's `.frm` file, so no SQL needs to be understood.

use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use crate::instance::{Instance, Mark, data_entries, names};
use crate::record::Record;
use crate::risks::SYSTEM_DATABASES;

const MICROSECONDS_PER_SECOND: u64 = 1_000_000;
/// The times of files lag behind the clock by up to one tick of the kernel.
const TICK_MICROSECONDS: u64 = 20_000;

/// A time by which the file had last changed, in the unit of [`Record::compared_until`].
pub(crate) fn changed_by(file: &Metadata) -> u64 {
    let [seconds, nanoseconds] = [file.ctime(), file.ctime_nsec()].map(|part| u64::try_from(part).unwrap_or_default());
    // Some file systems record whole seconds only.
    let fraction = if nanoseconds == 0 { MICROSECONDS_PER_SECOND } else { nanoseconds / 1000 };
    seconds.saturating_mul(MICROSECONDS_PER_SECOND).saturating_add(fraction + TICK_MICROSECONDS)
}

/// The directories of users' databases that have gained or lost a file since this time, or whose options have changed.
pub(crate) fn databases(data: &Path, since: u64) -> io::Result<Vec<String>> {
    let is_newer = |path: &Path| path.metadata().is_ok_and(|found| changed_by(&found) > since);
    let is_changed = |name: &String| {
        !name.starts_with('#')
            && !SYSTEM_DATABASES.contains(&format!("'{name}'"))
            && data.join(name).is_dir()
            // `ALTER DATABASE` rewrites its file in place.
            && (is_newer(&data.join(name)) || is_newer(&data.join(name).join("db.opt")))
    };
    Ok(data_entries(data)?.into_iter().filter(is_changed).collect())
}

/// The time of the first change of a table's structure since this time, in these databases.
pub(crate) fn first_change(data: &Path, databases: &[String], since: u64) -> io::Result<Option<u64>> {
    let mut times = Vec::new();
    for database in databases {
        for name in names(&data.join(database))? {
            // A running statement gives its temporary files names with `#`.
            let is_table = name.strip_suffix(".frm").is_some_and(|table| !table.starts_with('#'));
            if is_table && let Ok(file) = data.join(database).join(&name).metadata() {
                times.push(changed_by(&file));
            }
        }
    }
    Ok(times.into_iter().filter(|time| *time > since).min())
}

/// Changes the record of a copy, unless a clone has replaced that copy meanwhile.
pub(crate) fn update_record(instance: &Instance, copy: u64, update: impl FnOnce(&mut Record)) -> Result<(), String> {
    let _lock = instance.lock()?;
    let mut record = instance.record()?;
    if record.id != copy {
        return Ok(());
    }
    update(&mut record);
    instance.save(&record)
}

/// Whether a change at this time is from before the latest launch. The copy may have been the primary then.
pub(crate) fn precedes_launch(instance: &Instance, changed: u64) -> bool {
    changed <= instance.path(Mark::Process).metadata().map_or(u64::MAX, |mark| changed_by(&mark))
}
