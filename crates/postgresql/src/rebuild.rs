//! Runs a rewind or a clone. All its state is in files, and PostgreSQL's tools outlive hastmon, so a rebuild continues
//! through a restart. `steps` has the order of the work, and `job` does it.

mod backup;
mod contents;
mod created;
mod job;
mod mark;
#[cfg(test)]
mod model_tests;
mod room;
mod steps;
#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests;
mod tree;

use std::sync::Arc;
use std::time::Duration;
use std::{fs, thread};

use hastmon_config::shell::single_quoted;
use hastmon_part::backoff::Backoff;
use hastmon_part::names::file_name;
use hastmon_part::unchanged::Unchanged;
use hastmon_replica::{Act, Approval, CopyId, Evidence, Facts, Position, Progress, Upstream, authorize};
use hastmon_sys::program::{last_lines, now};
use rustix::fs::{FlockOperation, OFlags, flock};
use rustix::process::Signal;

pub(super) use self::contents::{Contents, is_own};
pub(super) use self::created::Created;
use self::job::{Job, Order};
pub(super) use self::mark::Mark;
pub(super) use self::room::Plan;
use self::steps::Stage;
use self::tree::Cancel;
pub(super) use self::tree::create_directory;
use super::cluster::{CONNECT_TIMEOUT, conninfo, slot_name};
use super::hold::Hold;
use super::instance::Instance;
use super::need::Method;
use super::side::Entry;
use super::{control, files, processes};

/// A rebuild without progress for this long is begun again, with twice the time. The primary's checkpoint, crash recovery
/// and the final sync print nothing.
const STALL_TIMEOUT: Duration = Duration::from_secs(1800);
/// A rebuild without progress for this long gets the hint below. Heartbeats are small, so they pass where data does not.
const QUIET_TIME: Duration = Duration::from_secs(30);
const MTU_HINT: &str = "no progress; unless a disk is busy, check the MTU: large packets may be getting lost";
/// The delay after failed rebuilds. It doubles, because each attempt burdens the primary.
const RETRY_DELAY: Backoff = Backoff { first: Duration::from_secs(1), max: Duration::from_secs(300) };

/// Reads the amount from a line of `pg_basebackup` or `pg_rewind`, such as "1024/4096 kB (25%)".
pub(super) fn amount(line: &str) -> Option<Progress> {
    let (done, total) = line.split_once(" kB (")?.0.rsplit(' ').next()?.split_once('/')?;
    let bytes = |kilobytes: &str| kilobytes.parse::<u64>().ok()?.checked_mul(1024);
    Some(Progress::bytes(bytes(done)?, bytes(total)?))
}

/// The rebuilds of one copy.
#[derive(Default)]
pub(super) struct Rebuilder {
    cancel: Arc<Cancel>,
    output: Unchanged<String>,
    last_active: Duration,
    retry_delay: Duration,
    /// The time that is added to [`STALL_TIMEOUT`], because earlier rebuilds have exceeded it.
    extra_time: Duration,
    /// The copy that an operator has last ordered replaced.
    order: Option<CopyId>,
}

impl Rebuilder {
    /// The progress of the rebuild that is running, if any.
    pub(super) fn progress(&mut self, instance: &Instance) -> Result<Option<String>, String> {
        // Opening the file for writing would fail on a read-only disk, and wait on a frozen one.
        let path = instance.path(Entry::RebuildLock);
        let lock = hastmon_sys::files::open(&path, OFlags::RDONLY).or_else(|_| files::open(&path))?;
        if flock(lock, FlockOperation::NonBlockingLockShared).is_ok() {
            return Ok(None);
        }
        self.last_active = now();
        let line =
            last_lines(files::tail(&instance.path(Entry::RebuildLog), 0).lines().next_back().unwrap_or("starting"));
        let mark = Mark::intact(&instance.marks().rebuilding);
        // A backup tool may print nothing for hours.
        if mark.as_ref().is_some_and(Mark::is_from_backup) {
            return Ok(Some(format!("cloning from the backup: {line}")));
        }
        let silence = self.output.age(line.clone());
        let line = if silence > QUIET_TIME { format!("{line} ({MTU_HINT})") } else { line };
        if silence > STALL_TIMEOUT + self.extra_time {
            kill_tools(instance)?;
            (self.extra_time, self.output) = (self.extra_time * 2 + STALL_TIMEOUT, Unchanged::default());
        }
        Ok(Some(match mark {
            Some(Mark { method: Method::Rewind, node, .. }) => format!("rewinding to follow {node}: {line}"),
            Some(Mark { method: Method::Clone, node, .. }) => format!("cloning from {node}: {line}"),
            None => format!("rebuilding: {line}"),
        }))
    }

