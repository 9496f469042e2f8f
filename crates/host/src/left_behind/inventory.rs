//! Lists the files and accounts of this host that a resource does not take with it, for a comparison with another host.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ffi::OsString;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hastmon_core::config::Part;
use hastmon_core::time::Instant;
use hastmon_parts::directory::copies;
use hastmon_parts::footprint::Footprint;
use nix::unistd::{Uid, User};
use serde::{Deserialize, Serialize};

use super::accounts::{self, Accounts};
use super::digest::digest;
use super::places::{self, Database, Mounts, head_of, is_disposable};
use super::usual::{self, HostFiles, is_configuration};
use super::{real, references};
use crate::os::clock;

/// The first inventory reads this many names in each place. Most places have fewer, and most differences show among
/// them.
const QUICK_NAMES: usize = 300;
/// The second inventory reads this many names in all of the unfinished places together. That keeps it below about 10
/// MB.
const DEEP_NAMES: usize = 50_000;
/// One inventory reads files for at most this long. A comparison needs up to four, but only each host's second one
/// takes long.
const TIME_LIMIT: Duration = Duration::from_secs(3);
/// The IDs of root and nobody. Many services run as these users, so a directory that they own need not belong to this
/// service.
const SHARED_USERS: [u32; 2] = [0, 65534];
/// If the service's users own more directories than this in one place, the warning names the place instead of each
/// directory.
const MAX_WRITTEN: usize = 3;
/// The last components of paths that many programs use, such as /etc/ssl/certs. A reference to such a path does not
/// make it the service's.
const SHARED_NAMES: [&str; 12] = [
    "bin",
    "ca-bundle.crt",
    "ca-certificates.crt",
    "certs",
    "lib",
    "pki",
    "private",
    "root",
    "sbin",
    "share",
    "ssl",
    "tls",
];
const KEYS: &str = ".ssh";
const AUTHORIZED_KEYS: &str = ".ssh/authorized_keys";
const SSHD_SETTINGS: [&str; 2] = ["/etc/ssh/sshd_config", "/etc/ssh/sshd_config.d"];
const HOST_KEYS: [&str; 3] = ["ecdsa", "ed25519", "rsa"];

/// How much an inventory covers. Each variant includes the earlier ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Scope {
    /// The places that the service declares, or has open.
    #[default]
    Stores,
    /// The service's configuration, and the files that it refers to.
    Service,
    /// The usual places for data on a host, and the accounts.
    Host,
}

/// The request for an inventory.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Order {
    /// How much the inventory covers.
    pub scope: Scope,
    /// The key of all digests, which is new for each comparison. Without one, passwords are left out.
    pub key: String,
    /// The places that the first comparison has left unfinished, and of which more names are read.
    pub deep: Vec<String>,
    /// The paths that need no comparison for reasons outside the resource's lines; see [`elsewhere`](super::elsewhere).
    pub elsewhere: Vec<String>,
}

/// The files and accounts of one host.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Inventory {
    /// The warning for each place that the service declares or has open. These need no comparison.
    pub stores: BTreeMap<String, String>,
    pub(super) places: BTreeMap<String, Place>,
    /// The paths of the `stores`. They have a warning already, so they are not read for `places`.
    pub(super) skipped: Vec<String>,
    pub(super) accounts: Accounts,
    /// The resource mounts a disk that moves between the hosts. It stores owners as numbers, so the user IDs must be
    /// equal.
    pub(super) needs_numbers: bool,
}

/// A file or a tree that is compared and named as a whole.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Place {
    pub(super) exists: bool,
    pub(super) is_file: bool,
    /// A part of the resource names this place as its configuration.
    pub(super) configures: bool,
    /// The reason to believe that the service uses this place, as words for the message.
    pub(super) evidence: Option<String>,
    /// A digest of the boot ID, device and inode. It is equal if two nodes run on one host and see the same directory,
    /// which then needs no comparison.
    pub(super) identity: Option<u64>,
    /// The digest of each file and link, by its relative name.
    pub(super) files: BTreeMap<String, u64>,
    /// `files` lists all files of the place.
    pub(super) is_complete: bool,
    /// The directories in this place that the service writes to, each with the evidence. They are reported even while
    /// the hosts have equal files, because later writes would stay behind.
    pub(super) written: BTreeMap<String, String>,
    pub(super) has_keys: bool,
    pub(super) database: Option<(Database, String)>,
}

