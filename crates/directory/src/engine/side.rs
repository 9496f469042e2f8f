//! hastmon's private directory for one tree. It is on the tree's file system, so that files move by renaming: in the
//! state directory if possible, or else in `.hastmon` at the top of that file system. It has these directories:
//!
//! - `staging` and `incoming`: files that are being received by a standby, and by the primary
//! - `deleted/TIME`: files that the primary has deleted
//! - `deleted/TIME-rollback`: files that it lost while the service was stopped, perhaps to a restore of its disk
//! - `set-aside/TIME`: files that the primary may never have had, one folder for each incident
//! - `set-aside/TIME-repeated`: those whose names were taken there, because they were changed on the standby again
//! - `replaced/TIME`: such files, if an operator has chosen the other side
//! - `set-aside-databases/PATH/TIME` and `replaced-databases/PATH/TIME`: the same for whole data directories
//! - `expired-NUMBER`: a folder that is being removed

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write as _};
use std::os::unix::fs::fchown;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hastmon_part::store::exclude::PRIVATE_NAME;
use hastmon_part::store::kept::bound::{self, Disk, Facts, Limit, Rank};
use hastmon_replica::Kept;
use hastmon_sys::mounts;
use hastmon_sys::program::now;
use jiff::Timestamp;
use rustix::fs::{Mode, fchmod, fstatvfs};
use rustix::process::geteuid;

use super::dir::{Dir, Stat, if_present};
use super::key::Key;
use super::meta::Meta;
use super::roots::{Access, Root, open_path};
use super::{random, time_of_day};

pub(super) const STAGING: &str = "staging";
pub(super) const INCOMING: &str = "incoming";
pub(super) const SET_ASIDE_DATABASES: &str = "set-aside-databases";
pub(super) const REPLACED_DATABASES: &str = "replaced-databases";
/// Marks the older of two deleted files that have the same name.
pub(super) const OLDER: &str = ".hastmon-older-";
/// Deleted files are grouped into this many folders for each `keep`, and a folder expires as a whole.
const BATCHES: u32 = 8;
/// The deleted files of all trees on a file system take at most its bytes and its inodes divided by this. Services
/// such as OpenSearch stop writing long before a disk is full, so a new primary needs the room that the old one had.
const BUDGET_DIVISOR: u64 = 50;
/// A new folder for deleted files begins after this many, or after an eighth of the budget. Only the newest folder
/// grows, and must be measured often.
const MAX_BATCH_INODES: u64 = 10_000;
/// Files that are changed on a standby within this time share a folder.
const INCIDENT_TIME: Duration = Duration::from_secs(24 * 3600);
/// The size of a folder of kept files is measured again after this multiple of the time that measuring took.
const MEASURE_PAUSE_FACTOR: u32 = 5000;
/// Deeper directories of kept files are left to the operator. That bounds the stack and the open files.
pub(super) const MAX_DEPTH: usize = 100;
const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";
const REPEATED: &str = "-repeated";
const ROLLBACK: &str = "-rollback";
const EXPIRED: &str = "expired-";
/// The directory in the state directory that has the private directories.
const TREES: &str = "trees";

/// The reason why a file is kept outside the tree. Each category has a directory with one folder for each time.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum KeptCategory {
    /// The primary has deleted the file. It expires after `keep`.
    Deleted,
    /// The primary may never have had the file. It is reported, and does not expire.
    SetAside,
    /// An operator has chosen another node's file. It does not expire, and causes no warning.
    Replaced,
}

