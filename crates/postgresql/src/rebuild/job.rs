//! Carries out the steps of a rebuild. It blocks, so it runs in a thread.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use hastmon_part::names::file_name;
use hastmon_part::store::kept::Worth;
use hastmon_replica::Approval;

use super::backup;
use super::contents::{self, Contents, STAGING};
use super::mark::Mark;
use super::steps::{self, Change, Cleanup, Stage};
use super::tree::{self, Cancel};
use crate::archive::backlog;
use crate::control::{self, Control};
use crate::files::{self, cannot};
use crate::instance::Instance;
use crate::local_wal::LocalWal;
use crate::permissions;
use crate::side::Entry;

/// Holds the tablespaces in a kept data directory.
const KEPT_TABLESPACES: &str = "tablespaces";

/// An approved rebuild.
pub(super) struct Order {
    pub(super) approval: Approval,
    /// The space that is needed beside the kept data.
    pub(super) bytes: u64,
    pub(super) bin: PathBuf,
    /// The shell command that makes the clone instead of `pg_basebackup`.
    pub(super) command: Option<String>,
    pub(super) conninfo: String,
    pub(super) slot: String,
    pub(super) major: u32,
    pub(super) tablespaces: Vec<PathBuf>,
}

pub(super) struct Job {
    pub(super) instance: Instance,
    pub(super) mark: Mark,
    pub(super) lock: File,
    pub(super) log: File,
    pub(super) cancel: Arc<Cancel>,
}

/// The steps that can be taken without a new approval.
pub(super) fn pending_cleanup(instance: &Instance, mark: &Mark) -> Vec<Cleanup> {
    steps::cleanup(mark.stage, instance.path(Entry::RebuildDone).exists(), instance.path(Entry::Saved).exists())
}

impl Job {
    /// Makes the changes of `order`, if there is one, and cleans up. Errors go to the log.
    pub(super) fn run(mut self, order: Option<&Order>) {
        // A broken archive must not leave the cluster without a standby. The backlog goes on reporting the gap.
        if order.is_some()
            && let Err(why) = backlog::rescue(&self.instance, || self.cancel.check())
        {
            self.note(&format!("cannot keep all WAL that is not archived yet: {why}"));
        }
        if let Some(order) = order
            && let Err(why) = steps::changes(self.mark.method).iter().try_for_each(|step| self.change(*step, order))
        {
            self.note(&format!("error: {why}"));
        }
        if let Err(why) = self.clean_up(order.is_some() && self.cancel.check().is_ok()) {
            self.note(&format!("error: {why}"));
        }
    }

    fn clean_up(&mut self, was_attempted: bool) -> Result<(), String> {
        let Some(mark) = Mark::unfinished(&self.instance, &self.instance.marks())? else { return Ok(()) };
        self.mark = mark;
        // Another attempt at this rewind would fail in the same way.
        if was_attempted && self.mark.stage == Stage::Saving {
            self.enter(Stage::Restoring)?;
        }
        pending_cleanup(&self.instance, &self.mark).into_iter().try_for_each(|step| self.clean(step))
    }

    pub(super) fn change(&mut self, step: Change, order: &Order) -> Result<(), String> {
        self.cancel.check()?;
        let instance = &self.instance;
        match step {
            Change::Begin(stage) => {
                self.keep_leftovers()?;
                files::remove(&instance.path(Entry::RebuildDone))?;
                self.enter(stage)?;
                files::remove(&control::copy_file(&self.instance))
            }
            Change::Enter(stage) => self.enter(stage),
            Change::KeepWal if order.approval.keeps => {
                let wal = LocalWal::find(instance).files_since(self.mark.fork.offset)?;
                tree::copy_into(&self.new_entry(order, "diverged WAL")?, &wal, &self.cancel)
            }
            Change::Recover if !Control::load(instance)?.is_some_and(Control::is_clean) => {
                // The recovery built into pg_rewind fails on a standby, and can remove WAL that the rewind needs.
                files::remove(&instance.standby_signal())?;
                let mut command = instance.account.command(&order.bin.join("postgres"));
                instance.locate(command.arg("--single"), &instance.path(Entry::MainConfig));
                self.execute(command.args(["--wal_log_hints=on", "--wal_keep_size=1000TB", "template1"]))
            }
            Change::KeepWal | Change::Recover => Ok(()),
            Change::SaveOwnFiles => {
                tree::move_into(&instance.path(Entry::Saved), &Contents::read(instance)?.own, &self.cancel)
            }
            Change::Rewind => {
                let mut command = self.tool(order, "pg_rewind", &instance.data);
                self.execute(command.args(["--source-server", &order.conninfo, "--no-ensure-shutdown"]))
            }
            Change::Clear => self.clear(order),
            Change::Clone => self.clone_primary(order),
        }
    }

