//! File systems on FreeBSD. The mount table is read from `mount -p`.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use hastmon_sys::mounts::{Mount, has_option, unescaped};
use hastmon_sys::program::{PATH, run};
use rustix::process::{Pid, getpid, getppid};

use super::note::RecordedMount;

/// All mounts, each with its line number as its id.
pub(super) fn table() -> io::Result<Vec<Mount>> {
    let result = run(Command::new("mount").arg("-p").env("PATH", PATH), None)?;
    if !result.succeeded() {
        return Err(io::Error::other(result.reason()));
    }
    let mut table: Vec<Mount> = Vec::new();
    for (number, line) in (1..).zip(result.output.lines()) {
        let mut fields = line.split_ascii_whitespace();
        let (Some(source), Some(directory), Some(kind)) = (fields.next(), fields.next(), fields.next()) else {
            continue;
        };
        let directory = PathBuf::from(unescaped(directory.as_bytes()));
        // Later mounts are on top of earlier ones.
        let parent =
            table.iter().rev().find(|below| directory.starts_with(&below.directory)).map_or(0, |below| below.id);
        let read_only = fields.next().is_some_and(|options| has_option(options, &["ro", "read-only"]));
        let source = unescaped(source.as_bytes()).to_string_lossy().into_owned();
        let root = PathBuf::from("/");
        table.push(Mount {
            id: number,
            parent,
            disk: (0, 0),
            root,
            directory,
            kind: kind.to_owned(),
            source,
            options: String::new(),
            read_only,
        });
    }
    Ok(table)
}

/// The path of a device. Labels are ordinary paths here, such as `/dev/gpt/www`.
pub(super) fn node(device: &str) -> PathBuf {
    device.into()
}

/// Always `false`: FreeBSD has no `LABEL=` tags; see [`node`].
pub(super) fn is_tag(_device: &str) -> bool {
    false
}

/// Always `None`: the mount table has no device numbers.
pub(super) fn disk(_device: &str) -> Option<(u32, u32)> {
    None
}

/// Whether a mount is certainly that device.
pub(super) fn is_same(mount: &Mount, device: &str) -> bool {
    mount.source.trim_end_matches('/') == device.trim_end_matches('/')
}

/// Whether a mount is certainly not that device. A disk has several names here, so while both paths exist the table may
/// show it under another.
pub(super) fn is_other(mount: &Mount, device: &str, _table: &[Mount]) -> bool {
    let both_disks = Path::new(device).starts_with("/dev") && mount.source.starts_with("/dev/");
    let is_plain = !Path::new(device).exists() && Path::new(&mount.source).exists();
    !is_same(mount, device) && (!both_disks || is_plain)
}

/// A hint on how to find the users of a mount, which only root's tools can list.
pub(super) fn keeps_busy(mount: &Mount) -> String {
    format!("`fstat -f {}` lists its users", mount.directory.display())
}

/// Where the device is mounted. Without device numbers, it is matched by name alone.
pub(super) fn mounted_here(device: &str) -> Option<String> {
    let found = table().ok()?.into_iter().find(|mount| device.starts_with("/dev/") && mount.source == device)?;
    Some(format!("mounted on {}: unmount it there", found.directory.display()))
}

/// How the device is still in use. Jails share the host's mount table, so that table is enough.
pub(super) fn still_used(device: &str, _noted: Option<&RecordedMount>) -> Option<String> {
    mounted_here(device)
}

/// The processes that a stop may terminate because they use one of these mounts, each with its PID and name.
pub(super) fn users(mounts: &[Mount]) -> Vec<(Pid, String)> {
    let output =
        |command: &mut Command| run(command.env("PATH", PATH), None).map(|result| result.output).unwrap_or_default();
    // fuser(1) selects by file system, so for nullfs it could name users of the original directory.
    let own = mounts.iter().filter(|mount| mount.kind != "nullfs");
    // fuser prints the process ids to standard output, and everything else to standard error.
    let lists: Vec<String> =
        own.map(|mount| output(Command::new("fuser").args(["-c", "-m"]).arg(&mount.directory))).collect();
    let numbers = lists.iter().flat_map(|list| list.split_whitespace()).filter_map(|number| number.parse::<i32>().ok());
    let pids = numbers.filter(|number| *number > 1).filter_map(Pid::from_raw);
    let named = |pid: Pid| {
        let name = output(Command::new("ps").args(["-o", "comm=", "-p", &pid.to_string()]));
        let name = name.trim();
        (!name.is_empty() && name != "hastmon").then(|| (pid, format!("{pid} ({name})")))
    };
    pids.filter(|pid| *pid != getpid() && Some(*pid) != getppid()).filter_map(named).collect()
}

/// Always empty: a mount stays in the table for as long as it is used.
pub(super) fn hidden_users(_device: &str, _noted: &RecordedMount) -> Vec<(Pid, String)> {
    Vec::new()
}

/// Always `None`: a mount leaves the table only after its write-back.
pub(super) fn unfinished_command(_directory: &Path) -> Option<String> {
    None
}

/// Unmounts do not propagate on FreeBSD.
pub(super) fn isolate(_tree: &[Mount], _table: &[Mount]) -> Result<(), String> {
    Ok(())
}

/// FreeBSD unmounts a UFS whose disk has failed, which the table shows.
pub(super) fn is_shut_down(_mount: &Mount) -> bool {
    false
}

/// Repairs a UFS that a failed node has left dirty: the kernel refuses to mount it for writing. `fsck -p` skips a clean
/// one.
pub(super) fn repair(device: &str, kind: Option<&str>) -> Result<(), String> {
    // `mount` assumes UFS if no type is given.
    if kind.is_some_and(|kind| kind != "ufs") || !device.starts_with("/dev/") || mounted_here(device).is_some() {
        return Ok(());
    }
    match run(Command::new("fsck").args(["-t", "ufs", "-p", device]).env("PATH", PATH), None) {
        Ok(result) if result.succeeded() => Ok(()),
        Ok(result) => {
            Err(format!("fsck -p cannot repair {device}: {}; run `fsck -t ufs {device}` by hand", result.reason()))
        }
        Err(error) => Err(format!("{device} cannot be checked: cannot run fsck: {error}")),
    }
}