impl KeptCategory {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Deleted => "deleted",
            Self::SetAside => "set-aside",
            Self::Replaced => "replaced",
        }
    }

    pub(super) fn new_folder() -> String {
        Timestamp::now().strftime(TIME_FORMAT).to_string()
    }

    pub(super) fn repeated_folder() -> String {
        format!("{}{REPEATED}", Timestamp::now().strftime("%Y%m%dT%H%M%S%.6fZ"))
    }

    pub(super) fn is_repeated(folder: &str) -> bool {
        folder.ends_with(REPEATED)
    }

    pub(super) fn is_recent(folder: &str) -> bool {
        age_of(folder).is_some_and(|age| age < INCIDENT_TIME)
    }

    /// Frees a name among the deleted files, by adding a suffix to the file that has it.
    pub(super) fn vacate(dir: &Dir, name: &[u8]) -> io::Result<()> {
        /// Leaves room for the suffix in a name of 255 bytes.
        const MAX_STEM: usize = 200;
        let suffix = format!("{OLDER}{}", time_of_day().as_nanos());
        if_present(dir.rename(name, dir, &[name.get(..MAX_STEM).unwrap_or(name), suffix.as_bytes()].concat())).map(drop)
    }
}

/// Opens a directory that no other user can enter, and creates it if `creates`. It restores the owner and the mode,
/// which a `chown -R` changes if the tree is a mount point.
fn private(parent: &Dir, name: &[u8], creates: bool) -> io::Result<Dir> {
    if creates && !parent.stat(name)?.is_some_and(|stat| stat.kind().is_dir()) {
        // Another thread may have made the directory meanwhile.
        let _ = parent.unlink(name);
        parent.make(name)?;
        parent.file().sync_all()?;
    }
    let dir = parent.enter(name)?;
    let (Stat(stat), user) = (Stat::of(&dir)?, geteuid().as_raw());
    if stat.stx_uid != user || stat.stx_mode & 0o077 != 0 {
        fchown(&dir, Some(user), None)?;
        fchmod(&dir, Mode::RWXU)?;
    }
    Ok(dir)
}

fn time_of(folder: &str) -> Option<Timestamp> {
    folder.trim_end_matches(REPEATED).trim_end_matches(ROLLBACK).parse().ok()
}

fn age_of(folder: &str) -> Option<Duration> {
    Some(time_of_day().saturating_sub(time_of(folder)?.as_duration().unsigned_abs()))
}

/// The folders in the directory of a category, with their ages, oldest first.
pub(super) fn batches(parent: &Dir) -> io::Result<Vec<(String, Duration)>> {
    let mut all = Vec::new();
    for name in parent.names()?.map_while(Result::ok).filter_map(|name| String::from_utf8(name).ok()) {
        all.extend(age_of(&name).map(|age| (name, age)));
    }
    all.sort_by_cached_key(|(name, _)| time_of(name));
    Ok(all)
}

/// The kept data directories of one category: the path of each, its parent and its name.
pub(super) fn databases_in(side: &Side, category: &str) -> Vec<(PathBuf, Dir, String)> {
    let (Ok(top), mut all) = (side.enter(category, false), Vec::new()) else { return Vec::new() };
    for own in top.names().into_iter().flatten().map_while(Result::ok) {
        let Ok(parent) = top.enter(&own) else { continue };
        let path = side.path.join(category).join(&*String::from_utf8_lossy(&own));
        let names = batches(&parent).into_iter().flatten().filter(|(name, _)| has_files(&parent, name));
        all.extend(names.map(|(name, _)| (path.join(&name), parent.clone(), name)));
    }
    all
}

/// The open staging directories of some trees.
#[derive(Default)]
pub(super) struct Stagings(BTreeMap<Vec<u8>, Dir>);

impl Stagings {
    pub(super) fn of(&mut self, access: &mut Access, key: &Key, state_dir: &Path) -> io::Result<Dir> {
        if let Some(dir) = self.0.get(key.in_tree().0) {
            return Ok(dir.clone());
        }
        let dir = Side::open(access, key, state_dir, true)?.enter(STAGING, true)?;
        self.0.insert(key.in_tree().0.to_vec(), dir.clone());
        Ok(dir)
    }

