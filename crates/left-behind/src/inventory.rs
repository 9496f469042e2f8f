//! Lists the files and accounts of this host that a resource does not take with it, for a comparison with another host.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ffi::OsString;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hastmon_config::{Part, ProcessLine};
use hastmon_part::footprint::{Footprint, Need, Sign};
use hastmon_part::store::exclude::copies;
use hastmon_sys::proc;
use hastmon_sys::program::now;
use nix::unistd::{Gid, Group, Uid, User};
use serde::{Deserialize, Serialize};

use super::accounts::{self, Accounts};
use super::digest::digest;
use super::entry::Entry;
use super::others::Others;
use super::places::{self, Database, Mounts, head_of, is_disposable};
use super::signs::Signs;
use super::usual::{self, HostFiles, is_configuration};
use super::{host_names, jobs, listeners, needs, real, references};

/// The first inventory reads this many names in each place. Most places have fewer, and most differences show among
/// them.
const QUICK_NAMES: usize = 300;
/// The second inventory reads this many names in all of the unfinished places together. That keeps it below about 10
/// MB.
const DEEP_NAMES: usize = 50_000;
/// An inventory of only the service's own places has no second one, and reads this many names in each.
const USED_NAMES: usize = 2000;
/// The open files that count as evidence. A busy server has more, but in the same few places.
const MAX_OPEN_FILES: usize = 200;
/// Postfix and other servers read a map through an index beside it, which has one of these endings.
const INDEXES: [&str; 2] = [".db", ".lmdb"];
const ACCOUNT_FILES: [&str; 3] = ["/etc/passwd", "/etc/group", "/etc/shadow"];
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
pub(super) const AUTHORIZED_KEYS: &str = ".ssh/authorized_keys";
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
    /// The data that other resources move, each with its resource; see [`data_of_others`](super::data_of_others).
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub of_others: BTreeMap<String, String>,
    /// The places that the service uses on the primary. A standby has no process that would show them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub used: Vec<String>,
    /// The files of other packages are not read.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_only_used: bool,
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
    /// The faults that this host shows without a comparison.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub findings: Vec<Entry>,
    /// The replicated files that the service has open for writing.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub open: BTreeSet<String>,
    /// The cron lines that `is-primary` guards: the file of each, by its digest.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) jobs: BTreeMap<u64, String>,
    /// The paths whose change outdates this inventory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub signs: Option<Signs>,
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
    /// The time limit has ended the listing.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_late: bool,
    /// The directories in this place that the service writes to, each with the evidence. They are reported even while
    /// the hosts have equal files, because later writes would stay behind.
    pub(super) written: BTreeMap<String, String>,
    pub(super) has_keys: bool,
    pub(super) database: Option<(Database, String)>,
    /// The paths in this place that the service names or has open.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) used: BTreeSet<String>,
    /// Those directories of `written` for which only their place or their emptiness speaks.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) guessed: BTreeSet<String>,
    /// The owner, group and mode of the first files and directories, if there is evidence for this place.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) access: BTreeMap<String, String>,
}

impl Place {
    /// Whether the service is known to use this path of the place.
    pub(super) fn uses(&self, path: &Path) -> bool {
        self.configures || self.used.iter().any(|top| path.starts_with(top))
    }

    fn has_evidence(&self) -> bool {
        self.configures || self.evidence.is_some()
    }

    pub(super) fn concerns_service(&self) -> bool {
        self.has_evidence() || self.written.keys().any(|top| !self.guessed.contains(top))
    }
}

