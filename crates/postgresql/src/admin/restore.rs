//! Restores and recovers a backup beside the running database, and then puts it in the place of the data.

use std::path::{Path, PathBuf};

use hastmon_part::store::kept::KeptData;

use super::private;
use crate::archive::{backlog, restore};
use crate::connection::Connection;
use crate::control::Control;
use crate::files;
use crate::instance::Instance;
use crate::processes::Postmaster;
use crate::rebuild::{self, Contents, Created};
use crate::session::HANG_TIMEOUT;
use crate::side::Entry;

/// Whether a server has nothing but what `initdb` has created. Objects of users have higher OIDs.
const IS_NEW: &str = "SELECT NOT EXISTS (SELECT FROM pg_database WHERE oid >= 16384)
    AND NOT EXISTS (SELECT FROM pg_class WHERE oid >= 16384)";

/// Returns the warning, and whether the backup is of another database than the present one.
pub(super) fn prepare(instance: &Instance, command: &str) -> Result<(String, bool), String> {
    // The first program creates this file again, so its time is that of the present task.
    files::remove(&instance.path(Entry::RestoreInput))?;
    let (path, old) = (instance.path(Entry::Restored), Contents::read(instance)?);
    rebuild::create_directory(&path)?;
    // Filling the disk would stop the running database.
    if !KeptData::new(path.join("data")).has_room(old.bytes()) {
        return Err(format!(
            "there is no room for a second copy of the database: mount another disk at {}",
            path.display()
        ));
    }
    let mut shell = instance.account.command(Path::new("/bin/sh"));
    let restored = private::run(instance, "the restore command", shell.args(["-c", command]).env("PGDATA", &path));
    let (reached, is_other) = restored.and_then(|()| recover(instance)).inspect_err(|_| _ = abandon(instance))?;
    let warning = format!(
        "The backup is recovered{reached}. It will REPLACE the database on all nodes. The present data is set aside on \
         this node. Unlogged tables are emptied, and replication slots are lost."
    );
    Ok((warning, is_other))
}

/// The server of the backup. On a new host, its configuration comes with it.
fn restored(real: &Instance) -> Instance {
    let path = real.path(Entry::Restored);
    let config = Some(real.config_file()).filter(|file| file.exists()).unwrap_or_else(|| path.join("postgresql.conf"));
    real.moved_to(&path, &config)
}

/// Returns the time of the backup's last transaction as a phrase, and whether it is of another database.
fn recover(real: &Instance) -> Result<(String, bool), String> {
    let copy = restored(real);
    let found = Control::load(&copy)?.ok_or("the command has written no database to $PGDATA")?;
    let is_other = Control::read(real).is_some_and(|own| own.database != found.database);
    if is_other && !(is_new(real) && real.major() == copy.major()) {
        return Err(
            "the backup is of another database, or from before a major upgrade. Such a backup replaces only a \
                    running database of its own version that has no tables and no further databases"
                .to_owned(),
        );
    }
    check_locations(&real.data, &copy.data)?;
    files::remove(&copy.standby_signal())?;
    files::remove(&copy.data.join("postmaster.pid"))?;
    if !copy.data.join("recovery.signal").exists() {
        return Ok((private::begin_timeline(real, &copy)?, is_other));
    }
    let has_command = files::read_text(&copy.data.join("postgresql.auto.conf"))?.contains("restore_command");
    let command = real.setting("restore_command").filter(|_| !has_command);
    let reached = private::recover(real, &copy, command.map(|value| format!("--restore_command={value}")).into_iter())?;
    // The server has chosen a timeline that the archive lacks, but the cluster may be about to archive it.
    if restore::newest_timeline(&copy) <= restore::newest_timeline(real) {
        private::begin_timeline(real, &copy)?;
    }
    Ok((reached, is_other))
}

fn is_new(real: &Instance) -> bool {
    let connection = Postmaster::find(real).and_then(|postmaster| Connection::open(real, &postmaster).ok());
    connection.is_some_and(|it| it.with_timeout(HANG_TIMEOUT).row(IS_NEW).is_ok_and(|[is_new]| is_new == "t"))
}

/// Checks that the recovery of the backup would write to no directory of the running database.
fn check_locations(real: &Path, restored: &Path) -> Result<(), String> {
    let links = |data: &Path| files::entries(&data.join("pg_tblspc")).filter(|path| path.is_symlink());
    let used: Vec<_> = links(real).filter_map(|link| link.canonicalize().ok()).collect();
    // A backup in tar format has this file, from which the server creates the links.
    let map = files::read_text(&restored.join("tablespace_map"))?;
    let mapped = || map.lines().filter_map(|line| line.split_once(' '));
    let places = links(restored).chain(mapped().map(|(_, place)| PathBuf::from(place)));
    let is_shared = |place: PathBuf| used.contains(&place) || place.starts_with(restored);
    if restored.join("pg_wal").is_symlink() || places.filter_map(|place| place.canonicalize().ok()).any(is_shared) {
        let advice = "restore pg_wal as a directory, and each tablespace to a new location outside $PGDATA";
        return Err(format!("{advice}; if the backup has a tablespace_map, change it too"));
    }
    // The replay of CREATE TABLESPACE uses the original location.
    let is_known = |oid: &str| restored.join("pg_tblspc").join(oid).exists() || mapped().any(|(of, _)| of == oid);
    links(real).find(|link| link.exists() && !is_known(files::name(link))).map_or(Ok(()), |link| {
        Err(format!(
            "the backup lacks the tablespace {}, which its recovery could overwrite: use a later backup, or move the \
             tables out of the tablespace and drop it",
            link.display()
        ))
    })
}

/// No client has written to the backup, so nothing is lost with it.
pub(super) fn abandon(instance: &Instance) -> Result<(), String> {
    private::end_leftovers(instance, &[&restored(instance)])?;
    Created::by_restore(instance).remove()
}

/// Whether the present task has put a backup in place. An undone restore or a clone may have left an earlier one there.
fn is_installed(instance: &Instance) -> bool {
    let time = |entry| instance.path(entry).metadata().and_then(|found| found.modified());
    rebuild::is_from_backup(instance)
        && matches!((time(Entry::RestoreInput), time(Entry::Rebuilt)), (Ok(began), Ok(rebuilt)) if began <= rebuilt)
}

/// Can be repeated after an interruption.
pub(super) fn install(instance: &Instance) -> Result<(), String> {
    let copy = restored(instance);
    private::end_leftovers(instance, &[&copy])?;
    if copy.major().is_none() && !is_installed(instance) {
        return Err("the restored backup is gone".to_owned());
    }
    if copy.major().is_some() && !rebuild::is_replaced(instance, &copy) {
        let found = Control::load(&copy)?.ok_or("the restored backup is gone")?;
        match Control::read(instance) {
            Some(old) if old.database == found.database => backlog::record(instance, old, true)?,
            Some(_) => backlog::abandon(instance)?,
            None => {}
        }
        rebuild::replace(instance, &copy, found.database)?;
    }
    // From here on, a repeat finds no backup, and takes the data for it.
    files::remove(&copy.data.join("PG_VERSION"))?;
    let _ = hastmon_sys::files::sync_directory(&copy.data);
    abandon(instance)
}
