//! Restores and recovers a backup beside the running database, and then puts it in the place of the data.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use rustix::process::Signal;

use super::{private_settings, run};
use crate::postgresql::archive::backlog;
use crate::postgresql::connection::Connection;
use crate::postgresql::control::Control;
use crate::postgresql::files;
use crate::postgresql::instance::Instance;
use crate::postgresql::processes::{self, Phase, Postmaster};
use crate::postgresql::rebuild::{self, Contents};
use crate::postgresql::side::Entry;
use crate::program::sleep;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) fn prepare(instance: &Instance, command: &str) -> Result<String, String> {
    let (path, old) = (instance.path(Entry::Restored), Contents::read(instance)?);
    if !files::is_empty(&path) {
        return Err(format!(
            "another restore is running or was interrupted: if it has ended, remove {}",
            path.display()
        ));
    }
    // Filling the disk would stop the running database.
    if !instance.kept().has_room(old.bytes()) {
        return Err(format!(
            "there is no room for a second copy of the database: mount another disk at {}",
            path.display()
        ));
    }
    rebuild::create_directory(&path)?;
    let mut shell = instance.account.command(Path::new("/bin/sh"));
    let restored = run("the restore command", shell.args(["-c", command]).env("PGDATA", &path));
    let reached = restored.and_then(|()| recover(instance)).inspect_err(|_| _ = abandon(instance))?;
    Ok(format!(
        "The backup is recovered{reached}. It will REPLACE the database on all nodes. The present data is set aside on \
         this node."
    ))
}

/// Runs the backup to its recovery target and shuts it down. Returns the time of its last transaction as a phrase.
fn recover(real: &Instance) -> Result<String, String> {
    let path = real.path(Entry::Restored);
    let config = Some(real.config_file()).filter(|file| file.exists()).unwrap_or_else(|| path.join("postgresql.conf"));
    let restored = real.moved_to(&path, &config);
    let found = Control::load(&restored)?.ok_or("the command has written no database to $PGDATA")?;
    if Control::read(real).is_some_and(|own| own.database != found.database) {
        return Err("the backup is of another database, or from before a major upgrade".to_owned());
    }
    check_locations(&real.data, &path)?;
    files::remove(&restored.standby_signal())?;
    files::remove(&path.join("postmaster.pid"))?;
    let mut command = restored.tool("postgres")?;
    restored.locate(&mut command, &config);
    command
        .args(private_settings(real, restored.major())?)
        .args(["--hot_standby=off", "--recovery_target_action=promote"]);
    command.args(["--wal_log_hints=on", "--log_min_messages=fatal"]);
    if !files::text(&path.join("postgresql.auto.conf")).contains("restore_command") {
        command.args(real.setting("restore_command").map(|value| format!("--restore_command={value}")));
    }
    let mut server = command.stdin(Stdio::null()).spawn().map_err(|error| format!("cannot start postgres: {error}"))?;
    // Recovery may take any time. The operator can interrupt it.
    while let Ok(None) = server.try_wait() {
        let is_promoted = Control::read(&restored).is_some_and(Control::is_in_production);
        if let Some(postmaster) = Postmaster::find(&restored).filter(|found| is_promoted && found.phase == Phase::Ready)
        {
            let sql = "SELECT ' up to the transaction of ' || pg_last_xact_replay_timestamp()";
            let [reached] =
                Connection::open(&restored, &postmaster).and_then(|mut open| open.row(sql)).unwrap_or_default();
            // A fast shutdown would print a FATAL message about the session above.
            processes::signal(&[postmaster.pid], Signal::TERM);
            if server.wait().is_ok_and(|status| status.success()) {
                return Ok(reached);
            }
        }
        sleep(POLL_INTERVAL);
    }
    Err("the backup cannot be recovered: see the server's messages above".to_owned())
}

/// Checks that the recovery of the backup would write to no directory of the running database.
fn check_locations(real: &Path, restored: &Path) -> Result<(), String> {
    let links = |data: &Path| files::entries(&data.join("pg_tblspc")).filter(|path| path.is_symlink());
    let used: Vec<_> = links(real).filter_map(|link| link.canonicalize().ok()).collect();
    // A backup in tar format has this file, from which the server creates the links.
    let map = files::text(&restored.join("tablespace_map"));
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

pub(super) fn abandon(instance: &Instance) -> Result<(), String> {
    files::list(&instance.path(Entry::Restored))?.iter().try_for_each(|path| rebuild::remove_unused(path))
}

pub(super) fn install(instance: &Instance) -> Result<(), String> {
    let restored = instance.moved_to(&instance.path(Entry::Restored), &instance.config_file());
    let found = Control::load(&restored)?.filter(|_| processes::of_server(&restored).is_ok_and(|all| all.is_empty()));
    let found = found.ok_or("the restored backup is gone or in use")?;
    Control::read(instance).map_or(Ok(()), |old| backlog::record(instance, old, true))?;
    rebuild::replace(instance, &restored, found.database)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    #[test]
    fn recovery_never_writes_to_a_tablespace_in_use() {
        for (link, mapped, is_safe) in [
            (Some("new"), None, true),
            (None, Some("new"), true),
            (Some("used"), None, false),
            (None, Some("used"), false),
            (Some("new"), Some("used"), false),
            (None, None, false),
        ] {
            let root = tempfile::tempdir().unwrap();
            let at = |name: &str| root.path().join(name);
            for name in ["real/pg_tblspc", "backup/pg_tblspc", "used", "new"] {
                fs::create_dir_all(at(name)).unwrap();
            }
            symlink(at("used"), at("real/pg_tblspc/7")).unwrap();
            if let Some(to) = link {
                symlink(at(to), at("backup/pg_tblspc/7")).unwrap();
            }
            if let Some(to) = mapped {
                fs::write(at("backup/tablespace_map"), format!("7 {}\n", at(to).display())).unwrap();
            }
            assert_eq!(super::check_locations(&at("real"), &at("backup")).is_ok(), is_safe, "{link:?} {mapped:?}");
        }
    }
}