    pub(super) fn clean(&mut self, step: Cleanup) -> Result<(), String> {
        let (instance, saved) = (&self.instance, self.instance.path(Entry::Saved));
        match step {
            Cleanup::Enter(stage) => self.enter(stage),
            Cleanup::DropCopiedFiles => {
                tree::list(&saved)?.iter().try_for_each(|own| tree::remove(&tree::within(&instance.data, own)))
            }
            Cleanup::RestoreOwnFiles => {
                tree::move_into(&instance.data, &tree::list(&saved)?, &Cancel::default())?;
                tree::remove(&saved)
            }
            Cleanup::Install => install(&instance.data),
            Cleanup::Finish => {
                // The server reports a key that it cannot use.
                let _ = permissions::protect_key(instance);
                // Both tools bring the primary's copy ID.
                files::remove(&control::copy_file(instance))?;
                files::create(&instance.standby_signal())?;
                tree::remove(&instance.path(Entry::Links))?;
                let mark = instance.path(Entry::Rebuilding);
                let renamed = fs::rename(&mark, instance.path(Entry::Rebuilt));
                renamed.and_then(|()| tree::sync_parent(&mark)).map_err(cannot("rename", &mark))
            }
        }
    }

    fn enter(&mut self, stage: Stage) -> Result<(), String> {
        self.mark.stage = stage;
        self.mark.write(&self.instance)
    }

    /// The last line of the log is shown as progress.
    pub(super) fn note(&self, line: &str) {
        let _ = writeln!(&self.log, "{line}");
    }

    fn new_entry(&self, order: &Order, what: &str) -> Result<PathBuf, String> {
        let worth = if order.approval.ground.is_lossless() { Worth::Redundant } else { Worth::MaybeUnique };
        let entry = self.instance.kept().create(worth, what, order.bytes)?;
        self.note(&format!("keeping the {what} in {}", entry.display()));
        Ok(entry)
    }

    /// Turns what an abandoned rebuild has set aside into kept data.
    fn keep_leftovers(&self) -> Result<(), String> {
        let (instance, saved) = (&self.instance, self.instance.path(Entry::Saved));
        if saved.exists() {
            let entry = instance.kept().create(Worth::MaybeUnique, "old configuration and logs", 0)?;
            fs::rename(&saved, entry).map_err(cannot("move", &saved))?;
        }
        if instance.marks().rebuilding.is_absent() { tree::remove(&instance.path(Entry::Links)) } else { Ok(()) }
    }

    /// Sets the old data aside as a data directory that is complete in itself, or deletes it.
    fn clear(&self, order: &Order) -> Result<(), String> {
        let (instance, wal) = (&self.instance, self.instance.data.join("pg_wal"));
        let old = Contents::read(instance)?;
        let entry = order.approval.keeps.then(|| self.entry_for_data(order)).transpose()?;
        let discard = |place: &Path, paths: &[PathBuf]| {
            match entry.as_ref().map(|entry| tree::move_into(&entry.join(place), paths, &self.cancel)) {
                // The gate allows deleting such data, and a file that cannot be read must not prevent its replacement.
                Some(Err(why)) if order.approval.ground.is_lossless() => {
                    self.note(&format!("cannot keep all of the old data, which the primary has too: {why}"));
                }
                Some(moved) => return moved,
                None => {}
            }
            paths.iter().try_for_each(|path| self.cancel.check().and_then(|()| tree::remove(path)))
        };
        if let Some(entry) = &entry {
            let is_setting = |path: &&PathBuf| path.extension().is_some_and(|end| end == "conf" || end == "d");
            let settings: Vec<_> = old.own.iter().filter(is_setting).cloned().collect();
            // The originals stay in place.
            if let Err(why) = tree::copy_into(entry, &settings, &self.cancel) {
                self.note(&format!("cannot keep the configuration with the old data: {why}"));
            }
        }
        // Without its control file, no server starts on half of the data.
        let (global, rest): (Vec<_>, Vec<_>) = old.data.into_iter().partition(|path| path.ends_with("global"));
        discard(Path::new(""), &global)?;
        for (link, directories) in &old.tablespaces {
            let place = tree::within(Path::new(KEPT_TABLESPACES), link);
            discard(&place, directories)?;
            if let Some(entry) = &entry {
                tree::link(&Path::new("..").join(place), &tree::within(&entry.join("pg_tblspc"), link))?;
            }
            files::remove(link)?;
        }
        discard(Path::new("pg_wal"), &old.wal)?;
        discard(Path::new(""), &rest)?;
        for link in tree::list(&instance.path(Entry::Links))? {
            contents::versions_in(&link, order.major)?.iter().try_for_each(|path| tree::remove(path))?;
            tree::remove(&link.join(STAGING))?;
        }
        [&instance.data, &wal].iter().try_for_each(|parent| tree::remove(&parent.join(STAGING)))?;
        tree::sync_parent(&wal).map_err(cannot("sync", &instance.data))
    }

