//! Repairs the files that keep a copy from working and that no rebuild would replace: modes, the file of ALTER SYSTEM,
//! lock files, and hastmon's own files. It changes no data, so it needs no approval.

use std::fs::{self, Metadata};
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use hastmon_part::backoff::Backoff;
use hastmon_part::job::Job;
use hastmon_sys::files::{Replace, replace_file, sibling};
use hastmon_sys::program::{now, run};
use rustix::fs::Access;

use super::instance::Instance;
use super::permissions::{self, is_denied, set_mode};
use super::side::Entry;
use super::{files, processes, rebuild};

/// The delay between two rounds doubles, because each round visits all data files.
const DELAY: Backoff = Backoff { first: Duration::from_millis(500), max: Duration::from_secs(15) };
/// A server writes a lock file within this time after it has created it.
const LOCK_WRITE_TIME: Duration = Duration::from_secs(5);
/// hastmon's files that must be usable, and whose content is not needed again or is written again.
const FILES: [Entry; 14] = [
    Entry::Promoting,
    Entry::RebuildLock,
    Entry::RebuildDone,
    Entry::RebuildLog,
    Entry::MainConfig,
    Entry::ClusterConfig,
    Entry::SlotsConfig,
    Entry::ReplicationConfig,
    Entry::Password,
    Entry::ServerLog,
    Entry::Slots,
    Entry::UnarchivedLock,
    Entry::RestoreWrapper,
    Entry::RestoreCommand,
];

/// Runs the rounds of repairs for one copy in the background.
#[derive(Default)]
pub(super) struct Repair {
    task: Option<Job<()>>,
    due: Duration,
    delay: Duration,
}

impl Repair {
    /// A step for a copy that does not work. The server's files are repaired only if it `is_down`.
    pub(super) fn step(&mut self, instance: &Instance, is_down: bool) {
        if self.task.take_if(|task| task.result(Duration::ZERO).is_some()).is_some() {
            self.delay = DELAY.after(self.delay);
            self.due = now() + self.delay;
        }
        if self.task.is_none() && now() >= self.due {
            let instance = instance.clone();
            self.task = Some(Job::start(move || {
                round(&instance, is_down);
                Ok(())
            }));
        }
    }

    /// Whether a round has ended since the copy last worked.
    pub(super) const fn has_run(&self) -> bool {
        !self.delay.is_zero()
    }

    pub(super) const fn forget_failures(&mut self) {
        (self.due, self.delay) = (Duration::ZERO, Duration::ZERO);
    }
}

/// Errors are ignored, because the report already has the error that the fault causes.
fn round(instance: &Instance, is_down: bool) {
    own_files(instance);
    if !is_down || !instance.marks().managed.is_present() {
        return;
    }
    data_modes(instance);
    if instance.config_file().exists() {
        let _ = auto_conf(instance);
        let _ = permissions::protect_key(instance);
        let _ = socket_locks(instance);
    }
}

fn log(what: &str) {
    let _ = writeln!(io::stderr(), "{what}");
}

/// Gives the owner of a file the permissions `needed`, and the right to search a directory.
///
/// The mode of a link has no meaning, and a change would affect its target.
fn grant(path: &Path, found: &Metadata, needed: u32) {
    let needed = if found.is_dir() { needed | 0o100 } else { needed };
    if !found.is_symlink() && found.mode() & needed != needed {
        let _ = set_mode(path, found, found.mode() | needed);
    }
}

fn grant_below(path: &Path, needed: u32) {
    let Ok(found) = path.symlink_metadata() else { return };
    grant(path, &found, needed);
    if found.is_dir() {
        files::entries(path).for_each(|entry| grant_below(&entry, needed));
    }
}

fn data_modes(instance: &Instance) {
    // The server refuses a directory that others can enter, or that its group can change.
    if let Ok(found) = instance.data.metadata()
        && found.mode() & 0o727 != 0o700
    {
        let group = instance.data.join("global").metadata().map_or(0, |global| global.mode() & 0o050);
        let _ = set_mode(&instance.data, &found, 0o700 | group);
    }
    for path in files::entries(&instance.data) {
        // The administrator may have made the node's own files read-only.
        let needed = if rebuild::is_own(&path) { 0o400 } else { 0o600 };
        // The dot makes the path follow a link.
        grant_below(&if path.ends_with("pg_wal") && path.is_symlink() { path.join(".") } else { path }, needed);
    }
}

