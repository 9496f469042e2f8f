//! Upgrades the tables after a change of MariaDB's series. Debian's unit does that at each start, but hastmon replaces the
//! unit. Without it, a system-versioned table from 10.11 looks empty in 11.8.

use std::io;
use std::path::Path;

use hastmon_sys::files::{self, Replace, replace_file};
use hastmon_sys::program::run;

use crate::client::Session;
use crate::instance::{Instance, Mark};

/// `mariadb-upgrade` ends by writing its version to one of these files.
const VERSION_FILES: [&str; 2] = ["mysql_upgrade_info", "mariadb_upgrade_info"];
/// A clone lacks those files. Each upgrade rewrites this one, which has the server's version as a number at this offset.
const SYSTEM_TABLE: (&str, usize) = ("mysql/proc.frm", 51);

fn series(version: &str) -> Option<(u32, u32)> {
    let mut numbers = version.split('.').map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}

fn series_of_tables(data: &Path) -> Option<(u32, u32)> {
    let noted = VERSION_FILES.iter().filter_map(|name| series(&files::read_text(&data.join(name)).ok()?)).max();
    if noted.is_some() {
        return noted;
    }
    let definition = files::read(&data.join(SYSTEM_TABLE.0)).ok()?;
    let number = u32::from_le_bytes(*definition.get(SYSTEM_TABLE.1..)?.first_chunk()?);
    Some((number / 10_000, number / 100 % 100))
}

fn is_behind(data: &Path, server: &str) -> bool {
    series_of_tables(data).is_some_and(|tables| Some(tables) < series(server))
}

/// Keeps an interrupted upgrade of a clone from counting as complete.
fn note_series(data: &Path) -> io::Result<()> {
    match series_of_tables(data) {
        Some((major, minor)) if !VERSION_FILES.iter().any(|name| data.join(name).exists()) => {
            replace_file(&data.join(VERSION_FILES[0]), format!("{major}.{minor}.0-MariaDB"), Replace::DURABLE)
        }
        _ => Ok(()),
    }
}

/// Describes tables that are from an earlier series than the server with this version.
pub(crate) fn describe_need(instance: &Instance, version: &str) -> Option<String> {
    let is_needed = instance.line.act(|data| io::Result::Ok(is_behind(data, version))) == Ok(true);
    is_needed.then(|| {
        "its tables are from an earlier series of MariaDB, and may give wrong answers. Run there: mariadb-upgrade --skip-write-binlog"
            .to_owned()
    })
}

pub(crate) fn is_needed(instance: &Instance, session: &mut Session) -> Result<bool, String> {
    Ok(describe_need(instance, session.row("SELECT @@version AS version")?.text("version")).is_some())
}

/// Upgrades the tables of a server that does not replicate yet. A failure does not keep it from serving, as on one host.
pub(crate) fn upgrade_tables(instance: &Instance) {
    eprintln!("the tables are from an earlier series of MariaDB, so mariadb-upgrade is run");
    let upgrade = || {
        instance.line.act(note_series)?;
        let mut command = instance.line.tool("mariadb-upgrade")?;
        command.args(["--no-defaults", "--skip-write-binlog", "--silent", "--protocol=socket"]);
        command.args([format!("--user={}", instance.line.user()), format!("--socket={}", instance.read(Mark::Socket))]);
        let ran = run(&mut command, None).map_err(|error| error.to_string())?;
        if ran.succeeded() { Ok(()) } else { Err(ran.reason()) }
    };
    if let Err(why) = upgrade() {
        eprintln!("mariadb-upgrade has failed: {why}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_later_series_needs_an_upgrade() {
        let data = tempfile::tempdir().unwrap();
        let needs = || ["10.11.20-MariaDB-log", "11.8.3-MariaDB"].map(|server| is_behind(data.path(), server));
        assert_eq!(needs(), [false, false]);
        let write_table = |version: u32| {
            std::fs::write(data.path().join("mysql/proc.frm"), [&[0; 51][..], &version.to_le_bytes()].concat())
                .unwrap();
        };
        std::fs::create_dir(data.path().join("mysql")).unwrap();
        write_table(101_109);
        assert_eq!(needs(), [false, true]);
        note_series(data.path()).unwrap();
        write_table(110_803);
        assert_eq!(needs(), [false, true]);
        std::fs::write(data.path().join("mariadb_upgrade_info"), "11.8.2-MariaDB").unwrap();
        assert_eq!(needs(), [false, false]);
    }
}
