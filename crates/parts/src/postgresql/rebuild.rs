//! Runs a rewind or a clone. The work is done by `rebuild.sh`, and all its state is in files, so that it continues
//! through a restart of hastmon.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Child;
use std::time::Duration;

use hastmon_replica::{CopyId, Upstream};
use rustix::fs::{FlockOperation, flock};
use rustix::process::Signal;

use super::cluster::{conninfo, slot_name};
use super::compare::{Comparison, Method};
use super::control::{self, Control};
use super::instance::Instance;
use super::unchanged::Unchanged;
use super::{files, processes};
use crate::names::file_name;
use crate::program::{last_lines, now};

/// A rebuild without progress for this long is begun again. The primary's checkpoint and the final sync print nothing.
const STALL_TIMEOUT: Duration = Duration::from_secs(1800);
/// The longest delay after failed rebuilds. It doubles from one second, because each attempt burdens the primary.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(300);
/// The extensions of the files in the data directory that belong to this node and survive a rebuild.
const OWN_FILES: [&str; 5] = ["conf", "crt", "key", "crl", "pem"];

/// The content of the mark of a rebuild.
pub(super) struct Mark {
    pub(super) method: Method,
    pub(super) database: String,
    pub(super) source: CopyId,
    node: String,
}

impl Mark {
    /// The rebuild that has begun and not finished.
    pub(super) fn unfinished(instance: &Instance) -> Option<Self> {
        Self::read(&instance.rebuilding_mark())
    }

    /// The finished rebuild after which the server has not streamed yet.
    pub(super) fn unproven(instance: &Instance) -> Option<Self> {
        Self::read(&instance.side.join("rebuilt"))
    }

    /// Notes that the rebuilt copy works.
    pub(super) fn prove(instance: &Instance) -> Result<(), String> {
        files::remove(&instance.side.join("rebuilt"))
    }

    fn read(path: &Path) -> Option<Self> {
        let text = files::text(path);
        let mut words = text.split_whitespace();
        Some(Self {
            method: if words.next()? == "rewind" { Method::Rewind } else { Method::Clone },
            database: words.next()?.to_owned(),
            source: CopyId(u64::from_str_radix(words.next()?, 16).ok()?),
            node: words.next()?.to_owned(),
        })
    }
}

/// The rebuilds of one copy.
#[derive(Default)]
pub(super) struct Rebuilder {
    child: Option<Child>,
    output: Unchanged<String>,
    last_active: Duration,
    retry_delay: Duration,
}

impl Rebuilder {
    /// The progress of the rebuild that is running, if any.
    pub(super) fn progress(&mut self, instance: &Instance) -> Result<Option<String>, String> {
        self.child.take_if(|child| !matches!(child.try_wait(), Ok(None)));
        if flock(files::open(&lock_file(instance))?, FlockOperation::NonBlockingLockShared).is_ok() {
            return Ok(None);
        }
        self.last_active = now();
        let line = last_lines(files::tail(&log_file(instance), 0).lines().next_back().unwrap_or("starting"));
        if self.output.age(line.clone()) > STALL_TIMEOUT {
            abort(instance)?;
        }
        Ok(Some(match Mark::unfinished(instance) {
            Some(Mark { method: Method::Rewind, node, .. }) => format!("rewinding to follow {node}: {line}"),
            Some(Mark { method: Method::Clone, node, .. }) => format!("cloning from {node}: {line}"),
            None => "finishing the rebuild".to_owned(),
        }))
    }

    pub(super) fn is_due(&self) -> bool {
        now() >= self.last_active + self.retry_delay
    }

    pub(super) const fn forget_failures(&mut self) {
        self.retry_delay = Duration::ZERO;
    }

