//! Puts a [`Snapshot`] in place of this node's configuration files, and keeps copies of what it replaces. All functions
//! here may block.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{fs, io};

use glob::Pattern;
use hastmon_core::config::{ConfigFiles, Include, MAX_FILES, masked_text};
use hastmon_sys::files::{Replace, StagedFile, behind_link, sync_directory};
use rustix::fs::{Access, access};
use zeroize::Zeroizing;

use super::snapshot::Snapshot;
use super::{includes, secret_file, text_file};

/// The file in the state directory with the configuration that was in effect before the current one.
pub const PREVIOUS: &str = "config.previous";
/// The file in the state directory with overwritten edits that had never been in effect.
pub const REPLACED: &str = "config.replaced";
/// The file in the state directory with the configuration of an `apply` from this node that was undone.
pub const UNDONE: &str = "config.undone";
/// The permission bits of the owner and the group.
const NOT_OTHERS: u32 = 0o770;

/// The changes on disk that a snapshot needs.
pub struct Installation<'a> {
    main: &'a Path,
    wanted: BTreeMap<PathBuf, &'a str>,
    /// The files that an `include` pattern finds here, but not on the node that made the snapshot.
    surplus: BTreeSet<PathBuf>,
}

impl<'a> Installation<'a> {
    /// Also returns the files as they would be read after the installation. Changes nothing.
    pub fn new(main: &'a Path, snapshot: &'a Snapshot) -> Result<(Self, ConfigFiles), String> {
        let place = |path: &str| if path.is_empty() { main.to_owned() } else { directory(main).join(path) };
        let wanted: BTreeMap<_, _> = snapshot.files().into_iter().map(|(path, text)| (place(path), text)).collect();
        let mut unread = wanted.clone();
        let mut files = ConfigFiles::new(&main.to_string_lossy(), owned(unread.remove(main).unwrap_or_default()));
        let (mut matches, mut patterns) = (BTreeSet::new(), BTreeSet::new());
        while let Some(include) = files.next_include() {
            let from = directory(Path::new(&include.included_from));
            let path = from.join(&include.path);
            let found = if include.path.contains('*') && patterns.insert(path.clone()) {
                expand(from, &include, &unread, &mut matches)?
            } else if include.path.contains('*') || unread.contains_key(&path) || path.exists() {
                // A path that exists and is not in the snapshot was switched off or read under another name.
                Vec::from([path])
            } else {
                files.fail_include(&include, format!("{} would not exist on this node", path.display()));
                continue;
            };
            let read = |path: PathBuf| Some((path.to_string_lossy().into_owned(), owned(unread.remove(&path)?)));
            files.add_included(&include, found.into_iter().filter_map(read));
        }
        if let Some(path) = unread.keys().next() {
            return Err(format!(
                "no `include` would read {}: this node has its configuration in another directory, so use a relative \
                 path in `include`",
                path.display()
            ));
        }
        files.read_secrets(|name| secret_file::read(name, main));
        let kept: BTreeSet<PathBuf> = wanted.keys().map(|path| behind_link(path)).collect();
        matches.retain(|path| !kept.contains(&behind_link(path)));
        Ok((Self { main, wanted, surplus: matches }, files))
    }

    /// The files on disk: the configuration, and any other file that the installation would replace or remove.
    pub fn on_disk(&self) -> Snapshot {
        let current = includes::read(self.main).map(|files| Snapshot::of(&files)).unwrap_or_default();
        let touched = self.changed().map(|(path, _)| path).chain(&self.surplus).filter(|path| *path != self.main);
        let more: Vec<_> = touched.filter_map(|path| Some((path.to_str()?, read(path)?))).collect();
        current.with(self.main, more.iter().map(|(path, text)| (*path, text.as_str())))
    }

    /// The files that would be removed.
    pub fn surplus(&self) -> impl Iterator<Item = &PathBuf> {
        self.surplus.iter()
    }

    fn changed(&self) -> impl Iterator<Item = (&PathBuf, &'a str)> {
        let all = self.wanted.iter().map(|(path, text)| (path, *text));
        all.filter(|(path, text)| read(path).is_none_or(|old| old.as_str() != *text))
    }

