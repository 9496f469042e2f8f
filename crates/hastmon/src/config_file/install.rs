//! Puts a [`Snapshot`] in place of this node's configuration files, and keeps copies of what it replaces. All functions
//! here may block.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};

use glob::Pattern;
use hastmon_core::config::{ConfigFiles, Include, MAX_FILES, masked_text};
use rustix::fs::{Access, access};
use zeroize::Zeroizing;

use super::snapshot::Snapshot;
use super::{includes, secret_file, text_file};

/// The file in the state directory with the configuration that was in effect before the current one.
pub(crate) const PREVIOUS: &str = "config.previous";
/// The file in the state directory with overwritten edits that had never been in effect.
pub(crate) const REPLACED: &str = "config.replaced";
/// The permission bits of the owner and the group.
const NOT_OTHERS: u32 = 0o770;

/// The changes on disk that a snapshot needs.
pub(crate) struct Installation<'a> {
    main: &'a Path,
    wanted: BTreeMap<PathBuf, &'a str>,
    /// The files that an `include` pattern finds here, but not on the node that made the snapshot.
    surplus: BTreeSet<PathBuf>,
}

impl<'a> Installation<'a> {
    /// Also returns the files as they would be read after the installation. Changes nothing.
    pub(crate) fn new(main: &'a Path, snapshot: &'a Snapshot) -> Result<(Self, ConfigFiles), String> {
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
        let kept: BTreeSet<PathBuf> = wanted.keys().map(|path| real(path)).collect();
        matches.retain(|path| !kept.contains(&real(path)));
        Ok((Self { main, wanted, surplus: matches }, files))
    }

    /// The files on disk: the configuration, and any other file that the installation would replace or remove.
    pub(crate) fn on_disk(&self) -> Snapshot {
        let current = includes::read(self.main).map(|files| Snapshot::of(&files)).unwrap_or_default();
        let touched = self.changed().map(|(path, _)| path).chain(&self.surplus).filter(|path| *path != self.main);
        let more: Vec<_> = touched.filter_map(|path| Some((path.to_str()?, read(path)?))).collect();
        current.with(self.main, more.iter().map(|(path, text)| (*path, text.as_str())))
    }

    /// The files that would be removed.
    pub(crate) fn surplus(&self) -> impl Iterator<Item = &PathBuf> {
        self.surplus.iter()
    }

    fn changed(&self) -> impl Iterator<Item = (&PathBuf, &'a str)> {
        let all = self.wanted.iter().map(|(path, text)| (path, *text));
        all.filter(|(path, text)| read(path).is_none_or(|old| old.as_str() != *text))
    }

    /// Checks that the directories can be written to.
    pub(crate) fn check_access(&self) -> Result<(), String> {
        self.changed().map(|(path, _)| real(path)).chain(self.surplus.iter().cloned()).try_for_each(|path| {
            let around = directory(&path).ancestors().find(|around| around.exists()).unwrap_or(&path);
            access(around, Access::WRITE_OK).map_err(|error| {
                format!("cannot replace {}: hastmon cannot write to {}: {error}", path.display(), around.display())
            })
        })
    }

    /// Writes all new files beside the old ones, and then renames them. The main file is last.
    pub(crate) fn write(&self) -> Result<(), String> {
        let mut changed: Vec<_> = self.changed().collect();
        changed.sort_by_key(|(path, _)| *path == self.main);
        let staged = changed.into_iter().map(|(path, text)| StagedFile::new(path, text));
        staged.collect::<Result<Vec<_>, _>>()?.iter().try_for_each(StagedFile::commit)?;
        self.surplus.iter().try_for_each(|path| {
            let removed = fs::remove_file(path).and_then(|()| File::open(directory(path))?.sync_all());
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
pub(crate) fn save(path: &Path, snapshot: &Snapshot) -> Result<(), String> {
    StagedFile::new(path, snapshot.text())?.commit()
}

/// A complete new file that has not replaced the old one yet. Dropping it removes it.
struct StagedFile {
    temporary: PathBuf,
    path: PathBuf,
}

impl StagedFile {
    fn new(path: &Path, text: &str) -> Result<Self, String> {
        let path = real(path);
        // No `*` matches a leading dot.
        let name = format!(".{}.apply", path.file_name().unwrap_or_default().to_string_lossy());
        let staged = Self { temporary: path.with_file_name(name), path };
        staged.create(text).map_err(|error| staged.describe(&error))?;
        Ok(staged)
    }

    fn create(&self, text: &str) -> io::Result<()> {
        fs::create_dir_all(directory(&self.path))?;
        // A killed daemon may have left it.
        let _ = fs::remove_file(&self.temporary);
        text_file::create(&self.temporary, text)?;
        let Ok(old) = fs::metadata(&self.path) else { return Ok(()) };
        // If the daemon may not set the owner, the file stays private to it.
        if chown(&self.temporary, Some(old.uid()), Some(old.gid())).is_ok() {
            let mode = if masked_text(text) == text { old.mode() } else { old.mode() & NOT_OTHERS };
            fs::set_permissions(&self.temporary, Permissions::from_mode(mode))?;
        }
        Ok(())
    }

    fn commit(&self) -> Result<(), String> {
        let renamed = fs::rename(&self.temporary, &self.path);
        renamed.and_then(|()| File::open(directory(&self.path))?.sync_all()).map_err(|error| self.describe(&error))
    }

    fn describe(&self, error: &io::Error) -> String {
        format!("cannot write {}: {error}", self.path.display())
    }
}

impl Drop for StagedFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.temporary);
    }
}

/// The file behind a symbolic link. A link to /dev/null is itself replaced.
fn real(path: &Path) -> PathBuf {
    fs::canonicalize(path).ok().filter(|real| real.is_file()).unwrap_or_else(|| path.to_owned())
}

fn read(path: &Path) -> Option<Zeroizing<String>> {
    path.is_file().then(|| text_file::read(path).ok()).flatten()
}

fn directory(path: &Path) -> &Path {
    path.parent().unwrap_or(Path::new("/"))
}

fn owned(text: &str) -> Zeroizing<String> {
    Zeroizing::new(text.to_owned())
}