fn text(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

impl Inventory {
    /// Makes the inventory of this host for the resource with these `parts`. `footprint` has the processes, users and
    /// declared places of those parts.
    pub fn of(footprint: &Footprint, parts: &[Part], local_paths: &[String], order: &Order) -> Self {
        let (stores, skipped) = super::stores(footprint, parts, local_paths);
        let mut this = Self { stores, skipped: skipped.iter().map(|path| text(path)).collect(), ..Self::default() };
        if order.scope == Scope::Stores {
            return this;
        }
        let mut settled = super::settled(parts, local_paths);
        settled.extend(order.elsewhere.iter().map(|name| real(name)).chain(skipped));
        let reader = Reader::new(order, settled, service_users(footprint));
        if order.scope == Scope::Host {
            let local: Vec<PathBuf> = local_paths.iter().chain(&order.elsewhere).map(PathBuf::from).collect();
            let users = reader.users.values().cloned().collect();
            this.accounts = accounts::read(Path::new("/etc"), &order.key, &users, &local);
            this.needs_numbers = parts.iter().any(|part| !part.is_replicated() && super::moved_by(part).is_some());
            this.add_usual_places(&reader);
            this.add_working_directories(footprint, &reader);
            this.add_ssh_keys(parts, &local, &reader.mounts);
        }
        this.add_configuration(footprint, parts, &reader);
        let (deep, quick): (Vec<_>, Vec<_>) = this.places.iter_mut().partition(|(name, _)| order.deep.contains(name));
        for (name, place) in quick {
            reader.read(Path::new(name), place, QUICK_NAMES);
        }
        let mut room = DEEP_NAMES;
        for (left, (name, place)) in (1..=deep.len()).rev().zip(deep) {
            room -= reader.read(Path::new(name), place, room / left);
        }
        this
    }

    /// Adds the entries of /etc, /var/lib, /srv and the like that neither move nor belong to the host itself.
    fn add_usual_places(&mut self, reader: &Reader<'_>) {
        let is_wanted = |path: &PathBuf| !reader.host_files.covers(path) && reader.is_own(path);
        for path in usual::places(|path| reader.mounts.is_on_disk(path)).into_iter().filter(is_wanted) {
            let Some(path) = path.canonicalize().ok().filter(is_wanted) else { continue };
            let place = self.places.entry(text(&path)).or_default();
            if usual::is_queue(&path) && path.is_dir() {
                place.written.insert(text(&path), "it is a queue, which counts even while it is empty".into());
            }
        }
    }

    /// Adds a directory in /var/cache if it is the working directory of one of the service's processes. BIND keeps its
    /// zones and keys there.
    fn add_working_directories(&mut self, footprint: &Footprint, reader: &Reader<'_>) {
        for process in footprint.processes.iter().filter(|process| super::sees_host_files(**process)) {
            let Ok(path) = fs::read_link(format!("/proc/{process}/cwd")) else { continue };
            if path.parent() == Some(Path::new("/var/cache")) && reader.is_own(&path) {
                self.places.entry(text(&path)).or_default().evidence = Some("the service works in it".into());
            }
        }
    }

    /// Adds each user's `authorized_keys`, unless it is replicated. If clients reach the service through ssh, it also
    /// adds sshd's settings and the host's keys, because clients refuse a host with other keys.
    fn add_ssh_keys(&mut self, parts: &[Part], local: &[PathBuf], mounts: &Mounts) {
        let (mut files, mut serves_ssh) = (Vec::new(), false);
        for (name, account) in &self.accounts {
            let path = Path::new(&account.home).join(AUTHORIZED_KEYS);
            let is_copied = parts.iter().any(|part| copies(part, &path));
            serves_ssh |= account.shell.ends_with("/git-shell") || (is_copied && path.exists());
            if account.matters && !is_copied && mounts.is_on_disk(&path) {
                files.push((path, format!("it admits {name} through ssh")));
            }
        }
        let host_keys = HOST_KEYS.iter().filter(|_| serves_ssh).map(|kind| format!("/etc/ssh/ssh_host_{kind}_key"));
        files.extend(host_keys.map(|path| (path.into(), "clients of ssh refuse a host with another key".into())));
        if serves_ssh {
            files.extend(SSHD_SETTINGS.map(|path| (path.into(), "it decides how clients of ssh are admitted".into())));
        }
        for (path, why) in files.into_iter().filter(|(path, _)| !local.iter().any(|top| path.starts_with(top))) {
            self.places.entry(text(&path)).or_default().evidence = Some(why);
        }
    }

    /// Adds the configuration of the parts, and the paths that it or a replicated directory refers to.
    fn add_configuration(&mut self, footprint: &Footprint, parts: &[Part], reader: &Reader<'_>) {
        let mut tops: Vec<PathBuf> = footprint.settings.clone();
        tops.retain(|path| !places::is_of_host(path) && reader.mounts.is_on_disk(path));
        for path in tops.iter().filter(|path| reader.is_own(&real(&text(path)))) {
            self.places.entry(text(path)).or_default().configures = true;
        }
        tops.extend(parts.iter().filter(|part| part.has_files()).filter_map(Part::data_location).map(real));
        for (path, reference) in references::find(&tops, |path| reader.may_be_referred_to(path)) {
            let (why, is_parent) = (format!("{} refers to it", reference.by.display()), usual::is_parent(&path));
            let is_empty = !is_parent && path.read_dir().is_ok_and(|mut names| names.next().is_none());
            let may_hold_data = !is_configuration(&path) && (!is_parent || usual::SITES.contains(&&*text(&path)));
            let is_written = (reference.is_per_user || is_empty) && may_hold_data && path.is_dir();
            if is_parent && !is_written {
                continue;
            }
            let around = path.ancestors().map(text).find(|name| self.places.contains_key(name));
            let place = self.places.entry(around.unwrap_or_else(|| text(&path))).or_default();
            if is_written {
                place.written.insert(text(&path), why.clone());
            }
            place.evidence.get_or_insert(why);
        }
    }
}

/// The names of the users that the service runs as, by their numbers.
fn service_users(footprint: &Footprint) -> BTreeMap<u32, String> {
    let running =
        footprint.processes.iter().filter(|process| super::sees_host_files(**process)).filter_map(|process| {
            let status = fs::read_to_string(format!("/proc/{process}/status")).ok()?;
            status.lines().find_map(|line| line.strip_prefix("Uid:")?.split_whitespace().last()?.parse().ok())
        });
    let running =
        running.collect::<BTreeSet<u32>>().into_iter().filter_map(|uid| User::from_uid(Uid::from_raw(uid)).ok()?);
    let all = footprint.users.iter().filter_map(|name| User::from_name(name).ok()?).chain(running);
    all.map(|user| (user.uid.as_raw(), user.name)).filter(|(uid, _)| !SHARED_USERS.contains(uid)).collect()
}

/// Reads places within one time limit.
struct Reader<'a> {
    key: &'a str,
    /// The paths that move, are marked as local, or have been named already.
    settled: Vec<PathBuf>,
    users: BTreeMap<u32, String>,
    host_files: HostFiles,
    mounts: Mounts,
    boot: Option<Vec<u8>>,
    began: Instant,
}