    /// Makes the names of the staged files durable.
    pub(super) fn sync(&self) -> io::Result<()> {
        self.0.values().try_for_each(|dir| dir.file().sync_all())
    }
}

/// The private directory of one tree.
pub(super) struct Side {
    dir: Dir,
    /// The path of the directory for messages. It is never opened.
    pub(super) path: PathBuf,
    state_dir: PathBuf,
}

impl Side {
    /// Opens the private directory for the tree of `key`, and creates it if `creates`.
    pub(super) fn open(access: &mut Access, key: &Key, state_dir: &Path, creates: bool) -> io::Result<Self> {
        let roots = access.roots.clone();
        let root = roots.of(key)?;
        let is_near = Stat::of(open_path(state_dir)?)?.mount() == Stat::of(access.directory(&root.key)?)?.mount();
        let (top, name) = if is_near { (state_dir.to_owned(), TREES) } else { (root.mount_point()?, PRIVATE_NAME) };
        let own = String::from_utf8_lossy(root.key.bytes()).replace('-', "=2d").replace("=2f", "-");
        let own = own.trim_start_matches('-');
        let own = own.get(own.len().saturating_sub(255)..).unwrap_or(own);
        let dir = private(&private(&open_path(&top)?, name.as_bytes(), creates)?, own.as_bytes(), creates)?;
        Ok(Self { dir, path: top.join(name).join(own), state_dir: state_dir.to_owned() })
    }

    pub(super) fn enter(&self, name: &str, creates: bool) -> io::Result<Dir> {
        private(&self.dir, name.as_bytes(), creates)
    }

    /// Removes the files in `staging` or `incoming`. No transfer and no unfinished redo record may need them.
    pub(super) fn clear(&self, name: &str) -> io::Result<()> {
        let Some(dir) = if_present(self.enter(name, false))? else { return Ok(()) };
        dir.names()?.try_for_each(|name| dir.unlink(&name?))
    }

    /// Takes a folder out of the kept ones, at once. The caller must hold the store's lock, so that no installation is
    /// adding files to it.
    pub(super) fn expire(&self, parent: &Dir, folder: &str) -> io::Result<()> {
        parent.rename(folder.as_bytes(), &self.dir, format!("{EXPIRED}{:016x}", random()).as_bytes())?;
        parent.file().sync_all()
    }

    /// Frees the room of the expired folders, which can take long.
    pub(super) fn remove_expired(&self) -> io::Result<()> {
        let mut expired = self.dir.names()?.map_while(Result::ok).filter(|name| name.starts_with(EXPIRED.as_bytes()));
        expired.try_for_each(|name| std::fs::remove_dir_all(self.dir.path(&name)))
    }