    /// Checks that the directories can be written to.
    pub fn check_access(&self) -> Result<(), String> {
        self.changed().map(|(path, _)| behind_link(path)).chain(self.surplus.iter().cloned()).try_for_each(|path| {
            let around = directory(&path).ancestors().find(|around| around.exists()).unwrap_or(&path);
            access(around, Access::WRITE_OK).map_err(|error| {
                format!("cannot replace {}: hastmon cannot write to {}: {error}", path.display(), around.display())
            })
        })
    }

    /// Writes all new files beside the old ones, and then renames them. The main file is last.
    pub fn write(&self) -> Result<(), String> {
        let mut changed: Vec<_> = self.changed().collect();
        // The operator's own edits need no write, but may still be only in the cache.
        for path in self.wanted.keys().filter(|path| changed.iter().all(|(other, _)| other != path)) {
            sync(path).map_err(cannot_write(path))?;
        }
        changed.sort_by_key(|(path, _)| *path == self.main);
        let staged = changed.into_iter().map(|(path, text)| stage(path, text).map(|file| (path, file)));
        for (path, file) in staged.collect::<Result<Vec<_>, _>>()? {
            file.commit().map_err(cannot_write(path))?;
        }
        self.surplus.iter().try_for_each(|path| {
            let removed = fs::remove_file(path).and_then(|()| sync_directory(directory(path)));
            removed.map_err(|error| format!("cannot remove {}: {error}", path.display()))
        })
    }
}

/// The files of the snapshot that a pattern matches. Those that it matches on disk are added to `on_disk`.
fn expand(
    from: &Path,
    include: &Include,
    unread: &BTreeMap<PathBuf, &str>,
    on_disk: &mut BTreeSet<PathBuf>,
) -> Result<Vec<PathBuf>, String> {
    // Without this, `./` would have to match literally.
    let plain = |path: &Path| path.components().collect::<PathBuf>();
    let pattern = plain(&includes::pattern(from, include));
    let pattern = Pattern::new(&pattern.to_string_lossy()).map_err(|error| error.to_string())?;
    let found = glob::glob_with(pattern.as_str(), includes::MATCH).map_err(|error| error.to_string())?;
    on_disk.extend(found.take(MAX_FILES).flatten().filter(|path| path.is_file()));
    Ok(unread.keys().filter(|path| pattern.matches_path_with(&plain(path), includes::MATCH)).cloned().collect())
}

/// Saves a snapshot as one file.
pub fn save(path: &Path, snapshot: &Snapshot) -> Result<(), String> {
    stage(path, snapshot.text())?.commit().map_err(cannot_write(path))
}

fn stage(path: &Path, text: &str) -> Result<StagedFile, String> {
    let mask = if masked_text(text) == text { u32::MAX } else { NOT_OTHERS };
    let how = Replace { inherit: Some(mask), follow_link: true, ..Replace::DURABLE };
    fs::create_dir_all(directory(path))
        .and_then(|()| StagedFile::new(path, text.as_bytes(), how))
        .map_err(cannot_write(path))
}

/// Makes a file and its name durable. A read-only file system may not support that, and does not need it.
fn sync(path: &Path) -> io::Result<()> {
    let path = behind_link(path);
    match fs::File::open(&path)?.sync_all().and_then(|()| sync_directory(directory(&path))) {
        Err(error) if matches!(error.kind(), io::ErrorKind::InvalidInput | io::ErrorKind::ReadOnlyFilesystem) => Ok(()),
        outcome => outcome,
    }
}

fn cannot_write(path: &Path) -> impl Fn(io::Error) -> String {
    move |error| format!("cannot write {}: {error}", path.display())
}

fn read(path: &Path) -> Option<Zeroizing<String>> {
    path.is_file().then(|| text_file::read_unchecked(path).ok()).flatten()
}

fn directory(path: &Path) -> &Path {
    path.parent().unwrap_or(Path::new("/"))
}

fn owned(text: &str) -> Zeroizing<String> {
    Zeroizing::new(text.to_owned())
}