impl<'a> Reader<'a> {
    fn new(order: &'a Order, settled: Vec<PathBuf>, users: BTreeMap<u32, String>) -> Self {
        let (host_files, mounts, boot) =
            (HostFiles::new(), Mounts::read(), fs::read("/proc/sys/kernel/random/boot_id").ok());
        Self { key: &order.key, settled, users, host_files, mounts, boot, began: clock::now() }
    }

    /// Whether a move would leave this path on this host.
    fn is_own(&self, path: &Path) -> bool {
        !self.settled.iter().any(|top| path.starts_with(top)) && self.mounts.is_on_disk(path)
    }

    /// Whether a reference to this path makes it a place. That includes certificates and the files in /root and
    /// /usr/local, which are not compared without a reference.
    fn may_be_referred_to(&self, path: &Path) -> bool {
        if !self.is_own(path) {
            return false;
        }
        if ["/etc/ssl", "/etc/pki", "/root", "/usr/local"].iter().any(|top| path.starts_with(top)) {
            return !SHARED_NAMES.iter().any(|name| path.ends_with(name));
        }
        // A word counts as a path only if its first component exists. Other words that begin with a slash may be
        // secrets, or parts of URLs.
        let has_top = || path.iter().take(2).collect::<PathBuf>().symlink_metadata().is_ok();
        !self.host_files.covers(path) && !is_disposable(path) && has_top()
    }