    /// This tree's share of the budget for deleted files. The trees of other resources have their shares too.
    fn budget(&self) -> io::Result<Amount> {
        let children = |path: &Path| std::fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path());
        let stat = |path: &Path| open_path(path).and_then(Stat::of).ok();
        // Each bind mount of a file system has its own private directory, and two mounts can show the same one.
        let table = mounts::table()?;
        let disk_of = |stat: &Stat| table.iter().find(|mount| mount.id == stat.0.stx_mnt_id).map(|mount| mount.disk);
        let own = disk_of(&Stat::of(&self.dir)?);
        let tops = table.iter().filter(|mount| Some(mount.disk) == own).map(|mount| mount.directory.join(PRIVATE_NAME));
        let near = self.state_dir.parent().into_iter().flat_map(children).map(|state_dir| state_dir.join(TREES));
        let mut seen = BTreeSet::new();
        let mut homes: Vec<_> = tops.chain(near).chain(self.path.parent().map(Path::to_owned)).collect();
        homes.retain(|home| {
            stat(home).is_some_and(|it| disk_of(&it) == own && seen.insert((it.0.stx_dev_minor, it.0.stx_ino)))
        });
        let has_deleted = |side: &PathBuf| children(&side.join(KeptCategory::Deleted.name())).next().is_some();
        let shares = homes.iter().flat_map(|home| children(home)).filter(has_deleted).count().max(1) as u64;
        // A file system that has no fixed number of inodes, such as btrfs, reports none.
        let share = |all: u64| if all == 0 { u64::MAX } else { all / BUDGET_DIVISOR / shares };
        let disk = fstatvfs(&self.dir)?;
        Ok(Amount { room: share(Disk::from(&disk).size), inodes: share(disk.f_files), ..Amount::default() })
    }

    /// The directory for deleted files from the directory `key`. Those of a rollback may be the only copies, and are
    /// not part of the budget.
    pub(super) fn deleted(&self, access: &mut Access, key: &Key, is_rollback: bool) -> io::Result<Dir> {
        let span = access.roots.of(key)?.tree.options.keep / BATCHES;
        let mut open = batches(&self.enter(KeptCategory::Deleted.name(), true)?)?;
        open.retain(|(name, age)| *age < span && name.ends_with(ROLLBACK) == is_rollback);
        let new = || KeptCategory::new_folder() + if is_rollback { ROLLBACK } else { "" };
        self.place(access, KeptCategory::Deleted, &open.pop().map_or_else(new, |(name, _)| name), key)
    }

    /// The directory for kept files from the directory `key`. It and its parents get the owners that they have in the tree.
    pub(super) fn place(
        &self,
        access: &mut Access,
        category: KeptCategory,
        folder: &str,
        key: &Key,
    ) -> io::Result<Dir> {
        let mut original = access.roots.of(key)?.key.clone();
        let mut dir = private(&self.enter(category.name(), true)?, folder.as_bytes(), true)?;
        for name in key.names() {
            original = original.join(name);
            match dir.stat(name)? {
                Some(stat) if stat.kind().is_dir() => {}
                Some(_) if category != KeptCategory::Deleted => return Err(io::ErrorKind::NotADirectory.into()),
                _ => {
                    KeptCategory::vacate(&dir, name)?;
                    dir.make(name)?;
                    let model = access.directory(&original)?;
                    Meta::of(model.file(), &Stat::of(&model)?)?.apply(dir.enter(name)?.file())?;
                    if category != KeptCategory::Deleted {
                        dir.file().sync_all()?;
                    }
                }
            }
            dir = dir.enter(name)?;
        }
        Ok(dir)
    }
}

/// The number and the size of some files.
#[derive(Clone, Copy, Default)]
pub(super) struct Amount {
    pub(super) files: u64,
    pub(super) bytes: u64,
    /// The bytes and the inodes that the files and their directories take on the disk.
    room: u64,
    inodes: u64,
}

impl Amount {
    fn add(&mut self, other: Self) {
        (self.files, self.bytes) = (self.files + other.files, self.bytes.saturating_add(other.bytes));
        (self.room, self.inodes) = (self.room.saturating_add(other.room), self.inodes + other.inodes);
    }

    /// Counts the files below a name, and stops at `most`. Directories are not counted, unless they cannot be read.
    pub(super) fn of(parent: &Dir, name: &[u8], depth: usize, most: u64) -> Self {
        let Ok(Some(stat)) = parent.stat(name) else { return Self::default() };
        let mut sum = Self { room: stat.0.stx_blocks.saturating_mul(512), inodes: 1, ..Self::default() };
        let opened = parent.enter(name).and_then(|dir| Ok((dir.names()?, dir)));
        let Some((names, dir)) = opened.ok().filter(|_| depth < MAX_DEPTH) else {
            return Self { files: 1, bytes: stat.size(), ..sum };
        };
        for name in names.map_while(Result::ok) {
            sum.add(Self::of(&dir, &name, depth + 1, most));
            if sum.files >= most {
                break;
            }
        }
        sum
    }
}

