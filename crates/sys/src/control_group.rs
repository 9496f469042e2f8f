//! Linux control groups: lists and kills the processes of a group and its subgroups.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use rustix::io::{Errno, pread};
use rustix::process::{Pid, Signal, kill_process};

use crate::proc;

/// The mount point of the control groups.
const CGROUP_ROOT: &str = "/sys/fs/cgroup";

/// The mount point of version 2 in a hybrid setup with version 1.
const UNIFIED: &str = "/sys/fs/cgroup/unified";

/// One process of a unit's group, as PID and name: `4711 (nginx)`. `None` if the group is empty.
///
/// # Errors
/// If the group cannot be read.
pub fn any_process(group: &str) -> Result<Option<String>, String> {
    // A unit that has never had a process has no group.
    if group.is_empty() {
        return Ok(None);
    }
    let root = hierarchy(Path::new(CGROUP_ROOT))
        .ok_or_else(|| format!("cannot list the processes in {group}: {CGROUP_ROOT} has no control groups"))?;
    let all = all_in(&root.join(group.trim_start_matches('/')))
        .map_err(|error| format!("cannot list the processes in {group}: {error}"))?;
    Ok(all.first().map(proc::name))
}

/// The processes of a unit's group, as far as they can be listed.
pub fn processes(group: &str) -> Vec<Pid> {
    let root = hierarchy(Path::new(CGROUP_ROOT)).filter(|_| !group.trim_matches('/').is_empty());
    root.and_then(|root| all_in(&root.join(group.trim_start_matches('/'))).ok()).unwrap_or_default()
}

/// The topmost groups whose own name matches, in the form in which systemd names the group of a unit.
pub fn search(matches: &dyn Fn(&str) -> bool) -> Vec<String> {
    let Some(root) = hierarchy(Path::new(CGROUP_ROOT)) else { return Vec::new() };
    let (mut found, mut open) = (Vec::new(), vec![root.clone()]);
    while let Some(group) = open.pop() {
        if matches(&group.file_name().unwrap_or_default().to_string_lossy()) {
            found.extend(group.strip_prefix(&root).map(|name| format!("/{}", name.display())));
        } else {
            open.extend(subgroups(&group).unwrap_or_default());
        }
    }
    found
}

/// Opens the file that signals `POLLPRI` when the last process of a group has exited. Requires version 2.
pub fn open_events(group: &str) -> Option<OwnedFd> {
    let events = File::open(version_2()?.join(group.trim_start_matches('/')).join("cgroup.events")).ok()?;
    Some(events.into())
}

/// Whether the group of [`open_events`] has processes. Reading the file rearms the notification.
pub fn is_populated(events: &OwnedFd) -> bool {
    let mut text = [0; 128];
    let length = pread(events, &mut text, 0).unwrap_or_default();
    text.get(..length).is_some_and(|text| String::from_utf8_lossy(text).contains("populated 1"))
}

/// Kills all processes of a group and its subgroups. Use [`any_process`] to see whether any remain.
pub fn kill_all_of(group: &str) {
    if let Some(root) = hierarchy(Path::new(CGROUP_ROOT)).filter(|_| !group.trim_matches('/').is_empty()) {
        kill_in(&root.join(group.trim_start_matches('/')));
    }
}

/// Kills all processes of the group at this directory, including subgroups.
pub fn kill_in(group: &Path) {
    // Version 2 kills the group and its subgroups in one step.
    if fs::write(group.join("cgroup.kill"), "1").is_err() {
        // Ignore errors: a process may just have exited.
        all_in(group).unwrap_or_default().into_iter().for_each(|process| _ = kill_process(process, Signal::KILL));
    }
}

fn version_2() -> Option<&'static Path> {
    [CGROUP_ROOT, UNIFIED].map(Path::new).into_iter().find(|root| root.join("cgroup.controllers").exists())
}