    pub(super) fn is_due(&self) -> bool {
        now() >= self.last_active + self.retry_delay
    }

    pub(super) const fn forget_failures(&mut self) {
        self.retry_delay = Duration::ZERO;
    }

    /// A new order does not wait for the delay after earlier failures.
    pub(super) fn set_order(&mut self, order: Option<CopyId>) {
        if std::mem::replace(&mut self.order, order) != order && order.is_some() {
            self.forget_failures();
        }
    }

    /// Begins a rebuild. No process of the server may be left.
    pub(super) fn start(
        &mut self,
        instance: &Instance,
        (node, primary): (&str, &Upstream),
        plan: Plan,
        approval: Approval,
    ) -> Result<(), String> {
        let Plan { method, comparison: found, fork, bytes, .. } = plan;
        // After each failure, a slow primary gets more time for the login.
        let login_seconds = (CONNECT_TIMEOUT + self.retry_delay).as_secs();
        let order = Order {
            approval,
            bytes,
            command: if method == Method::Clone { backup::next_command(instance) } else { None },
            bin: instance.bin(Some(found.major))?,
            // A short network fault must not undo hours of copying.
            conninfo: format!("{} tcp_user_timeout=30000 connect_timeout={login_seconds}", conninfo(instance, primary)),
            slot: slot_name(node, primary.member.copy),
            major: found.major,
            tablespaces: found.tablespaces,
        };
        let mark = Mark {
            method,
            database: found.database,
            source: if order.command.is_some() { Mark::BACKUP } else { primary.member.copy },
            node: file_name(&primary.member.node),
            stage: Stage::Saving,
            ground: approval.ground,
            fork,
            control_file: control::file_identity(instance).unwrap_or_default(),
        };
        // There is no log before the first rebuild.
        let _ = fs::rename(instance.path(Entry::RebuildLog), instance.path(Entry::EarlierRebuildLog));
        self.spawn(instance, mark, Some(order))
    }

    /// Continues a rebuild whose tool has ended while hastmon was away. Returns whether such work is left.
    pub(super) fn resume(&mut self, instance: &Instance, mark: &Mark) -> Result<bool, String> {
        if job::pending_cleanup(instance, mark).is_empty() {
            return Ok(false);
        }
        if self.is_due() { self.spawn(instance, mark.clone(), None).map(|()| true) } else { Err(failure(instance)) }
    }

    fn spawn(&mut self, instance: &Instance, mark: Mark, order: Option<Order>) -> Result<(), String> {
        let (lock, log) =
            (files::open(&instance.path(Entry::RebuildLock))?, files::open(&instance.path(Entry::RebuildLog))?);
        flock(&lock, FlockOperation::NonBlockingLockExclusive).map_err(|_| "another rebuild is running".to_owned())?;
        self.retry_delay = RETRY_DELAY.after(self.retry_delay);
        (self.cancel, self.output, self.last_active) = (Arc::default(), Unchanged::default(), now());
        let job = Job { instance: instance.clone(), mark, lock, log, cancel: Arc::clone(&self.cancel) };
        let thread = thread::Builder::new().spawn(move || job.run(order.as_ref()));
        thread.map(drop).map_err(|error| format!("cannot start the rebuild: {error}"))
    }

    /// Ends a running rebuild.
    pub(super) fn abort(&self, instance: &Instance) -> Result<(), String> {
        self.cancel.request();
        kill_tools(instance)
    }
}

