//! The kernel's mount table. Reading it touches no disk and no server.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

/// One mount.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Mount {
    /// The mount id; `parent` is the id of the mount that it is mounted on.
    pub(super) id: u64,
    pub(super) parent: u64,
    /// Major and minor number of the disk. Major 0: no disk, or a file system that has several.
    pub(super) disk: (u32, u32),
    /// The directory of the file system that is visible here: `/`, except for bind mounts.
    pub(super) root: PathBuf,
    pub(super) directory: PathBuf,
    pub(super) kind: String,
    /// The source, as it was given to `mount`.
    pub(super) source: String,
    pub(super) read_only: bool,
}

/// The mounts on a directory, lowest first and the visible one last.
///
/// While something is mounted there, only its parent directories are resolved, because accessing the directory itself
/// could hang.
pub(super) fn stack(table: &[Mount], directory: &Path) -> Vec<Mount> {
    // Normalize trailing and doubled slashes.
    let written: PathBuf = directory.components().collect();
    let found = mounts_on(table, &written);
    if !found.is_empty() {
        return found;
    }
    let parent = written.parent().and_then(|parent| parent.canonicalize().ok());
    let resolved = parent.zip(written.file_name()).map(|(parent, name)| parent.join(name)).unwrap_or(written);
    let found = mounts_on(table, &resolved);
    if !found.is_empty() {
        return found;
    }
    // Nothing is mounted under that name, but it may be a symlink.
    resolved.canonicalize().map(|target| mounts_on(table, &target)).unwrap_or_default()
}

fn mounts_on(table: &[Mount], directory: &Path) -> Vec<Mount> {
    let mut found: Vec<Mount> = table.iter().filter(|mount| mount.directory == directory).cloned().collect();
    let all = found.clone();
    // Sort by the number of mounts underneath. A mount that is its own parent is the lowest.
    found.sort_by_key(|mount| {
        let below = |mount: &&Mount| all.iter().find(|other| other.id == mount.parent && other.id != mount.id);
        std::iter::successors(all.iter().find(|other| other.id == mount.id), below).take(all.len()).count()
    });
    found
}

/// A mount and all mounts inside it, parents first.
pub(super) fn subtree(table: &[Mount], top: &Mount) -> Vec<Mount> {
    let (mut tree, mut next) = (vec![top.clone()], 0);
    // The table may change while it is read, so a cycle is not ruled out.
    while let Some(parent) = tree.get(next).map(|mount| mount.id).filter(|_| next < table.len()) {
        tree.extend(table.iter().filter(|mount| mount.parent == parent && mount.id != parent).cloned());
        next += 1;
    }
    tree
}

/// The mount of a tree to unmount first: one with nothing inside it that no other mount hides.
pub(super) fn innermost<'a>(tree: &'a [Mount], top: &'a Mount) -> &'a Mount {
    let child = |parent: &&'a Mount| {
        let children = tree.iter().filter(|mount| mount.parent == parent.id && mount.id != parent.id);
        children.min_by_key(|mount| mount.directory.as_os_str().len())
    };
    std::iter::successors(Some(top), child).take(tree.len()).last().unwrap_or(top)
}

/// Decodes a field of the mount table or of fstab, where blanks and backslashes are octal escapes such as `\040`.
pub(super) fn unescaped(field: &[u8]) -> OsString {
    let mut bytes = Vec::with_capacity(field.len());
    let mut rest = field;
    while let Some((first, after)) = rest.split_first() {
        let octal = after.get(..3).filter(|_| *first == b'\\').and_then(|digits| std::str::from_utf8(digits).ok());
        match octal.and_then(|digits| u8::from_str_radix(digits, 8).ok()) {
            Some(byte) => {
                bytes.push(byte);
                rest = after.get(3..).unwrap_or_default();
            }
            None => {
                bytes.push(*first);
                rest = after;
            }
        }
    }
    OsString::from_vec(bytes)
}

/// Whether a list of options such as `rw,noatime` has one of these.
pub(super) fn has_option(options: &str, wanted: &[&str]) -> bool {
    options.split(',').any(|option| wanted.contains(&option.trim()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mount(id: u64, parent: u64, directory: &str) -> Mount {
        let (root, directory) = (PathBuf::from("/"), PathBuf::from(directory));
        let (kind, source) = ("ext4".to_owned(), "/dev/sda1".to_owned());
        Mount { id, parent, disk: (8, 1), root, directory, kind, source, read_only: false }
    }

    #[test]
    fn stacked_mounts_are_ordered_from_lowest_to_visible() {
        let table = [mount(7, 9, "/a"), mount(1, 1, "/"), mount(9, 3, "/a"), mount(3, 1, "/a"), mount(4, 1, "/b")];
        let ids: Vec<_> = stack(&table, Path::new("/a/")).iter().map(|mount| mount.id).collect();
        assert_eq!(ids, [3, 9, 7]);
    }

    #[test]
    fn octal_escapes_are_decoded_and_other_backslashes_kept() {
        assert_eq!(unescaped(br"/a\040b\134c\011"), "/a b\\c\t");
        assert_eq!(unescaped(br"/a\9x\04"), r"/a\9x\04");
    }
}