    /// Lists the files of a place, upper directories first, until `limit` names have been read or the time is over.
    /// Returns the number of names that it has read.
    fn read(&self, top: &Path, place: &mut Place, limit: usize) -> usize {
        let Ok(found) = top.metadata() else {
            place.is_complete = true;
            return 0;
        };
        let inode = [found.dev(), found.ino()].map(u64::to_be_bytes);
        place.identity = self.boot.as_ref().map(|boot| digest(self.key, &[boot, inode.as_flattened()]));
        (place.exists, place.is_file) = (true, !found.is_dir());
        // Names such as `logs` and `cache` are skipped only where packages choose them. Elsewhere, such a directory may
        // hold a user's data.
        let has_disposable = is_configuration(top) || top.starts_with("/var/lib");
        let (mut pending, mut room, mut is_cut) = (VecDeque::from([top.to_owned()]), limit, false);
        while let Some(path) = pending.pop_front() {
            if clock::now().since(self.began) > TIME_LIMIT {
                return limit - room;
            }
            // A file that is gone by now was temporary.
            let Ok(found) = (if path == top { path.metadata() } else { path.symlink_metadata() }) else { continue };
            if !found.is_dir() {
                self.add_file(top, &path, &found, place);
                continue;
            }
            self.note_owner(top, &path, &found, place);
            let entries = path.read_dir().inspect_err(|_| is_cut = true).into_iter().flatten().flatten();
            let mut names: Vec<OsString> = entries.take(room + 1).map(|entry| entry.file_name()).collect();
            is_cut |= names.len() > room;
            names.sort_unstable();
            names.truncate(room);
            room -= names.len();
            place.has_keys |= names.iter().any(|name| name == KEYS);
            for path in names.iter().filter(|name| *name != KEYS).map(|name| path.join(name)) {
                let is_dropped = has_disposable && path.file_name().is_some_and(|name| is_disposable(name.as_ref()));
                if !is_dropped && !self.host_files.has(&path) && self.is_own(&path) {
                    pending.push_back(path);
                }
            }
        }
        place.is_complete = !is_cut;
        limit - room
    }

    /// Adds the digest of a file's size and beginning, or of a link's target, to its place.
    fn add_file(&self, top: &Path, path: &Path, found: &fs::Metadata, place: &mut Place) {
        let content = if found.is_symlink() {
            fs::read_link(path).map(|target| target.as_os_str().as_bytes().to_vec())
        } else if found.is_file() {
            head_of(path)
        } else {
            return;
        };
        // A file that cannot be read is compared by its size.
        let sum = digest(self.key, &[&found.len().to_be_bytes(), &content.unwrap_or_default()]);
        place.files.insert(text(path.strip_prefix(top).unwrap_or(path)), sum);
        if place.database.is_none() {
            place.database = places::database_with(path).zip(path.parent().map(text));
        }
    }

    /// Notes a directory as written if a user of the service owns it and none above it is noted. That finds a directory
    /// for uploads while it is still empty.
    fn note_owner(&self, top: &Path, path: &Path, found: &fs::Metadata, place: &mut Place) {
        let Some(user) = self.users.get(&found.uid()).filter(|_| !is_configuration(top)) else { return };
        let is_known = place.written.keys().any(|known| path.starts_with(known));
        // A directory above replicated data is skipped, because a database's user owns it without writing there.
        if is_known || self.settled.iter().any(|inner| inner.starts_with(path)) {
            return;
        }
        if place.written.len() < MAX_WRITTEN {
            place.written.insert(text(path), format!("the service's user {user} owns it"));
        } else {
            place.written = BTreeMap::from([(text(top), format!("the service's user {user} owns directories in it"))]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(top: &Path, limit: usize, users: &[u32]) -> Place {
        let (order, mut place) = (Order::default(), Place::default());
        let users = users.iter().map(|number| (*number, "web".to_owned())).collect();
        Reader { mounts: Mounts::default(), ..Reader::new(&order, vec![top.join("moves")], users) }
            .read(top, &mut place, limit);
        place
    }

    #[test]
    fn walk_is_bounded_and_leaves_out_keys_and_settled_files() {
        let lab = tempfile::tempdir().unwrap();
        for name in ["ann/logs/day", "ann/.ssh/id", "ann/.bash_history", "moves/file", "uploads/.cache/x"] {
            fs::create_dir_all(lab.path().join(name).parent().unwrap()).unwrap();
            fs::write(lab.path().join(name), "text").unwrap();
        }
        let whole = read(lab.path(), 100, &[]);
        assert_eq!(whole.files.keys().collect::<Vec<_>>(), ["ann/logs/day"]);
        assert!(whole.is_complete && whole.has_keys && whole.written.is_empty());
        assert!(!read(lab.path(), 4, &[]).is_complete);
        fs::write(lab.path().join("ann/logs/day"), "next").unwrap();
        let changed = read(lab.path(), 100, &[lab.path().metadata().unwrap().uid()]);
        assert_ne!(changed.files, whole.files);
        assert_eq!(
            changed.written.into_keys().collect::<Vec<_>>(),
            ["ann", "uploads"].map(|name| text(&lab.path().join(name)))
        );
    }
}
