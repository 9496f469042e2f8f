//! Opens the directories of the trees. Nothing stays open while a copy is idle, because that would prevent an unmount.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use hastmon_part::store::exclude::Excludes;
use hastmon_sys::packages;
use hastmon_sys::place::Place;
use hastmon_sys::program::now;
use rustix::io::Errno;

use super::decide::{Identity, Record};
use super::dir::{Dir, Stat, if_present};
use super::key::Key;
use super::single;
use crate::{Tree, servers};

/// An [`Access`] keeps this many directories open, and begins at the tree's path again after this time. It so notices a
/// replaced tree or a moved directory during long work.
const MAX_OPEN: usize = 16;
const MAX_OPEN_TIME: Duration = Duration::from_millis(5);

pub(super) fn other_mount() -> io::Error {
    let text = "it is another file system. Exclude it, or mount it elsewhere with its own directory line";
    io::Error::new(io::ErrorKind::CrossesDevices, text)
}

pub(super) struct Root {
    pub(super) key: Key,
    pub(super) tree: Tree,
    /// The directory at the top of the tree. For a single file, that is its parent.
    pub(super) top: PathBuf,
    pub(super) excludes: Excludes,
}

pub(super) fn open_path(path: &Path) -> io::Result<Dir> {
    Place::find(path)?.open_directory().map(Dir::new)
}

impl Root {
    /// Other trees and hastmon's own state are excluded if they lie within this tree.
    pub(super) fn new(tree: &Tree, all: &[Tree], state_dir: &Path) -> Self {
        let mut tree = tree.clone();
        // The users in a volume are those of the container, whatever this host calls their numbers.
        tree.options.numeric_owners |= !tree.name.starts_with('/');
        for other in all.iter().map(|other| other.path.as_path()).chain(state_dir.ancestors().take(2)) {
            if let Some(inner) = other.strip_prefix(&tree.path).ok().filter(|_| other != tree.path) {
                tree.options.excludes.push(format!("/{}", glob::Pattern::escape(&inner.to_string_lossy())));
            }
        }
        if packages::root_of(&tree.path).is_some() {
            tree.options.excludes.extend(packages::TEMPORARY.map(str::to_owned));
        }
        if tree.options.allows_databases {
            tree.options.excludes.extend(servers::TEMPORARY.map(str::to_owned));
        }
        let (key, top) = (single::key_of(&tree, false), tree.path.clone());
        Self { key, top, excludes: Excludes::new(&tree.options.excludes), tree }
    }

    /// The tree of a line that names a single file. The line's patterns do not count.
    fn of_file(tree: &Tree, all: &[Tree]) -> Self {
        let (mut excludes, mut tree) = (Excludes::new(&[]), tree.clone());
        excludes.only = Some(single::names(&tree, all));
        tree.options.excludes.clear();
        let top = tree.path.parent().unwrap_or(&tree.path).to_owned();
        Self { key: single::key_of(&tree, true), top, excludes, tree }
    }

    pub(super) const fn is_single(&self) -> bool {
        self.excludes.only.is_some()
    }

    /// The top of the file system that has the tree, or would have it.
    pub(super) fn mount_point(&self) -> io::Result<PathBuf> {
        let real = self.top.ancestors().find_map(|path| path.canonicalize().ok()).ok_or(Errno::NOENT)?;
        let top = open_path(Path::new("/"))?;
        let mount = |path: &Path| top.stat(path.as_os_str().as_bytes()).ok().flatten().map(|stat| stat.mount());
        let own = mount(&real);
        Ok(real.ancestors().take_while(|path| mount(path) == own).last().unwrap_or(&real).to_owned())
    }

    /// The directory that is at the tree's path now, as in [`Identity::directory`].
    pub(super) fn directory(&self) -> io::Result<Option<u64>> {
        Ok(if_present(open_path(&self.top).and_then(Stat::of))?.map(|stat| stat.inode()))
    }

    pub(super) fn identify(&self) -> io::Result<Identity> {
        Ok(Identity { directory: self.directory()?, mount_depth: self.mount_point()?.components().count() })
    }

    /// A path for messages. It is never opened.
    pub(super) fn path_of(&self, key: &Key) -> PathBuf {
        key.names().fold(self.top.clone(), |path, name| path.join(OsStr::from_bytes(name)))
    }
}

#[derive(Clone)]
pub(super) struct Roots(pub(super) Arc<[Root]>);

impl Roots {
    pub(super) fn new(trees: &[Tree], record: &Record, state_dir: &Path) -> Self {
        let root = |tree: &Tree| {
            if single::is_single(tree, record) { Root::of_file(tree, trees) } else { Root::new(tree, trees, state_dir) }
        };
        Self(trees.iter().map(root).collect())
    }

    /// Whether a line that named a directory now names a single file, or the reverse.
    pub(super) fn are_outdated(&self, record: &Record) -> bool {
        self.0.iter().any(|root| root.is_single() != single::is_single(&root.tree, record))
    }

    /// Whether `key` is the directory around a single file. That directory belongs to its host, and keeps its attributes.
    pub(super) fn is_parent_of_single(&self, key: &Key) -> bool {
        key.is_root() && self.of(key).is_ok_and(Root::is_single)
    }