/// Creates a version 2 group below this process's group and returns its directory; `None` if that is not possible.
pub fn create_below_own(name: &str) -> Option<PathBuf> {
    let group = path_below_own(name)?;
    // Reuse a group left by an earlier run, so that its processes are found too.
    fs::create_dir(&group).or_else(|error| if group.is_dir() { Ok(()) } else { Err(error) }).ok()?;
    Some(group)
}

/// The directory of a group below this process's group, whether or not it exists.
pub fn path_below_own(name: &str) -> Option<PathBuf> {
    Some(group_of("self")?.join(name))
}

/// The group with this name that contains the process, directly or through a subgroup.
pub fn find_ancestor(process: Pid, name: &str) -> Option<PathBuf> {
    group_of(&process.to_string())?.ancestors().find(|group| group.ends_with(name)).map(Path::to_owned)
}

/// The group of a process in version 2.
fn group_of(process: &str) -> Option<PathBuf> {
    let groups = fs::read_to_string(proc::path(process, "cgroup")).ok()?;
    let own = groups.lines().find_map(|line| line.strip_prefix("0::/"))?;
    Some(version_2()?.join(own))
}

/// Removes a group and its subgroups, as far as they are empty.
pub fn remove(group: &Path) {
    subgroups(group).unwrap_or_default().iter().for_each(|group| remove(group));
    let _ = fs::remove_dir(group);
}

/// The hierarchy in which systemd keeps its units: the unified one of version 2, or its own of version 1.
fn hierarchy(groups: &Path) -> Option<PathBuf> {
    [groups.to_owned(), groups.join("systemd")].into_iter().find(|root| root.join("cgroup.procs").exists())
}

/// The processes of a group and its subgroups.
///
/// # Errors
/// If a group cannot be read.
pub fn all_in(group: &Path) -> io::Result<Vec<Pid>> {
    let processes = match fs::read_to_string(group.join("cgroup.procs")) {
        Ok(processes) => processes,
        // The group has been removed, which is only possible when it is empty.
        Err(error) if error.kind() == ErrorKind::NotFound || is_errno(&error, Errno::NODEV) => return Ok(Vec::new()),
        // A threaded group: its processes are listed in the parent group.
        Err(error) if is_errno(&error, Errno::OPNOTSUPP) => String::new(),
        Err(error) => return Err(error),
    };
    let mut all: Vec<Pid> = processes.lines().filter_map(|line| Pid::from_raw(line.parse().ok()?)).collect();
    for group in subgroups(group)? {
        all.extend(all_in(&group)?);
    }
    Ok(all)
}

fn subgroups(group: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(group) {
        Ok(entries) => entries,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    let mut groups = Vec::new();
    for entry in entries {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            groups.push(entry.path());
        }
    }
    Ok(groups)
}

fn is_errno(error: &io::Error, errno: Errno) -> bool {
    error.raw_os_error() == Some(errno.raw_os_error())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(path: &Path, processes: &str) {
        fs::create_dir_all(path).unwrap();
        fs::write(path.join("cgroup.procs"), processes).unwrap();
    }

    #[test]
    fn subgroup_processes_are_found_and_missing_group_is_empty() {
        let dir = tempfile::tempdir().unwrap();
        group(dir.path(), "");
        group(&dir.path().join("a"), "");
        assert_eq!(all_in(dir.path()).unwrap(), []);
        group(&dir.path().join("a/b"), "12\n13\n");
        assert_eq!(all_in(dir.path()).unwrap(), [12, 13].map(|number| Pid::from_raw(number).unwrap()));
        assert_eq!(all_in(&dir.path().join("gone")).unwrap(), []);
    }

    #[test]
    fn systemd_hierarchy_is_found_in_both_versions() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(hierarchy(dir.path()), None);
        group(&dir.path().join("systemd"), "");
        assert_eq!(hierarchy(dir.path()), Some(dir.path().join("systemd")));
        group(dir.path(), "");
        assert_eq!(hierarchy(dir.path()), Some(dir.path().to_owned()));
    }
}