    /// Begins a rebuild. No process of the server may be left.
    pub(super) fn start(
        &mut self,
        instance: &Instance,
        (node, primary): (&str, &Upstream),
        method: Method,
        found: &Comparison,
    ) -> Result<(), String> {
        let (control, bin) = (Control::read(instance), instance.bin(Some(found.major))?);
        refuse_other_database(instance, control, &primary.member.node, &found.database)?;
        let lock = files::open(&lock_file(instance))?;
        flock(&lock, FlockOperation::NonBlockingLockExclusive).map_err(|_| "another rebuild is running".to_owned())?;
        let is_repeat = instance.rebuilding_mark().exists();
        if !is_repeat {
            save_own_files(instance).map_err(files::cannot("save the configuration in", &instance.side))?;
        }
        link_outside_directories(instance, found).map_err(files::cannot("create links in", &instance.side))?;
        let data_is = match control.filter(|_| !is_repeat) {
            Some(control) if control.is_clean() => "clean",
            Some(_) => "crashed",
            None => "unusable",
        };
        let (method, source) = (if method == Method::Rewind { "rewind" } else { "clone" }, &primary.member);
        let mark = format!("{method} {} {} {}\n", found.database, source.copy, file_name(&source.node));
        files::replace(&instance.rebuilding_mark(), mark)?;
        files::remove(&control::copy_file(instance))?;
        let log = log_file(instance);
        // There is no log before the first rebuild.
        let _ = fs::rename(&log, log.with_extension("log.1"));
        let script = instance.side.join("rebuild.sh");
        files::replace_unsynced(&script, include_str!("rebuild.sh"))?;
        let mut command = instance.account.command(Path::new("/bin/sh"));
        command.arg(script).args([method, data_is]).args([&bin, &instance.data, &instance.side]);
        // A short network fault must not undo hours of copying.
        command.arg(conninfo(instance, primary) + " tcp_user_timeout=30000").arg(slot_name(node, source.copy));
        command.arg(found.major.to_string()).arg(&found.database);
        command.stdin(lock).stdout(files::open(&log)?).stderr(files::open(&log)?).process_group(0);
        self.child = Some(command.spawn().map_err(|error| format!("cannot start the {method}: {error}"))?);
        self.retry_delay = (self.retry_delay * 2).clamp(Duration::from_secs(1), MAX_RETRY_DELAY);
        (self.output, self.last_active) = (Unchanged::default(), now());
        Ok(())
    }
}

/// Fails if the directory holds another database than `database`, which `node` has.
pub(super) fn refuse_other_database(
    instance: &Instance,
    control: Option<Control>,
    node: &str,
    database: &str,
) -> Result<(), String> {
    control.filter(|control| control.database.to_string() != database).map_or(Ok(()), |control| {
        Err(format!(
            "{} holds another database (system identifier {}) than {node} ({database}), and is left as it is: to \
             clone {node}, empty that directory",
            instance.data.display(),
            control.database
        ))
    })
}

/// Kills a running rebuild.
pub(super) fn abort(instance: &Instance) -> Result<(), String> {
    processes::reading(&lock_file(instance)).map(|all| processes::signal(&all, Signal::KILL))
}

/// Why the last rebuild did not finish.
pub(super) fn failure(instance: &Instance) -> String {
    let log = log_file(instance);
    let tail = files::tail(&log, 0);
    let error = tail.lines().find(|line| line.contains("error:")).unwrap_or(&tail);
    format!("the last rebuild did not finish ({}); see {}", last_lines(error), log.display())
}

/// The standard input of the rebuild's processes, locked as long as one of them runs.
fn lock_file(instance: &Instance) -> PathBuf {
    instance.side.join("rebuild.lock")
}

fn log_file(instance: &Instance) -> PathBuf {
    instance.side.join("rebuild.log")
}

fn save_own_files(instance: &Instance) -> io::Result<()> {
    let saved = instance.side.join("saved");
    for stale in [&saved, &instance.side.join("links")].into_iter().filter(|directory| directory.exists()) {
        fs::remove_dir_all(stale)?;
    }
    fs::create_dir(&saved)?;
    let is_own = |path: &PathBuf| path.extension().is_some_and(|end| OWN_FILES.iter().any(|own| end == *own));
    for path in files::entries(&instance.data).filter(is_own).filter(|path| path.is_file()) {
        let copy = saved.join(path.file_name().unwrap_or_default());
        if path.is_symlink() {
            symlink(fs::canonicalize(&path)?, &copy)?;
        } else {
            fs::copy(&path, &copy)?;
            File::open(&copy)?.sync_all()?;
        }
    }
    File::open(&saved)?.sync_all()
}

/// Records the directories for WAL and tablespaces that a clone may clear: those of this copy, and those that are
/// empty now and that the clone will fill.
fn link_outside_directories(instance: &Instance, found: &Comparison) -> io::Result<()> {
    let links = instance.side.join("links");
    fs::create_dir_all(&links)?;
    let target = |link: PathBuf| fs::read_link(&link).ok().map(|to| link.with_file_name("").join(to));
    let unused = instance.option("waldir").map(PathBuf::from);
    if !links.join("wal").is_symlink() {
        match (target(instance.data.join("pg_wal")), unused) {
            (None, Some(path)) if !files::is_empty(&path) => {
                return Err(io::Error::other(format!("waldir={} is not empty", path.display())));
            }
            (Some(path), _) | (None, Some(path)) => symlink(path, links.join("wal"))?,
            (None, None) => {}
        }
    }
    let own = files::entries(&instance.data.join("pg_tblspc")).filter_map(target);
    for path in own.chain(found.tablespaces.iter().filter(|path| files::is_empty(path)).cloned()) {
        let link = links.join(format!("tablespace-{}", file_name(&path.to_string_lossy())));
        if !link.is_symlink() {
            symlink(path, link)?;
        }
    }
    File::open(&links)?.sync_all()
}