/// Whether a folder holds any file. An operator who deletes kept files may leave their empty directories.
pub(super) fn has_files(parent: &Dir, folder: &str) -> bool {
    Amount::of(parent, folder.as_bytes(), 0, 1).files > 0
}

/// The sizes and places of the files that are kept outside the trees, in any [`KeptCategory`].
#[derive(Clone, Default)]
pub(super) struct Inventory {
    pub(super) kept: Vec<Kept>,
    /// The files of the category `set-aside` alone, which cause a warning, and their folder or folders.
    pub(super) set_aside: Amount,
    pub(super) incidents: Vec<PathBuf>,
    /// The data directories that are set aside, which also cause a warning.
    pub(super) databases: Vec<PathBuf>,
    /// The folders that still receive deleted files.
    growing: Vec<PathBuf>,
    /// The content of each folder, and when to measure it again.
    amounts: BTreeMap<PathBuf, (Amount, Duration)>,
}

impl Inventory {
    /// Makes the next inventory measure all folders again.
    pub(super) fn expire(&mut self) {
        self.amounts.clear();
    }

    /// Makes the next inventory measure the folders again to which deleted files have been added.
    pub(super) fn note_deleted(&mut self) {
        self.amounts.retain(|path, _| !self.growing.contains(path));
    }

    /// Measures the kept files of one tree, and returns the folders that must go. `is_full`: the standby has no room for
    /// new files.
    pub(super) fn add(
        &mut self,
        earlier: &Self,
        root: &Root,
        side: &Side,
        is_full: bool,
    ) -> io::Result<Vec<(Dir, String)>> {
        let mut surplus = Vec::new();
        for category in [KeptCategory::Deleted, KeptCategory::SetAside, KeptCategory::Replaced] {
            let Some(dir) = if_present(side.enter(category.name(), false))? else { continue };
            let (path, mut all, mut sum) = (side.path.join(category.name()), batches(&dir)?, Amount::default());
            all.retain(|(name, _)| category == KeptCategory::Deleted || has_files(&dir, name));
            let (disk, mut folders) = (Disk::from(&fstatvfs(&dir)?), Vec::new());
            let needs_sizes = category == KeptCategory::Deleted && crowds(disk, u64::MAX);
            for (name, age) in &all {
                let known = if needs_sizes { None } else { earlier.amounts.get(&path.join(name)) };
                let measured = self.measure(known, path.join(name), &dir, name);
                sum.add(measured);
                folders.push((name.as_str(), Facts { rank: Rank::MaybeUnique, bytes: measured.bytes, age: *age }));
            }
            if let Some((name, why)) = next_removal(category, &folders, disk, root.tree.options.keep, is_full) {
                surplus.push((dir.clone(), name.to_owned()));
                // The daemon logs this output as a warning. A folder that has merely expired needs none.
                if why != Limit::Age {
                    let why = if why == Limit::Space { "the disk is almost full" } else { "too many are kept" };
                    let _ =
                        writeln!(io::stderr(), "removed the kept files {}, because {why}", path.join(name).display());
                }
            }
            if category == KeptCategory::Deleted && !all.is_empty() {
                let over = self.apply_budget(side.budget()?, &dir, &path, &all);
                surplus.extend(over.into_iter().map(|name| (dir.clone(), name)));
            }
            if sum.files > 0 {
                let what = format!("{} files of {}", category.name(), root.tree.path.display());
                self.kept.push(Kept { path: path.display().to_string(), bytes: sum.bytes, what });
            }
            if category == KeptCategory::SetAside {
                self.set_aside.add(sum);
                self.incidents.extend(folders.iter().map(|(name, _)| path.join(name)));
            }
        }
        for (category, state) in [(SET_ASIDE_DATABASES, "set-aside"), (REPLACED_DATABASES, "replaced")] {
            for (path, parent, name) in databases_in(side, category) {
                let bytes = self.measure(earlier.amounts.get(&path), path.clone(), &parent, &name).bytes;
                self.kept.push(Kept { path: path.display().to_string(), bytes, what: format!("{state} database") });
                self.databases.extend((category == SET_ASIDE_DATABASES).then_some(path));
            }
        }
        Ok(surplus)
    }

