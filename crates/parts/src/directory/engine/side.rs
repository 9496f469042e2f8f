//! hastmon's private directory for one tree. It is on the tree's file system, so that files move by renaming: in the
//! state directory if possible, or else in `.hastmon` at the top of that file system. It has these directories:
//!
//! - `staging` and `incoming`: files that are being received by a standby, and by the primary
//! - `deleted/TIME`: files that the primary has deleted
//! - `set-aside/TIME`: files that the primary may never have had
//! - `replaced/TIME`: such files, if an operator has chosen the other side

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::os::unix::fs::fchown;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hastmon_replica::Kept;
use jiff::Timestamp;
use rustix::fs::{Mode, fchmod, fstatvfs};
use rustix::process::geteuid;

use super::dir::{Dir, Stat, if_present};
use super::key::Key;
use super::meta::Meta;
use super::roots::{Access, Root, open_path};
use super::time_of_day;
use crate::directory::exclude::PRIVATE_NAME;
use crate::kept::bound::{self, Disk, Facts, Limit, Rank};
use crate::kept::size_of;
use crate::program::now;

pub(super) const STAGING: &str = "staging";
pub(super) const INCOMING: &str = "incoming";
/// Marks the older of two kept files that have the same name.
pub(super) const OLDER: &str = ".hastmon-older-";
/// Deleted files expire in this many batches.
const BATCHES: u32 = 8;
/// Files that are set aside within this time share a directory.
const INCIDENT_TIME: Duration = Duration::from_secs(24 * 3600);
/// Deleted files stay this long on a disk that is merely low, so that a mistake can still be undone.
const GRACE_TIME: Duration = Duration::from_secs(3600);
/// A batch is measured again after this multiple of the time that measuring took.
const MEASURE_PAUSE_FACTOR: u32 = 5000;
const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Shelf {
    Deleted,
    SetAside,
    Replaced,
}

impl Shelf {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Deleted => "deleted",
            Self::SetAside => "set-aside",
            Self::Replaced => "replaced",
        }
    }
}

/// Opens a directory that no other user can enter. A `chown -R` of a tree that is a mount point is undone.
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

/// The batches on a shelf with their ages, oldest first.
pub(super) fn batches(shelf: &Dir) -> io::Result<Vec<(String, Duration)>> {
    let with_age = |name: Vec<u8>| {
        let name = String::from_utf8(name).ok()?;
        let made = name.parse::<Timestamp>().ok()?.as_duration().unsigned_abs();
        Some((name, time_of_day().saturating_sub(made)))
    };
    let mut all: Vec<_> = shelf.names()?.map_while(Result::ok).filter_map(with_age).collect();
    all.sort();
    Ok(all)
}

pub(super) struct Side {
    dir: Dir,
    /// For messages.
    pub(super) path: PathBuf,
}

impl Side {
    pub(super) fn open(access: &mut Access, key: &Key, state_dir: &Path, creates: bool) -> io::Result<Self> {
        let roots = access.roots.clone();
        let root = roots.of(key)?;
        let is_near = Stat::of(open_path(state_dir)?)?.mount() == Stat::of(access.directory(&root.key)?)?.mount();
        let (top, name) = if is_near { (state_dir.to_owned(), "trees") } else { (root.mount_point()?, PRIVATE_NAME) };
        let own = String::from_utf8_lossy(root.key.bytes()).replace('-', "=2d").replace("=2f", "-");
        let own = own.trim_start_matches('-');
        let own = own.get(own.len().saturating_sub(255)..).unwrap_or(own);
        let dir = private(&private(&open_path(&top)?, name.as_bytes(), creates)?, own.as_bytes(), creates)?;
        Ok(Self { dir, path: top.join(name).join(own) })
    }

    pub(super) fn enter(&self, name: &str, creates: bool) -> io::Result<Dir> {
        private(&self.dir, name.as_bytes(), creates)
    }

    /// Removes the remains of interrupted transfers.
    pub(super) fn clear(&self, name: &str) -> io::Result<()> {
        let Some(dir) = if_present(self.enter(name, false))? else { return Ok(()) };
        dir.names()?.try_for_each(|name| dir.unlink(&name?))
    }

    /// The directory for kept files from the directory `key`. It and its parents get the owners that they have in the tree.
    pub(super) fn place_for(&self, access: &mut Access, shelf: Shelf, key: &Key) -> io::Result<Dir> {
        let root = access.roots.of(key)?;
        let span = if shelf == Shelf::Deleted { root.tree.options.keep / BATCHES } else { INCIDENT_TIME };
        let (mut original, all) = (root.key.clone(), self.enter(shelf.name(), true)?);
        let newest = batches(&all)?.pop().filter(|(_, age)| *age < span);
        let batch = newest.map_or_else(|| Timestamp::now().strftime(TIME_FORMAT).to_string(), |(name, _)| name);
        let mut dir = private(&all, batch.as_bytes(), true)?;
        for name in key.names() {
            original = original.join(name);
            if !dir.stat(name)?.is_some_and(|stat| stat.kind().is_dir()) {
                vacate(&dir, name)?;
                dir.make(name)?;
                let model = access.directory(&original)?;
                Meta::of(model.file(), &Stat::of(&model)?)?.apply(dir.enter(name)?.file())?;
                if shelf != Shelf::Deleted {
                    dir.file().sync_all()?;
                }
            }
            dir = dir.enter(name)?;
        }
        Ok(dir)
    }
}

