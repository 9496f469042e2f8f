//! Finds data that a service does not declare: the files that it has open for writing, and the directories of its
//! users. A web server shows its uploads only in the second way.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use hastmon_parts::footprint::{Footprint, Sign, Store, written_files};
use nix::unistd::{Uid, User};

use super::places::{self, entries, is_disposable};

/// The directories in which packages and administrators put the data of services.
const ROOTS: [&str; 6] = ["/var/lib", "/var/www", "/var/spool", "/srv", "/opt", "/data"];
/// The numbers of users in the files of containers mean nothing on the host.
const SKIPPED: [&str; 5] =
    ["/var/lib/docker", "/var/lib/containers", "/var/lib/containerd", "/var/lib/machines", "/var/lib/hastmon"];
/// Reaches /var/www/SITE/web/sites/default/files.
const MAX_DEPTH: usize = 5;
/// Keeps a search below a second. It goes level by level, so it misses only deep directories.
const MAX_VISITS: usize = 50_000;
/// Many services share root and nobody, so their files say nothing about one of them.
const SHARED_USERS: [u32; 2] = [0, 65534];
/// The mode bits that let the group or everybody write. An ACL for a user sets the first one too.
const SHARED_WRITE: u32 = 0o022;
/// The mode bit of a directory in which many users keep unrelated files, such as the sessions of PHP.
const STICKY: u32 = 0o1000;
/// Every new home directory gets a copy of the files in this one.
const SKELETON: &str = "/etc/skel";

/// The declared stores, and those that the processes and users reveal.
pub(super) fn stores(footprint: &Footprint) -> Vec<Store> {
    let (mut stores, mut own_roots) = (footprint.stores.clone(), BTreeSet::new());
    let mut users: Vec<User> = footprint.users.iter().filter_map(|name| User::from_name(name).ok()?).collect();
    for process in footprint.processes.iter().filter(|process| sees_host_files(&format!("/proc/{process}/root"))) {
        for (file, open) in written_files(*process) {
            let is_same = file.metadata().is_ok_and(|found| (found.dev(), found.ino()) == (open.dev(), open.ino()));
            if is_same && !is_disposable(&file) {
                let directory = file.parent().filter(|parent| places::can_replicate(&parent.to_string_lossy()));
                stores.push(Store::on_host(directory.unwrap_or(&file).to_owned(), Sign::Open(file.clone())));
            }
        }
        own_roots.extend(fs::read_link(format!("/proc/{process}/cwd")));
        let status = fs::read_to_string(format!("/proc/{process}/status")).unwrap_or_default();
        let uid = status.lines().find_map(|line| line.strip_prefix("Uid:")?.split_whitespace().last()?.parse().ok());
        users.extend(uid.and_then(|uid| User::from_uid(Uid::from_raw(uid)).ok()?));
    }
    users.retain(|user| !SHARED_USERS.contains(&user.uid.as_raw()));
    own_roots.extend(users.iter().map(|user| user.dir.clone()));
    own_roots.retain(|path| !places::is_of_host(path) && !ROOTS.iter().any(|root| path.starts_with(root)));
    let users: BTreeMap<u32, String> = users.into_iter().map(|user| (user.uid.as_raw(), user.name)).collect();
    if !users.is_empty() {
        stores.extend(owned_directories(&users, ROOTS.map(PathBuf::from).into_iter().chain(own_roots)));
    }
    stores
}

fn sees_host_files(root: &str) -> bool {
    let identity = |path: &str| fs::metadata(path).ok().map(|found| (found.dev(), found.ino()));
    identity(root) == identity("/")
}

/// The topmost directories of these users that hold a file, and those of others in which they have created something.
fn owned_directories(users: &BTreeMap<u32, String>, roots: impl Iterator<Item = PathBuf>) -> Vec<Store> {
    let mut skipped = places::foreign_mounts();
    skipped.extend(SKIPPED.map(PathBuf::from));
    let mut queue: VecDeque<(PathBuf, usize)> = roots.map(|root| (root, 0)).collect();
    let mut stores = Vec::new();
    for _ in 0..MAX_VISITS {
        let Some((path, depth)) = queue.pop_front() else { break };
        if skipped.contains(&path) || is_disposable(&path) {
            continue;
        }
        let Some(directory) = path.symlink_metadata().ok().filter(fs::Metadata::is_dir) else { continue };
        match sign_of(&path, &directory, users) {
            Some(sign) if has_file(&path, MAX_DEPTH) => stores.push(Store::on_host(path, sign)),
            None if depth < MAX_DEPTH => queue.extend(entries(&path).map(|entry| (entry, depth + 1))),
            _ => {}
        }
    }
    stores
}

/// The evidence that one of these users keeps data in a directory.
fn sign_of(path: &Path, directory: &fs::Metadata, users: &BTreeMap<u32, String>) -> Option<Sign> {
    if let Some(user) = users.get(&directory.uid()) {
        return Some(Sign::Owned(user.clone()));
    }
    let is_shared = directory.mode() & SHARED_WRITE != 0 && directory.mode() & STICKY == 0;
    if !is_shared || ROOTS.iter().any(|root| path == Path::new(root)) {
        return None;
    }
    let mut own = entries(path).filter(|entry| !is_disposable(entry.strip_prefix(path).unwrap_or(entry)));
    own.find_map(|entry| users.get(&entry.symlink_metadata().ok()?.uid())).cloned().map(Sign::Created)
}

fn has_file(directory: &Path, depth: usize) -> bool {
    let is_default = |entry: &Path| entry.file_name().is_some_and(|name| Path::new(SKELETON).join(name).is_file());
    let mut own = entries(directory).filter(|entry| !entry.is_symlink() && !is_disposable(entry) && !is_default(entry));
    own.any(|entry| entry.is_file() || (depth > 0 && has_file(&entry, depth - 1)))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, chown};

    use super::*;

    #[test]
    fn uploads_in_a_directory_of_another_owner_are_found() {
        if !Uid::effective().is_root() {
            hastmon_testing::skip("files of other owners: this needs root");
            return;
        }
        let (lab, users) = (tempfile::tempdir().unwrap(), BTreeMap::from([(4711, "web".to_owned())]));
        for (name, mode, is_found) in [("uploads", 0o2775, true), ("sessions", 0o1733, false), ("code", 0o755, false)] {
            let directory = lab.path().join(name);
            fs::create_dir(&directory).unwrap();
            fs::set_permissions(&directory, fs::Permissions::from_mode(mode)).unwrap();
            fs::write(directory.join("file"), "").unwrap();
            chown(directory.join("file"), Some(4711), None).unwrap();
            let sign = sign_of(&directory, &directory.metadata().unwrap(), &users);
            assert_eq!(sign, is_found.then(|| Sign::Created("web".into())), "{name}");
        }
    }
}