    /// Returns the measured folders of deleted files that do not fit into the budget, which the newest use first. It
    /// begins a new folder if the last one is large, so that they can go in small steps.
    fn apply_budget(&mut self, budget: Amount, dir: &Dir, path: &Path, all: &[(String, Duration)]) -> Vec<String> {
        let (mut left, mut over) = (budget, Vec::new());
        for (rank, (name, _)) in all.iter().rev().filter(|(name, _)| !name.ends_with(ROLLBACK)).enumerate() {
            let (used, _) = self.amounts.get(&path.join(name)).copied().unwrap_or_default();
            match (left.room.checked_sub(used.room), left.inodes.checked_sub(used.inodes)) {
                (Some(room), Some(inodes)) => (left.room, left.inodes) = (room, inodes),
                _ => over.push(name.clone()),
            }
            // The second folder takes the place of the first if that is over the budget.
            self.growing.extend((rank <= 1).then(|| path.join(name)));
            if rank == 0 && over.is_empty() {
                let most_inodes = MAX_BATCH_INODES.min(budget.inodes / u64::from(BATCHES));
                if used.files > 0 && (used.room > budget.room / u64::from(BATCHES) || used.inodes > most_inodes) {
                    let _ = dir.make(KeptCategory::new_folder().as_bytes());
                }
            }
        }
        over
    }

    /// The content of the folder `name` at `path`. It is counted again only if the `known` amount is outdated.
    fn measure(&mut self, known: Option<&(Amount, Duration)>, path: PathBuf, parent: &Dir, name: &str) -> Amount {
        let start = now();
        let measured = match known {
            Some(known) if start < known.1 => *known,
            _ => (
                Amount::of(parent, name.as_bytes(), 0, u64::MAX),
                start + now().saturating_sub(start) * MEASURE_PAUSE_FACTOR,
            ),
        };
        self.amounts.insert(path, measured);
        measured.0
    }
}

/// Whether deleted files of this size must go at once, to leave room for a database on the same disk.
fn crowds(disk: Disk, bytes: u64) -> bool {
    bound::next_removal(&[Facts { rank: Rank::MaybeUnique, bytes, age: Duration::ZERO }], disk, 0).is_some()
}

/// The folder to remove, and why. Set-aside files may exist nowhere else, so only their number is limited. Repeated
/// changes on a standby have their own limit, so that they cannot push out the files of a failover.
fn next_removal<'a>(
    category: KeptCategory,
    folders: &[(&'a str, Facts)],
    disk: Disk,
    keep: Duration,
    is_full: bool,
) -> Option<(&'a str, Limit)> {
    let &(first, Facts { age: oldest, .. }) = folders.first()?;
    let bytes = folders.iter().fold(0_u64, |sum, (_, folder)| sum.saturating_add(folder.bytes));
    let surplus = |is_repeated: bool| {
        let pool = folders.iter().filter(|(name, _)| KeptCategory::is_repeated(name) == is_repeated);
        let (names, facts): (Vec<_>, Vec<_>) = pool.copied().unzip();
        let (index, why) = bound::next_removal(&facts, Disk::default(), 0)?;
        Some((*names.get(if is_repeated { 0 } else { index })?, why))
    };
    match category {
        KeptCategory::SetAside | KeptCategory::Replaced => surplus(true).or_else(|| surplus(false)),
        KeptCategory::Deleted if oldest > keep + keep / BATCHES => Some((first, Limit::Age)),
        KeptCategory::Deleted if is_full || crowds(disk, bytes) => Some((first, Limit::Space)),
        KeptCategory::Deleted => None,
    }
}