    pub(super) fn of(&self, key: &Key) -> io::Result<&Root> {
        let tree = key.in_tree().0;
        let found = self.0.iter().find(|root| root.key.bytes() == tree);
        found.ok_or_else(|| io::Error::other("the nodes have different directory lines"))
    }

    /// The smallest value of the resource counts.
    pub(super) fn max_lag(&self) -> Duration {
        self.0.iter().map(|root| root.tree.options.max_lag).min().unwrap_or_default()
    }

    /// Whether this node replicates the file.
    pub(super) fn includes(&self, key: &Key, is_directory: bool) -> bool {
        self.of(key).is_ok_and(|root| !root.excludes.covers(key.in_tree().1, is_directory))
    }

    /// The path as one line of text. The key of a tree gives the path of its line.
    pub(super) fn show(&self, key: &Key) -> String {
        let path_of = |root: &Root| if key.is_root() { root.tree.path.clone() } else { root.path_of(key) };
        let path = self.of(key).map(path_of).unwrap_or_default();
        path.to_string_lossy().replace(char::is_control, "?")
    }
}

/// Opens the directories of the trees for one piece of work. It keeps the last directory and those above it open, because
/// the next name is usually nearby.
pub(super) struct Access {
    pub(super) roots: Roots,
    pub(super) identities: BTreeMap<Key, Identity>,
    /// The open directories from the top of a tree downward.
    open: Vec<(Key, Dir)>,
    /// The mount of that top, and when it was opened.
    mount: (u64, u32, u32),
    opened: Duration,
}

impl Access {
    pub(super) const fn new(roots: Roots, identities: BTreeMap<Key, Identity>) -> Self {
        Self { roots, identities, open: Vec::new(), mount: (0, 0, 0), opened: Duration::ZERO }
    }

    /// Closes all directories. Call this after a directory was renamed or removed, because its key may now mean another
    /// one.
    pub(super) fn forget(&mut self) {
        self.open.clear();
    }

    /// Prepares for the next piece of work, as if this were a new value. Only a top that was opened just now stays open:
    /// looking up its path is most of a short round's work.
    pub(super) fn renew(&mut self, identities: &BTreeMap<Key, Identity>) {
        self.open.truncate(1);
        if self.identities != *identities || now() > self.opened + MAX_OPEN_TIME {
            self.identities.clone_from(identities);
            self.forget();
        }
    }

    /// Whether the tree of a file was unmounted or replaced.
    pub(super) fn is_lost(&self, key: &Key) -> bool {
        let is_known =
            |root: &Root| root.directory().ok() == self.identities.get(&root.key).map(|known| known.directory);
        !self.roots.of(key).is_ok_and(is_known)
    }

    /// Opens a directory without following a link or entering another mount. A tree that was replaced gives an error,
    /// so that its files never look deleted.
    pub(super) fn directory(&mut self, key: &Key) -> io::Result<Dir> {
        if let Some((_, dir)) = self.open.last().filter(|(last, _)| last == key) {
            return Ok(dir.clone());
        }
        if now() > self.opened + MAX_OPEN_TIME {
            self.forget();
        }
        while self.open.pop_if(|(above, _)| above != key && !key.is_within(above)).is_some() {}
        let (mut reached, mut dir) = match self.open.last() {
            Some(last) => last.clone(),
            None => self.open_top(key)?,
        };
        for name in key.names().skip(reached.names().count()) {
            (reached, dir) = (reached.join(name), dir.enter(name)?);
            if Stat::of(&dir)?.mount() != self.mount {
                return Err(other_mount());
            }
            self.open.truncate(MAX_OPEN - 1);
            self.open.push((reached.clone(), dir.clone()));
        }
        Ok(dir)
    }

    fn open_top(&mut self, key: &Key) -> io::Result<(Key, Dir)> {
        let root = self.roots.of(key)?;
        let top = if_present(open_path(&root.top))?;
        let stat = top.as_ref().map(Stat::of).transpose()?;
        if stat.map(|stat| stat.inode()) != self.identities.get(&root.key).and_then(|known| known.directory) {
            return Err(io::Error::other("the directory was unmounted or replaced"));
        }
        let (dir, stat) = top.zip(stat).ok_or(Errno::NOENT)?;
        (self.open, self.mount, self.opened) = (vec![(root.key.clone(), dir.clone())], stat.mount(), now());
        Ok((root.key.clone(), dir))
    }

    /// The directory that has a file, and its name there.
    pub(super) fn locate<'k>(&mut self, key: &'k Key) -> io::Result<(Dir, &'k [u8])> {
        let (parent, name) = key.split();
        match self.open.last() {
            _ if parent.is_empty() => Ok((self.directory(key)?, b".")),
            Some((last, dir)) if last.bytes() == parent => Ok((dir.clone(), name)),
            _ => Ok((self.directory(&key.parent())?, name)),
        }
    }

    pub(super) fn stat(&mut self, key: &Key) -> io::Result<Option<Stat>> {
        if_present(self.locate(key))?.map_or(Ok(None), |(dir, name)| dir.stat(name))
    }
}