/// Asks the gate whether a restore may replace the data now.
fn approve_restore(instance: &Instance) -> Result<Approval, String> {
    let marks = instance.marks();
    // A task holds the data only after the operator has agreed, and a quorum has recorded the stop.
    let is_held = Hold::is_exclusive(&marks);
    let has_begun = Mark::intact(&marks.rebuilding).is_some_and(|mark| mark.is_from_backup());
    let facts = Facts {
        is_empty: Contents::read(instance)?.is_empty(),
        is_ordered: is_held,
        // A held copy without a server acknowledges nothing and cannot be promoted, like one that has left the set.
        has_left_set: is_held && processes::of_server(instance)?.is_empty(),
        has_room: has_begun || instance.kept().has_room(0),
        ..Facts::default()
    };
    match authorize(Act::Clone, &facts, &Evidence::default()) {
        Ok(approval) if approval.keeps || facts.is_empty => Ok(approval),
        // The operator was told that the data is set aside.
        Ok(_) => {
            Err(format!("there is no room to keep the present data: free some space in {}", instance.side.display()))
        }
        Err(_) => Err("the present data may be in use: a server runs on it, or the task no longer holds it".to_owned()),
    }
}

/// Sets the data aside and links or copies `restored` into its place, on an operator's order. Blocks. `restored` stays
/// whole, so that this can be repeated after an interruption.
pub(super) fn replace(instance: &Instance, restored: &Instance, database: u64) -> Result<(), String> {
    let order = Order {
        approval: approve_restore(instance)?,
        command: Some(format!(
            "cp -al {0}/. \"$PGDATA\" 2>/dev/null || cp -a --remove-destination {0}/. \"$PGDATA\"",
            single_quoted(&restored.data.to_string_lossy())
        )),
        bytes: 0,
        bin: restored.bin(restored.major())?,
        conninfo: String::new(),
        slot: String::new(),
        major: restored.major().unwrap_or_default(),
        tablespaces: Vec::new(),
    };
    let mark = Mark {
        method: Method::Clone,
        database: database.to_string(),
        source: Mark::BACKUP,
        node: "backup".to_owned(),
        stage: Stage::Saving,
        ground: order.approval.ground,
        fork: Position::default(),
        control_file: control::file_identity(instance).unwrap_or_default(),
    };
    let _ = fs::rename(instance.path(Entry::RebuildLog), instance.path(Entry::EarlierRebuildLog));
    let (lock, log) =
        (files::open(&instance.path(Entry::RebuildLock))?, files::open(&instance.path(Entry::RebuildLog))?);
    flock(&lock, FlockOperation::LockExclusive).map_err(|error| format!("cannot lock the data: {error}"))?;
    let input = files::open(&instance.path(Entry::RestoreInput))?;
    Job { instance: instance.clone(), mark, lock: input, log, cancel: Arc::default() }.run(Some(&order));
    if is_replaced(instance, restored) { Ok(()) } else { Err(failure(instance)) }
}

/// Whether a [`replace`] with this backup has finished.
pub(super) fn is_replaced(instance: &Instance, restored: &Instance) -> bool {
    let [own, theirs] = [instance, restored].map(|of| files::read(&of.data.join("global/pg_control")).ok().flatten());
    is_from_backup(instance) && own.is_some() && own == theirs
}

/// Whether the data is complete, and has come from a backup.
pub(super) fn is_from_backup(instance: &Instance) -> bool {
    let marks = instance.marks();
    marks.rebuilding.is_absent() && Mark::unproven(&marks).is_some_and(|mark| mark.is_from_backup())
}

fn kill_tools(instance: &Instance) -> Result<(), String> {
    processes::reading(&instance.path(Entry::RebuildLock)).map(|all| processes::signal(&all, Signal::KILL))
}

/// Why the last rebuild did not finish.
pub(super) fn failure(instance: &Instance) -> String {
    let log = instance.path(Entry::RebuildLog);
    let tail = files::tail(&log, 0);
    let error = tail.lines().find(|line| line.contains("error:")).unwrap_or(&tail);
    format!("the last rebuild did not finish ({}); see {}", last_lines(error), log.display())
}
