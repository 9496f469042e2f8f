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
use crate::program::sleep;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

fn directory(instance: &Instance) -> PathBuf {
    instance.side.join("restore")
}

pub(super) fn prepare(instance: &Instance, command: &str) -> Result<String, String> {
    let (path, old) = (directory(instance), Contents::read(instance)?);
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
    let path = directory(real);
    let config = Some(real.config_file()).filter(|file| file.exists()).unwrap_or_else(|| path.join("postgresql.conf"));
    let restored = real.moved_to(&path, &config);
    let found = Control::load(&restored)?.ok_or("the command has written no database to $PGDATA")?;
    if Control::read(real).is_some_and(|own| own.database != found.database) {
        return Err("the backup is of another database, or from before a major upgrade".to_owned());
    }
    let places = |of: &Instance| -> Vec<PathBuf> {
        files::entries(&of.data.join("pg_tblspc")).filter_map(|link| link.canonicalize().ok()).collect()
    };
    let is_shared = |place: &PathBuf| places(real).contains(place) || place.starts_with(&path);
    if path.join("pg_wal").is_symlink() || places(&restored).iter().any(is_shared) {
        return Err("restore pg_wal as a directory, and each tablespace to a new location outside $PGDATA".to_owned());
    }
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

pub(super) fn abandon(instance: &Instance) -> Result<(), String> {
    files::list(&directory(instance))?.iter().try_for_each(|path| rebuild::remove_unused(path))
}

pub(super) fn install(instance: &Instance) -> Result<(), String> {
    let restored = instance.moved_to(&directory(instance), &instance.config_file());
    let found = Control::load(&restored)?.filter(|_| processes::of_server(&restored).is_ok_and(|all| all.is_empty()));
    let found = found.ok_or("the restored backup is gone or in use")?;
    Control::read(instance).map_or(Ok(()), |old| backlog::record(instance, old, true))?;
    rebuild::replace(instance, &restored, found.database)
}
