//! Finds data that a service does not declare: the files that it has open for writing, and the directories of its
//! users. A web server shows its uploads only in the second way.

use std::collections::{BTreeMap, VecDeque};
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use hastmon_parts::footprint::{Footprint, Sign, Store, written_files};
use nix::unistd::{Uid, User};

use super::places::{self, entries, is_disposable};

/// The directories in which packages and administrators put the data of services.
const ROOTS: [&str; 5] = ["/var/lib", "/var/www", "/var/spool", "/srv", "/opt"];
/// The numbers of users in the files of containers mean nothing on the host.
const SKIPPED: [&str; 5] =
    ["/var/lib/docker", "/var/lib/containers", "/var/lib/containerd", "/var/lib/machines", "/var/lib/hastmon"];
/// Reaches /var/www/SITE/web/sites/default/files.
const MAX_DEPTH: usize = 5;
/// Keeps a search below a second. It goes level by level, so it misses only deep directories.
const MAX_VISITS: usize = 50_000;
/// Many services share root and nobody, so their files say nothing about one of them.
const SHARED_USERS: [u32; 2] = [0, 65534];

/// The declared stores, and those that the processes and users reveal.
pub(super) fn stores(footprint: &Footprint) -> Vec<Store> {
    let mut stores = footprint.stores.clone();
    let mut users: Vec<User> = footprint.users.iter().filter_map(|name| User::from_name(name).ok()?).collect();
    for process in footprint.processes.iter().filter(|process| sees_host_files(&format!("/proc/{process}/root"))) {
        for (file, open) in written_files(*process) {
            let is_same = file.metadata().is_ok_and(|found| (found.dev(), found.ino()) == (open.dev(), open.ino()));
            if is_same && !is_disposable(&file) {
                let directory = file.parent().filter(|parent| places::can_replicate(&parent.to_string_lossy()));
                stores.push(Store::on_host(directory.unwrap_or(&file).to_owned(), Sign::Open(file.clone())));
            }
        }
        let status = fs::read_to_string(format!("/proc/{process}/status")).unwrap_or_default();
        let uid = status.lines().find_map(|line| line.strip_prefix("Uid:")?.split_whitespace().last()?.parse().ok());
        users.extend(uid.and_then(|uid| User::from_uid(Uid::from_raw(uid)).ok()?));
    }
    let mut users: BTreeMap<u32, String> = users.into_iter().map(|user| (user.uid.as_raw(), user.name)).collect();
    users.retain(|uid, _| !SHARED_USERS.contains(uid));
    if !users.is_empty() {
        stores.extend(owned_directories(&users));
    }
    stores
}

fn sees_host_files(root: &str) -> bool {
    let identity = |path: &str| fs::metadata(path).ok().map(|found| (found.dev(), found.ino()));
    identity(root) == identity("/")
}

/// The topmost directories of these users that hold a file.
fn owned_directories(users: &BTreeMap<u32, String>) -> Vec<Store> {
    let mut skipped = places::foreign_mounts();
    skipped.extend(SKIPPED.map(PathBuf::from));
    let mut queue: VecDeque<(PathBuf, usize)> = ROOTS.iter().map(|root| (PathBuf::from(root), 0)).collect();
    let mut stores = Vec::new();
    for _ in 0..MAX_VISITS {
        let Some((path, depth)) = queue.pop_front() else { break };
        if skipped.contains(&path) || is_disposable(&path) {
            continue;
        }
        let Some(directory) = path.symlink_metadata().ok().filter(fs::Metadata::is_dir) else { continue };
        match users.get(&directory.uid()) {
            Some(user) if has_file(&path, MAX_DEPTH) => stores.push(Store::on_host(path, Sign::Owned(user.clone()))),
            None if depth < MAX_DEPTH => queue.extend(entries(&path).map(|entry| (entry, depth + 1))),
            _ => {}
        }
    }
    stores
}

fn has_file(directory: &Path, depth: usize) -> bool {
    let mut own = entries(directory).filter(|entry| !entry.is_symlink() && !is_disposable(entry));
    own.any(|entry| entry.is_file() || (depth > 0 && has_file(&entry, depth - 1)))
}