fn text(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

impl Inventory {
    /// Makes the inventory of this host for the resource with these `parts`. `footprint` has the processes, users and
    /// declared places of those parts.
    pub fn of(footprint: &Footprint, parts: &[Part], local_paths: &[String], order: &Order) -> Self {
        let others = Others::new(&order.of_others, &super::settled(parts, local_paths));
        let (stores, skipped) = super::stores(footprint, parts, local_paths, &others);
        let mut this = Self { stores, skipped: skipped.iter().map(|path| text(path)).collect(), ..Self::default() };
        let local: Vec<PathBuf> = local_paths.iter().chain(&order.elsewhere).map(PathBuf::from).collect();
        let open = host_names::open_data(footprint, parts, &local);
        this.open = open.keys().map(|file| text(file)).collect();
        if order.scope == Scope::Stores {
            return this;
        }
        let mut settled = super::settled(parts, local_paths);
        settled.extend(order.elsewhere.iter().map(|name| real(name)).chain(skipped));
        let mut reader = Reader::new(order, settled, service_users(footprint));
        this.findings = needs::findings(footprint, &local, |path| reader.is_own(path));
        this.findings.extend(host_names::findings(&open));
        this.findings.extend(listeners::findings(footprint, parts, &local));
        // An encrypted credential differs on each host, and a copy would be unreadable.
        let encrypted = footprint.inputs.iter().filter(|input| input.need == Need::Encrypted);
        reader.settled.extend(encrypted.map(|input| input.path.clone()));
        if order.scope == Scope::Host {
            this.add_accounts_and_jobs(&footprint.resource, parts, &local, &reader);
            this.add_usual_places(&reader);
            this.add_working_directories(footprint, &reader);
            this.add_ssh_keys(parts, &local, &reader.mounts);
        }
        let configuration = this.add_uses(footprint, parts, &reader, &others);
        this.findings.extend(listeners::host_addresses(footprint, parts, &local, &configuration));
        for name in &order.used {
            // A witness can send an order too, so it gets no answer about the host's own files.
            if this.places.contains_key(name) || reader.may_be_referred_to(name.as_ref()) {
                this.places.entry(name.clone()).or_default().evidence.get_or_insert_default();
            }
        }
        let tables = ACCOUNT_FILES.into_iter().chain(jobs::SYSTEM_TABLES).chain(jobs::USER_TABLES).map(PathBuf::from);
        let used = this.places.values().flat_map(|place| &place.used).map(PathBuf::from);
        let paths = footprint.markers.iter().cloned().chain(tables).chain(used.filter(|path| is_configuration(path)));
        this.signs = Some(Signs::of(paths.chain(configuration)));
        this.read_places(order, &reader);
        this
    }

    /// The places that a standby must list too.
    pub fn used_places(&self) -> Vec<String> {
        self.places.iter().filter(|(_, place)| place.concerns_service()).map(|(name, _)| name.clone()).collect()
    }

    fn read_places(&mut self, order: &Order, reader: &Reader<'_>) {
        // Without evidence, only a directory that one of the service's users owns can make a place the service's.
        let may_be_owned = |name: &str| !reader.users.is_empty() && !is_configuration(name.as_ref());
        self.places.retain(|name, place| !order.is_only_used || place.has_evidence() || may_be_owned(name));
        let (deep, mut quick): (Vec<_>, Vec<_>) = self.places.iter_mut().partition(|(it, _)| order.deep.contains(it));
        // The time may not suffice for all.
        quick.sort_by_key(|(_, place)| !place.has_evidence());
        for (name, place) in quick {
            let limit = if order.is_only_used && place.has_evidence() { USED_NAMES } else { QUICK_NAMES };
            reader.read(Path::new(name), place, limit);
        }
        let mut room = DEEP_NAMES;
        for (left, (name, place)) in (1..=deep.len()).rev().zip(deep) {
            room -= reader.read(Path::new(name), place, room / left);
        }
        self.places.retain(|_, place| !order.is_only_used || place.concerns_service());
    }

    fn add_accounts_and_jobs(&mut self, resource: &str, parts: &[Part], local: &[PathBuf], reader: &Reader<'_>) {
        let moved = parts.iter().filter(|part| !part.is_database()).filter_map(super::moved_by).map(real);
        let mut data: Vec<PathBuf> = moved.filter(|path| !is_configuration(path)).collect();
        self.accounts = accounts::read(Path::new("/etc"), reader.key, &reader.users.values().cloned().collect(), local);
        for account in self.accounts.values_mut() {
            account.is_used |= data.iter().any(|top| Path::new(&account.home).starts_with(top));
        }
        self.needs_numbers = parts.iter().any(|part| !part.is_replicated() && super::moved_by(part).is_some());
        data.extend(self.skipped.iter().map(PathBuf::from));
        let service = jobs::Service { resource, users: reader.users.values().collect(), data, local };
        let (findings, guarded) = service.jobs(parts, reader.key);
        self.findings.extend(findings);
        self.jobs = guarded;
    }

    /// Adds the entries of /etc, /var/lib, /srv and the like that neither move nor belong to the host itself.
    fn add_usual_places(&mut self, reader: &Reader<'_>) {
        let is_wanted = |path: &PathBuf| !reader.host_files.covers(path) && reader.is_own(path);
        for path in usual::places(|path| reader.mounts.is_on_disk(path)).into_iter().filter(is_wanted) {
            let Some(path) = path.canonicalize().ok().filter(is_wanted) else { continue };
            let place = self.places.entry(text(&path)).or_default();
            if usual::is_queue(&path) && path.is_dir() {
                place.written.insert(text(&path), "it is a queue, which counts even while it is empty".into());
                place.guessed.insert(text(&path));
            }
        }
    }

    /// Adds a directory in /var/cache if it is the working directory of one of the service's processes. BIND keeps its
    /// zones and keys there.
    fn add_working_directories(&mut self, footprint: &Footprint, reader: &Reader<'_>) {
        for process in footprint.processes.iter().filter(|process| super::sees_host_files(**process)) {
            let Some(path) = proc::link(process, "cwd") else { continue };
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

    /// Adds the configuration of the parts, the paths that it or a replicated directory refers to, and those that the
    /// service declares or has open. Returns the paths of the configuration.
    fn add_uses(
        &mut self,
        footprint: &Footprint,
        parts: &[Part],
        reader: &Reader<'_>,
        others: &Others,
    ) -> Vec<PathBuf> {
        let mut tops: Vec<PathBuf> = footprint.settings.clone();
        tops.retain(|path| !places::is_of_host(path) && reader.mounts.is_on_disk(path));
        for path in tops.iter().filter(|path| reader.is_own(path) && reader.is_own(&real(&text(path)))) {
            self.places.entry(text(path)).or_default().configures = true;
        }
        let replicated = parts.iter().filter(|part| part.has_files()).filter_map(Part::data_location).map(real);
        for top in replicated {
            for index in INDEXES.map(|end| text(&top) + end) {
                if top.is_file() && reader.is_own(index.as_ref()) {
                    self.add_use(index.as_ref(), format!("it is the index of {}", top.display()), false);
                }
            }
            if top.is_file() && reader.may_be_referred_to(&top) {
                self.add_use(&top, "a replicated link leads to it".into(), false);
            }
            tops.push(top);
        }
        // A path or a link in the files of a container or a machine does not lead to a file of this host.
        let mounted = footprint.stores.iter().filter(|store| matches!(store.sign, Sign::Mounted(_)));
        let mut foreign: Vec<PathBuf> = mounted.map(|store| real(&store.name)).collect();
        foreign.extend(footprint.container_settings.iter().cloned());
        let is_foreign = |top: &PathBuf| foreign.iter().any(|path| path.starts_with(top) || top.starts_with(path));
        tops.retain(|top| !is_foreign(top) && !places::is_system_root(top));
        let is_wanted = |path: &Path| reader.may_be_referred_to(path) || others.have(path);
        let (referred, read) = references::find(&tops, is_wanted);
        let referred =
            referred.into_iter().map(|(path, it)| (path, format!("{} refers to it", it.by.display()), it.is_per_user));
        let named = named_and_open(footprint, parts, is_wanted).into_iter();
        for (path, why, is_per_user) in
            referred.chain(named.map(|(path, why)| (references::resolved(&path), why, false)))
        {
            if let Some((subject, text)) = others.warning(&path, &why) {
                self.stores.entry(subject).or_insert(text);
            } else if reader.may_be_referred_to(&path) {
                self.add_use(&path, why, is_per_user);
            }
        }
        read.into_iter().chain(footprint.container_settings.iter().cloned()).collect()
    }

    /// Records that the service uses `path`. With `is_per_user`, it creates a file there for each user.
    fn add_use(&mut self, path: &Path, why: String, is_per_user: bool) {
        let is_parent = usual::is_parent(path);
        let is_empty = !is_parent && path.read_dir().is_ok_and(|mut names| names.next().is_none());
        let may_hold_data = !is_configuration(path) && (!is_parent || usual::SITES.contains(&&*text(path)));
        let is_written = (is_per_user || is_empty) && may_hold_data && path.is_dir();
        if is_parent && !is_written {
            return;
        }
        let around = path.ancestors().map(text).find(|name| self.places.contains_key(name) && !usual::is_shared(name));
        let place = self.places.entry(around.unwrap_or_else(|| text(path))).or_default();
        if is_written && place.written.insert(text(path), why.clone()).is_none() {
            place.guessed.insert(text(path));
        }
        if is_per_user || usual::is_queue(path) {
            place.guessed.remove(&text(path));
        }
        place.used.insert(text(path));
        place.evidence.get_or_insert(why);
    }
}

/// The paths that the parts name, and those that their processes have open or work in, each with that evidence.
fn named_and_open(
    footprint: &Footprint,
    parts: &[Part],
    is_wanted: impl Fn(&Path) -> bool,
) -> BTreeMap<PathBuf, String> {
    let mut all = BTreeMap::new();
    for process in footprint.processes.iter().filter(|process| super::sees_host_files(**process)) {
        // Every program inherits the first three descriptors, and some never use them.
        let open = proc::descriptors(process).filter(|(number, _)| *number > 2).flat_map(|(_, link)| link.read_link());
        let directory = proc::link(process, "cwd").map(|path| (path, "the service works in it"));
        for (path, why) in directory.into_iter().chain(open.map(|path| (path, "the service has it open"))) {
            if all.len() < MAX_OPEN_FILES && path.is_absolute() && is_wanted(&path) && path.exists() {
                all.insert(path, why.to_owned());
            }
        }
    }
    for input in footprint.inputs.iter().filter(|input| input.need == Need::Content) {
        all.insert(input.path.clone(), format!("{} names it", input.unit));
    }
    for part in parts {
        let Part::Process(words) = part.plain() else { continue };
        let line = ProcessLine::of(words);
        let named = line.command.iter().filter_map(|word| word.rsplit('=').next()).chain(line.directory);
        all.extend(named.map(|path| (path.into(), "a `process` line names it".to_owned())));
    }
    all.retain(|path, _| path.is_absolute() && is_wanted(path));
    all
}

/// The names of the users that the service runs as, by their numbers.
fn service_users(footprint: &Footprint) -> BTreeMap<u32, String> {
    let running = footprint
        .processes
        .iter()
        .filter(|process| super::sees_host_files(**process))
        .filter_map(|process| proc::status(process, "Uid")?.split_whitespace().last()?.parse().ok());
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
    began: Duration,
    is_only_used: bool,
    /// The names of an owner and a group, by their numbers.
    owners: RefCell<BTreeMap<(u32, u32), String>>,
}

impl<'a> Reader<'a> {
    fn new(order: &'a Order, settled: Vec<PathBuf>, users: BTreeMap<u32, String>) -> Self {
        let (host_files, mounts, boot) =
            (HostFiles::new(), Mounts::read(), fs::read("/proc/sys/kernel/random/boot_id").ok());
        let (began, is_only_used, owners) = (now(), order.is_only_used, RefCell::default());
        Self { key: &order.key, settled, users, host_files, mounts, boot, began, is_only_used, owners }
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
            if now() > self.began + TIME_LIMIT {
                place.is_late = true;
                return limit - room;
            }
            // A file that is gone by now was temporary.
            let Ok(found) = (if path == top { path.metadata() } else { path.symlink_metadata() }) else { continue };
            self.note_access(top, &path, &found, place);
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
        if place.database.is_none() {
            place.database = places::database_with(path).zip(path.parent().map(text));
        }
        if self.is_only_used && !place.has_evidence() {
            return;
        }
        let content = if found.is_symlink() {
            fs::read_link(path).map(|target| target.as_os_str().as_bytes().to_vec())
        } else if found.is_file() {
            head_of(path)
        } else {
            return;
        };
        // A file that cannot be read is compared by its size.
        let content = content.unwrap_or_default();
        let sum = if jobs::USER_TABLES.iter().any(|tables| path.starts_with(tables)) {
            // crontab(1) writes the time of the edit into a comment.
            let lines = content.split_inclusive(|byte| *byte == b'\n').filter(|line| !line.starts_with(b"#"));
            digest(self.key, &lines.collect::<Vec<_>>())
        } else {
            digest(self.key, &[&found.len().to_be_bytes(), &content])
        };
        place.files.insert(text(path.strip_prefix(top).unwrap_or(path)), sum);
    }

    /// Notes the owner and the mode. Owners are compared by name, as `directory` copies them.
    fn note_access(&self, top: &Path, path: &Path, found: &fs::Metadata, place: &mut Place) {
        if !place.has_evidence() || found.is_symlink() || place.access.len() >= QUICK_NAMES {
            return;
        }
        let (uid, gid, mut owners) = (found.uid(), found.gid(), self.owners.borrow_mut());
        let owner = owners.entry((uid, gid)).or_insert_with(|| {
            let user = User::from_uid(Uid::from_raw(uid)).ok().flatten().map_or(uid.to_string(), |user| user.name);
            let group = Group::from_gid(Gid::from_raw(gid)).ok().flatten().map_or(gid.to_string(), |group| group.name);
            format!("{user}:{group}")
        });
        let access = format!("{owner} {:o}", found.mode() & 0o7777);
        place.access.insert(text(path.strip_prefix(top).unwrap_or(path)), access);
    }

    /// Notes a directory as written if a user of the service owns it and none above it is noted. That finds a directory
    /// for uploads while it is still empty.
    fn note_owner(&self, top: &Path, path: &Path, found: &fs::Metadata, place: &mut Place) {
        let Some(user) = self.users.get(&found.uid()).filter(|_| !is_configuration(top)) else { return };
        place.guessed.retain(|known| !path.starts_with(known));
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