/// Frees a name among kept files, by giving its file another one.
pub(super) fn vacate(dir: &Dir, name: &[u8]) -> io::Result<()> {
    /// Leaves room for the suffix in a name of 255 bytes.
    const MAX_STEM: usize = 200;
    let older =
        [name.get(..MAX_STEM).unwrap_or(name), format!("{OLDER}{}", time_of_day().as_nanos()).as_bytes()].concat();
    if_present(dir.rename(name, dir, &older)).map(drop)
}

/// Whether a name is more than a few levels of empty directories, which an operator leaves behind.
fn has_files(parent: &Dir, name: &[u8], depth: usize) -> bool {
    /// Bounds the stack and the open files.
    const MAX_DEPTH: usize = 32;
    let Some(dir) = parent.enter(name).ok().filter(|_| depth < MAX_DEPTH) else { return true };
    dir.names().map_or(true, |mut names| names.any(|name| name.map_or(true, |name| has_files(&dir, &name, depth + 1))))
}

/// The kept files of all trees.
#[derive(Clone, Default)]
pub(super) struct Inventory {
    pub(super) kept: Vec<(Shelf, Kept)>,
    /// The size of each batch, and when to measure it again.
    sizes: BTreeMap<PathBuf, (u64, Duration)>,
}

impl Inventory {
    /// Enforces the bounds for one tree, and adds what stays. `is_full`: new files do not fit.
    pub(super) fn add(&mut self, earlier: &Self, root: &Root, side: &Side, is_full: bool) -> io::Result<()> {
        for shelf in [Shelf::Deleted, Shelf::SetAside, Shelf::Replaced] {
            let Some(dir) = if_present(side.enter(shelf.name(), false))? else { continue };
            let (path, mut all, mut facts) = (side.path.join(shelf.name()), batches(&dir)?, Vec::new());
            all.retain(|(name, _)| has_files(&dir, name.as_bytes(), 0));
            let found = fstatvfs(&dir)?;
            let [size, free] = [found.f_blocks, found.f_bavail].map(|blocks| blocks.saturating_mul(found.f_frsize));
            let disk = Disk { size, free };
            let needs_sizes = shelf == Shelf::Deleted && crowds(disk, u64::MAX);
            for (name, age) in &all {
                let start = now();
                let size = match earlier.sizes.get(&path.join(name)) {
                    Some(known) if start < known.1 && !needs_sizes => *known,
                    _ => (
                        size_of(&dir.path(name.as_bytes())),
                        start + now().saturating_sub(start) * MEASURE_PAUSE_FACTOR,
                    ),
                };
                self.sizes.insert(path.join(name), size);
                facts.push(Facts { rank: Rank::MaybeUnique, bytes: size.0, age: *age });
            }
            let removal = next_removal(shelf, &facts, disk, root.tree.options.keep, is_full);
            if let Some(((name, _), why)) = removal.and_then(|(index, why)| Some((all.get(index)?, why))) {
                std::fs::remove_dir_all(dir.path(name.as_bytes()))?;
                // This output is logged as a warning, and expiry is routine.
                if why != Limit::Age {
                    let why = if why == Limit::Space { "the disk is almost full" } else { "too many are kept" };
                    let _ =
                        writeln!(io::stderr(), "removed the kept files {}, because {why}", path.join(name).display());
                }
            }
            if !facts.is_empty() {
                let what = format!("{} files of {}", shelf.name(), root.tree.path.display());
                let bytes = facts.iter().fold(0_u64, |sum, batch| sum.saturating_add(batch.bytes));
                self.kept.push((shelf, Kept { path: path.display().to_string(), bytes, what }));
            }
        }
        Ok(())
    }
}

/// Whether deleted files of this size must go at once, to leave room for a database on the same disk.
fn crowds(disk: Disk, bytes: u64) -> bool {
    bound::next_removal(&[Facts { rank: Rank::MaybeUnique, bytes, age: Duration::ZERO }], disk, 0).is_some()
}

/// The batch to remove, and why. Set-aside files may exist nowhere else, so only their number is limited.
fn next_removal(shelf: Shelf, batches: &[Facts], disk: Disk, keep: Duration, is_full: bool) -> Option<(usize, Limit)> {
    let oldest = batches.first()?.age;
    let bytes = batches.iter().fold(0_u64, |sum, batch| sum.saturating_add(batch.bytes));
    match shelf {
        Shelf::SetAside | Shelf::Replaced => bound::next_removal(batches, Disk::default(), 0),
        Shelf::Deleted if oldest > keep + keep / BATCHES => Some((0, Limit::Age)),
        Shelf::Deleted if crowds(disk, bytes) => Some((0, Limit::Space)),
        Shelf::Deleted if is_full || (oldest > keep / BATCHES + GRACE_TIME && !bound::leaves_reserve(disk, 0)) => {
            Some((0, Limit::Space))
        }
        Shelf::Deleted => None,
    }
}
