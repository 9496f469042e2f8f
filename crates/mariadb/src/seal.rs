//! Detects data that has changed without hastmon. Its binary log would still claim the old position.

use std::path::Path;
use std::{fs, io};

use hastmon_sys::files::{Replace, replace_file};

use super::client::{Error, Session};
use super::instance::{names, remove_files};
use super::settings::{Line, Settings};

/// Each backup by `mariadb-backup` has one of these files.
const BACKUP_NOTES: [&str; 2] = ["xtrabackup_info", "mariadb_backup_info"];
/// The stamp is an empty file. Its name continues with a position that InnoDB's log has on disk, and the server ID.
const STAMP: &str = "hastmon-stamp.";

/// Creates an empty file under the usual name of InnoDB's temporary file, which hastmon's server does not use. Any other
/// server removes that file, and so reveals that the data may have changed without a binary log.
pub(super) fn seal(line: &Line, settings: &Settings) -> Result<(), String> {
    line.act(|data| {
        for note in BACKUP_NOTES.iter().map(|name| data.join(name)).filter(|note| note.exists()) {
            fs::rename(&note, note.with_extension("restored"))?;
        }
        replace_file(&data.join(settings.temporary_file().0), "", Replace::DURABLE)
    })
}

/// A backup that was copied over the data leaves the empty file and the binary log in place, but adds its note.
pub(super) fn is_sealed(data: &Path, settings: &Settings) -> bool {
    data.join(settings.temporary_file().0).metadata().is_ok_and(|file| file.len() == 0)
        && !BACKUP_NOTES.iter().any(|name| data.join(name).exists())
}

fn stamps(data: &Path) -> io::Result<Vec<String>> {
    Ok(names(data)?.into_iter().filter(|name| name.starts_with(STAMP)).collect())
}

/// The stamp that a running server has reached.
pub(super) struct Stamp {
    position: u64,
    server: u64,
}

impl Stamp {
    /// `None` for a server in a rescue mode, whose position means nothing.
    pub(super) fn read(session: &mut Session) -> Result<Option<Self>, Error> {
        let status = session.row("SHOW GLOBAL STATUS LIKE 'Innodb_lsn_flushed'")?;
        let Ok(position) = status.text("Value").parse() else { return Ok(None) };
        let row =
            session.row("SELECT @@global.server_id AS id, @@innodb_read_only OR @@innodb_force_recovery AS rescue")?;
        Ok((!row.is_on("rescue")).then(|| Self { position, server: row.number("id") }))
    }

    fn name(&self) -> String {
        format!("{STAMP}{}.{}", self.position, self.server)
    }

    fn is_behind(&self, stamp: &str) -> bool {
        let stamped = stamp.split('.').nth(1).and_then(|number| number.parse::<u64>().ok());
        stamped > Some(self.position)
    }

    /// Whether a copy of the files was laid over the data. A copy from hastmon's time adds a second stamp. An earlier
    /// one puts InnoDB behind the stamp.
    pub(super) fn finds_overlay(&self, data: &Path) -> io::Result<bool> {
        let found = stamps(data)?;
        Ok(found.len() > 1 || found.iter().any(|stamp| self.is_behind(stamp)))
    }

    /// Moves the stamp forward, unless that would hide an overlay. An older stamp is valid too, so nothing is synced.
    pub(super) fn advance(&self, data: &Path) -> io::Result<()> {
        match &stamps(data)?[..] {
            [old] if !self.is_behind(old) => fs::rename(data.join(old), data.join(self.name())),
            _ => Ok(()),
        }
    }

    /// Accepts the present data.
    pub(super) fn reset(&self, data: &Path) -> io::Result<()> {
        remove_files(data, STAMP)?;
        fs::File::create_new(data.join(self.name()))?;
        hastmon_sys::files::sync_directory(data)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stamp_of_0014a6ba_keeps_its_meaning() {
        let directory = tempfile::tempdir().unwrap();
        let (data, at) = (directory.path(), |position| Stamp { position, server: 70000 });
        fs::write(data.join("hastmon-stamp.500.70000"), "").unwrap();
        assert_eq!([499, 500].map(|position| at(position).finds_overlay(data).unwrap()), [true, false]);
        at(600).advance(data).unwrap();
        assert_eq!(names(data).unwrap(), ["hastmon-stamp.600.70000"]);
    }
}
