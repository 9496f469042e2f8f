//! Stops a file system: ends the processes that use it, unmounts it, and waits until the kernel has released the
//! device.

use std::collections::HashSet;
use std::io::Write as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use hastmon_sys::mounts::{innermost, subtree};
use hastmon_sys::program::{PATH, now, run, sleep};
use rustix::process::{Pid, Signal, kill_process};

use super::note::MountRecord;
use super::{Filesystem, KEEP_USERS, system};

/// The share of a stop in which a busy file system is tried again, in percent. The rest is for finding out who keeps it
/// busy.
const TRYING_PERCENT: u32 = 80;
/// The time between two tries: a process that is about to end delays a failover by no more.
const BETWEEN_TRIES: Duration = Duration::from_millis(100);
/// The longest time between TERM and KILL. An interactive shell ignores TERM, and the service is down while we wait for
/// it.
const LONGEST_GRACE: Duration = Duration::from_secs(5);
/// A short stop spends at most this fraction of its time between TERM and KILL. The rest is for writing back.
const GRACE_DIVISOR: u32 = 4;

/// One attempt to stop a file system.
pub(super) struct Stop<'a> {
    filesystem: &'a Filesystem,
    /// No further try begins after this time.
    deadline: Duration,
    /// Users get TERM before this time, and KILL after it.
    kill_at: Duration,
    /// The processes that have been signalled, each with whether the signal was KILL.
    signalled: HashSet<(Pid, bool)>,
}

impl<'a> Stop<'a> {
    /// A stop that sends TERM first.
    pub(super) fn planned(filesystem: &'a Filesystem, within: Duration) -> Self {
        Self { kill_at: now() + (within / GRACE_DIVISOR).min(LONGEST_GRACE), ..Self::immediate(filesystem, within) }
    }

    /// A stop that sends KILL at once.
    pub(super) fn immediate(filesystem: &'a Filesystem, within: Duration) -> Self {
        let deadline = now() + within * TRYING_PERCENT / 100;
        Self { filesystem, deadline, kill_at: Duration::ZERO, signalled: HashSet::new() }
    }

    /// Unmounts the file system together with everything that is mounted over or inside it. Mounts below it stay.
    pub(super) fn unmount(&mut self) -> Result<(), String> {
        let filesystem = self.filesystem;
        loop {
            let mounts = filesystem.mounts()?;
            let Some((top, _)) = mounts.last().filter(|_| mounts.iter().any(|(_, ours)| *ours)) else { return Ok(()) };
            // This process may be killed as soon as the mount has left the table.
            filesystem.mark_in_use();
            filesystem.record_mount(&mounts, |mount| system::is_same(mount, &filesystem.device));
            let table = system::table().map_err(|error| format!("cannot read the mount table: {error}"))?;
            let tree = if filesystem.keeps_users { vec![top.clone()] } else { subtree(&table, top) };
            system::isolate(&tree, &table)?;
            let next = innermost(&tree, top);
            let (directory, left) = (next.directory.display(), self.deadline.saturating_sub(now()));
            match unmount(&next.directory, left) {
                Ok(()) if left.is_zero() && next != top => {
                    return Err(format!("{} still has mounts inside it", top.directory.display()));
                }
                Ok(()) => {}
                Err(Refusal::Busy) if left > BETWEEN_TRIES => self.end_users(|| system::users(&tree)),
                Err(Refusal::Busy) => {
                    let hint = if filesystem.keeps_users {
                        format!(" (left alone because of {KEEP_USERS})")
                    } else {
                        String::new()
                    };
                    return Err(format!("{directory} is busy: {}{hint}", system::keeps_busy(next)));
                }
                Err(Refusal::Other(why)) => return Err(format!("{directory} cannot be unmounted: {why}")),
            }
        }
    }

    /// Waits until nothing on this host uses the file system. Another node must not mount it before that.
    pub(super) fn wait_for_release(&mut self) -> Result<(), String> {
        let filesystem = self.filesystem;
        while let Some(why) = filesystem.remaining_use() {
            filesystem.mark_in_use();
            if now() >= self.deadline {
                return Err(why);
            }
            let noted = MountRecord::of(&filesystem.directory).read(&filesystem.device);
            self.end_users(|| noted.map(|noted| system::hidden_users(&filesystem.device, &noted)).unwrap_or_default());
        }
        filesystem.mark_released();
        Ok(())
    }

    /// Signals the users unless the configuration forbids it, and gives them a moment to exit.
    fn end_users(&mut self, users: impl FnOnce() -> Vec<(Pid, String)>) {
        let users = if self.filesystem.keeps_users { Vec::new() } else { users() };
        for (pid, description) in users {
            // Even if the grace period is over, a planned stop sends TERM first.
            let is_warned = self.kill_at.is_zero() || self.signalled.contains(&(pid, false));
            let kills = is_warned && now() >= self.kill_at;
            let (signal, name) = if kills { (Signal::KILL, "KILL") } else { (Signal::TERM, "TERM") };
            if self.signalled.insert((pid, kills)) && kill_process(pid, signal).is_ok() {
                let directory = self.filesystem.directory.display();
                let _ = writeln!(std::io::stdout(), "sent {name} to process {description}, which uses {directory}");
            }
        }
        sleep(BETWEEN_TRIES);
    }
}

/// Why something is still mounted.
enum Refusal {
    Busy,
    Other(String),
}

fn unmount(directory: &Path, within: Duration) -> Result<(), Refusal> {
    let mut umount = Command::new("umount");
    // The message is matched to detect a busy mount, so it must be in English.
    umount.env("PATH", PATH).env("LC_ALL", "C").arg("--").arg(directory);
    // The last try gets as long as the others, or it could never succeed.
    match run(&mut umount, Some(within.max(BETWEEN_TRIES))) {
        Ok(ended) if ended.succeeded() => Ok(()),
        Ok(ended) if ended.status.is_none() => Err(Refusal::Other(
            "umount timed out because the disk or the server is slow or unreachable: see dmesg".to_owned(),
        )),
        Ok(ended) if ended.errors.to_lowercase().contains("busy") => Err(Refusal::Busy),
        Ok(ended) => Err(Refusal::Other(ended.reason())),
        Err(error) => Err(Refusal::Other(format!("cannot run umount: {error}"))),
    }
}