/// Makes hastmon's own files usable. Those of another user or of the wrong type are renamed.
fn own_files(instance: &Instance) {
    let _ = instance.side.metadata().map(|found| grant(&instance.side, &found, 0o600));
    for path in files::entries(&instance.side) {
        let _ = path.symlink_metadata().map(|found| grant(&path, &found, 0o600));
    }
    let is_unusable = |path: &Path, is_directory: bool| {
        let is_wrong =
            |found: Metadata| found.is_dir() != is_directory || is_denied(path, Access::READ_OK | Access::WRITE_OK);
        path.symlink_metadata().is_ok_and(|found| !found.is_symlink() && is_wrong(found))
    };
    let directories = [Entry::Kept, Entry::Links].map(|entry| (entry, true));
    for (entry, is_directory) in FILES.map(|entry| (entry, false)).into_iter().chain(directories) {
        let path = instance.path(entry);
        let aside = sibling(&path, "", ".hastmon-old");
        if is_unusable(&path, is_directory) && fs::rename(&path, &aside).is_ok() {
            log(&format!("renamed {} to {}, because hastmon cannot use it", path.display(), aside.display()));
        }
    }
    // This file identifies a running server by its name, and must never be missing.
    let input = instance.path(Entry::ServerInput);
    if is_unusable(&input, false) && replace_file(&input, "", Replace::DURABLE).is_ok() {
        log(&format!("replaced {}, because hastmon cannot use it", input.display()));
    }
}

/// Removes the lines of postgresql.auto.conf that the server rejects. ALTER SYSTEM writes no such line, and does not
/// work while there is one. Returns whether the file has changed.
pub(super) fn auto_conf(instance: &Instance) -> Result<bool, String> {
    let (path, test) = (instance.data.join("postgresql.auto.conf"), instance.path(Entry::SettingTest));
    let accepts = |config: &Path| {
        let mut command = instance.tool("postgres")?;
        command.args(["-C", "port", "-D", "/"]).arg(format!("--config_file={}", config.display()));
        let ended = run(&mut command, None).map_err(files::cannot("check", config))?;
        ended.status.and_then(|status| status.code()).map(|code| code == 0).ok_or_else(|| ended.reason())
    };
    let Some(old) = files::read(&path)? else { return Ok(false) };
    // A program that rejects even an empty file says nothing about this one.
    if accepts(&path)? || !accepts(Path::new("/dev/null"))? {
        return Ok(false);
    }
    let mut kept = Vec::new();
    for line in old.split_inclusive(|byte| *byte == b'\n') {
        replace_file(&test, line, Replace::UNSYNCED).map_err(files::cannot("write", &test))?;
        if accepts(&test)? {
            kept.extend_from_slice(line);
        }
    }
    files::remove(&test)?;
    let has_changed = files::read(&path)? == Some(old) && files::replace_with_backup(&path, kept)?;
    if has_changed {
        log(&format!(
            "removed the lines that the server rejects from {0}; the old file is {0}.hastmon-old",
            path.display()
        ));
    }
    Ok(has_changed)
}

/// Removes the lock files of the server's Unix sockets that a power loss has left without content, or whose server has
/// died without being reaped.
fn socket_locks(instance: &Instance) -> Result<(), String> {
    let port = instance.option("port").map_or_else(|| instance.configured("port"), |port| Ok(port.to_owned()))?;
    for directory in instance.configured("unix_socket_directories")?.split(',') {
        let lock = instance.data.join(directory.trim().trim_matches('"')).join(format!(".s.PGSQL.{port}.lock"));
        let age = lock.metadata().and_then(|found| found.modified()).ok().and_then(|time| time.elapsed().ok());
        if age > Some(LOCK_WRITE_TIME) && files::read(&lock)?.is_some_and(|text| processes::is_abandoned(&text)) {
            files::remove(&lock)?;
            log(&format!("removed the damaged lock file {}", lock.display()));
        }
    }
    Ok(())
}
