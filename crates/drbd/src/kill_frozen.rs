//! Ends a primary whose I/O is frozen and whose peer may take over.
//!
//! Nothing can be unmounted or demoted before a thaw, but a thaw reports the pending writes as successful, and the next
//! primary lacks them. So all that could pass this success on to a client is ended first. If that cannot be done, I/O
//! stays frozen, which is safe.

use std::collections::HashSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hastmon_part::address;
use hastmon_part::filesystem::DiskUse;
use hastmon_sys::proc_stat::StatLine;
use hastmon_sys::program::now;
use hastmon_sys::{poll, proc};
use rustix::process::{Pid, Signal, kill_process};

use super::kernel::{self, Disk, Entry, Link};
use super::notes::{Note, Notes};

/// The major number of DRBD's devices.
const MAJOR: u32 = 147;
const NFS_PORT: u16 = 2049;
/// Users are searched until no new one appears, but only this often, because something may restart them.
const MAX_ROUNDS: usize = 20;
/// The time that DRBD gets for the requests that are already on their way to the disk.
const DRAIN_TIME: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The processes that use the device, directly or through a file system.
pub(super) fn users(minor: u32) -> Vec<(Pid, String)> {
    DiskUse::of((MAJOR, minor)).processes()
}

/// A server inside the kernel that may use the device, and whose clients hastmon cannot cut off.
pub(super) fn kernel_server() -> Option<&'static str> {
    let names =
        |directory: &str| fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.file_name());
    let has_module = |name: &str| Path::new("/sys/module").join(name).exists();
    [
        ("a SCSI target", names("/sys/kernel/config/target/core").any(|name| name != "alua")),
        ("an NVMe target", names("/sys/kernel/config/nvmet/subsystems").next().is_some()),
        ("the SMB server ksmbd", has_module("ksmbd")),
        (
            "NFS over RDMA",
            has_module("nfsd") && has_module("rpcrdma") && names("/sys/class/infiniband").next().is_some(),
        ),
    ]
    .into_iter()
    .find_map(|(server, runs)| runs.then_some(server))
}

/// Whether the NFS server may serve one of these directories. `table` is its list of exports, which a stop of the server
/// empties before the last requests have ended.
fn may_export(table: &str, directories: &[PathBuf]) -> bool {
    let overlaps = |directory: &PathBuf| {
        // A path with a backslash has escaped characters.
        let mut exports = table.split_whitespace().filter(|word| word.starts_with('/'));
        exports.any(|export| {
            export.contains('\\') || directory.starts_with(export) || Path::new(export).starts_with(directory)
        })
    };
    directories.iter().any(|directory| table.trim().is_empty() || overlaps(directory))
}

fn wait_for(minor: u32, what: &str, is_reached: impl Fn(&Entry) -> bool) -> Result<Entry, String> {
    let deadline = now() + DRAIN_TIME;
    let is_final = |found: &Result<Option<Entry>, String>| !matches!(found, Ok(Some(entry)) if !is_reached(entry));
    match poll::repeat(deadline, POLL_INTERVAL, || kernel::entry(minor), is_final)? {
        Some(entry) if is_reached(&entry) => Ok(entry),
        _ => Err(format!("DRBD has not {what}")),
    }
}

/// A process with a pending KILL never returns from its system call.
fn kill_users(minor: u32) -> Result<(), String> {
    let mut killed = HashSet::new();
    for _ in 0..MAX_ROUNDS {
        let new: Vec<_> = users(minor).into_iter().filter(|(pid, _)| killed.insert(*pid)).collect();
        if new.is_empty() {
            return Ok(());
        }
        for (_, name) in new.iter().filter(|(pid, _)| kill_process(*pid, Signal::KILL).is_ok()) {
            println!("sent KILL to process {name}, which uses the frozen /dev/drbd{minor}");
        }
    }
    Err("new processes keep using it".to_owned())
}

/// Whether a thread of the kernel's NFS server waits for a disk.
fn has_blocked_nfs_thread() -> Result<bool, String> {
    for pid in proc::all().map_err(|error| format!("cannot list the processes: {error}"))?.flatten() {
        let text = fs::read(proc::path(pid, "stat")).unwrap_or_default();
        if StatLine::parse(&text).is_some_and(|stat| stat.name == b"nfsd" && stat.state == b'D') {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Closes the sockets of the NFS server. The listener goes too, or a client could ask again and get a cached reply.
fn cut_nfs_clients() -> Result<(), String> {
    let has_udp = |file| fs::read_to_string(file).is_ok_and(|table| table.contains(&format!("0:{NFS_PORT:04X} ")));
    if ["/proc/net/udp", "/proc/net/udp6"].into_iter().any(has_udp) {
        return Err("the NFS server uses UDP".to_owned());
    }
    match address::close_sockets(NFS_PORT) {
        Ok(0) => Err(format!("the NFS server does not use port {NFS_PORT}")),
        Ok(_) => {
            println!("closed all sockets of the NFS server, which accepts no clients until it is restarted");
            Ok(())
        }
        Err(error) => Err(format!("the sockets of the NFS server cannot be closed: {error}")),
    }
}

pub(super) fn release(notes: &Notes, minor: u32) -> Result<(), String> {
    try_release(notes, minor).map_err(|why| {
        format!(
            "/dev/drbd{minor} stays frozen, so that it confirms no write that the next primary lacks: {why}. If this \
             lasts, reboot this node"
        )
    })
}

fn try_release(notes: &Notes, minor: u32) -> Result<(), String> {
    if let Some(server) = kernel_server() {
        return Err(format!("{server} could answer clients"));
    }
    kernel::disconnect(&notes.0)?;
    // DRBD panics the kernel if a request completes after a forced detach.
    let entry =
        wait_for(minor, "finished with its disk", |entry| entry.state.link == Link::StandAlone && !entry.has_local_io)?;
    if !entry.state.is_frozen {
        return Ok(());
    }
    if entry.state.disk != Disk::Diskless {
        if entry.state.disk == Disk::UpToDate {
            // Without the note, the copy only leaves the in-sync set.
            let _ = notes.set(Note::Released, Some(""));
        }
        // From here on, each new request fails. So a process that begins to use the device later learns of no success.
        kernel::set("detach", minor, &["--force"])?;
        wait_for(minor, "detached its disk", |entry| entry.state.disk == Disk::Diskless)?;
    }
    kill_users(minor)?;
    let exports = fs::read_to_string("/var/lib/nfs/etab").unwrap_or_default();
    if may_export(&exports, &DiskUse::of((MAJOR, minor)).directories) && has_blocked_nfs_thread()? {
        cut_nfs_clients()?;
    }
    kernel::set("resume-io", minor, &[])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nfs_clients_are_cut_off_unless_the_exports_are_elsewhere() {
        let may = |table, directory: &str| may_export(table, &[directory.into()]);
        let table = "/srv/files/export\t192.0.2.0/24(rw,sync)\n";
        assert!(may(table, "/srv/files") && may(table, "/srv/files/export/below") && may("", "/srv/db"));
        assert!(!may(table, "/srv/db") && !may(table, "/srv/file") && !may_export("", &[]));
    }
}