    /// The entry that an interrupted attempt has begun to fill, or a new one.
    fn entry_for_data(&self, order: &Order) -> Result<PathBuf, String> {
        let link = self.instance.path(Entry::Links).join("kept");
        let has_control = |data: &Path| data.join("global/pg_control").exists();
        let is_other_data = has_control(&link) && has_control(&self.instance.data) && link.join("base").exists();
        if let Some(entry) = link.canonicalize().ok().filter(|_| !is_other_data) {
            return Ok(entry);
        }
        let entry = self.new_entry(order, "old data")?;
        files::remove(&link)?;
        tree::link(&entry, &link).map(|()| entry)
    }

    fn clone_primary(&self, order: &Order) -> Result<(), String> {
        let (instance, wal, links) =
            (&self.instance, self.instance.data.join("pg_wal"), self.instance.path(Entry::Links));
        files::remove(&links.join("kept"))?;
        if let Some(path) = instance.option("waldir").map(Path::new).filter(|_| !wal.is_symlink()) {
            tree::create_directory(path)?;
            tree::remove(&wal)?;
            tree::link(path, &wal)?;
        }
        let is_unused = |path: &&PathBuf| contents::versions_in(path, order.major).is_ok_and(|all| all.is_empty());
        for path in order.tablespaces.iter().filter(is_unused) {
            tree::link(path, &links.join(format!("tablespace-{}", file_name(&path.to_string_lossy()))))?;
        }
        let private = |found: fs::Metadata| fs::Permissions::from_mode(found.permissions().mode() & !0o027);
        let restricted = instance.data.metadata().and_then(|found| fs::set_permissions(&instance.data, private(found)));
        restricted.map_err(cannot("set the permissions of", &instance.data))?;
        if let Some(command) = &order.command {
            return self.execute(&mut backup::process(
                instance,
                command,
                &order.bin,
                &self.mark.database,
                &instance.path(Entry::RebuildDone),
            ));
        }
        let mut command = self.tool(order, "pg_basebackup", &instance.data.join(STAGING));
        command.arg("--waldir").arg(wal.join(STAGING)).args(["--dbname", &order.conninfo, "--slot", &order.slot]);
        // The tool needs empty directories, but a location also has the files from before a major upgrade.
        for location in order.tablespaces.iter().filter(|path| !files::is_empty(path)) {
            let location = location.to_string_lossy().replace('=', "\\=");
            command.arg(format!("--tablespace-mapping={location}={location}/{STAGING}"));
        }
        self.execute(command.args(["--checkpoint=fast", "--no-manifest", "--no-password"]))
    }

    /// A tool that writes to `target`. It outlives hastmon, so a shell records its success.
    fn tool(&self, order: &Order, name: &str, target: &Path) -> Command {
        let mut command = self.instance.account.command(Path::new("/bin/sh"));
        command.args(["-c", r#"umask 077; "$@" && : >"$0""#]).arg(self.instance.path(Entry::RebuildDone));
        command.arg(order.bin.join(name)).arg("-D").arg(target).arg("--progress");
        self.note(&format!("starting {name}"));
        command
    }

    fn execute(&self, command: &mut Command) -> Result<(), String> {
        let mut attempt = || {
            command.stdin(self.lock.try_clone()?).stdout(self.log.try_clone()?).stderr(self.log.try_clone()?);
            command.process_group(0).status()
        };
        let status = attempt().map_err(|error| format!("cannot start PostgreSQL's program: {error}"))?;
        if status.success() { Ok(()) } else { Err(format!("PostgreSQL's program ended with {status}")) }
    }
}

/// Moves the tablespaces that were cloned into a subdirectory of their location, and corrects their links.
fn install_tablespaces(clone: &Path) -> Result<(), String> {
    for link in tree::list(&clone.join("pg_tblspc"))? {
        let Some(staged) = fs::read_link(&link).ok().filter(|target| target.ends_with(STAGING)) else { continue };
        let (location, new) = (staged.parent().unwrap_or(&staged), clone.join("tablespace.new"));
        tree::move_into(location, &tree::list(&staged)?, &Cancel::default())?;
        tree::remove(&staged)?;
        tree::link(location, &new)?;
        fs::rename(&new, &link).and_then(|()| tree::sync_parent(&link)).map_err(cannot("replace", &link))?;
    }
    Ok(())
}

/// Moves the clone into place, except where the node has its own files. The control file comes last.
fn install(data: &Path) -> Result<(), String> {
    let (wal, never) = (data.join("pg_wal"), Cancel::default());
    install_tablespaces(&data.join(STAGING))?;
    tree::move_into(&wal, &tree::list(&wal.join(STAGING))?, &never)?;
    let is_wanted = |path: &PathBuf| {
        let target = tree::within(data, path);
        target != wal && !path.ends_with(STAGING) && !(target.symlink_metadata().is_ok() && contents::is_own(&target))
    };
    let wanted = tree::list(&data.join(STAGING))?.into_iter().filter(is_wanted);
    let (global, rest): (Vec<_>, Vec<_>) = wanted.partition(|path| path.ends_with("global"));
    tree::move_into(data, &rest, &never)?;
    tree::move_into(data, &global, &never)?;
    [data, &wal].iter().try_for_each(|parent| tree::remove(&parent.join(STAGING)))
}
