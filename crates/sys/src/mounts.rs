//! The kernel's mount table. Reading it touches no disk and no server.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// One mount.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mount {
    /// The mount id.
    pub id: u64,
    /// The id of the mount that this one is mounted on.
    pub parent: u64,
    /// Major and minor number of the disk. Major 0: no disk, or a file system that has several.
    pub disk: (u32, u32),
    /// The directory of the file system that is visible here: `/`, except for bind mounts.
    pub root: PathBuf,
    /// The mount point.
    pub directory: PathBuf,
    /// The type of the file system, such as `ext4`.
    pub kind: String,
    /// The source, as it was given to `mount`.
    pub source: String,
    /// The options of the file system, which all its mounts share.
    pub options: String,
    /// Whether writes fail, by request or after an error.
    pub read_only: bool,
}

/// All mounts that this process sees.
///
/// # Errors
/// If the host lacks the /proc of Linux.
pub fn table() -> io::Result<Vec<Mount>> {
    table_of("self")
}

/// All mounts that a process sees.
///
/// # Errors
/// If the process has exited.
pub fn table_of(process: impl std::fmt::Display) -> io::Result<Vec<Mount>> {
    let table = fs::read(crate::proc::path(process, "mountinfo"))?;
    Ok(table.split(|byte| *byte == b'\n').filter_map(read_line).collect())
}

/// Parses a mountinfo line: `36 35 98:0 /root /directory rw,noatime master:1 - ext4 /dev/sda1 rw`, with any number of
/// optional fields before the dash.
fn read_line(line: &[u8]) -> Option<Mount> {
    let text = |field: &[u8]| unescaped(field).to_string_lossy().into_owned();
    let mut fields = line.split(|byte| *byte == b' ');
    let id = text(fields.next()?).parse().ok()?;
    let parent = text(fields.next()?).parse().ok()?;
    let disk = text(fields.next()?);
    let (major, minor) = disk.split_once(':')?;
    let disk = (major.parse().ok()?, minor.parse().ok()?);
    let root = unescaped(fields.next()?).into();
    let directory = unescaped(fields.next()?).into();
    let options = text(fields.next()?);
    fields.find(|field| *field == b"-")?;
    let (kind, source) = (text(fields.next()?), text(fields.next()?));
    let of_all = fields.next().map(text).unwrap_or_default();
    let read_only = has_option(&options, &["ro"]) || has_option(&of_all, &["ro", "emergency_ro", "shutdown"]);
    Some(Mount { id, parent, disk, root, directory, kind, source, options: of_all, read_only })
}

/// The mounts on a directory, lowest first and the visible one last.
///
/// While something is mounted there, only its parent directories are resolved, because accessing the directory itself
/// could hang.
pub fn stack(table: &[Mount], directory: &Path) -> Vec<Mount> {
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
pub fn subtree(table: &[Mount], top: &Mount) -> Vec<Mount> {
    let (mut tree, mut next) = (vec![top.clone()], 0);
    // The table may change while it is read, so a cycle is not ruled out.
    while let Some(parent) = tree.get(next).map(|mount| mount.id).filter(|_| next < table.len()) {
        tree.extend(table.iter().filter(|mount| mount.parent == parent && mount.id != parent).cloned());
        next += 1;
    }
    tree
}

/// The mount of a tree to unmount first: one with nothing inside it that no other mount hides.
pub fn innermost<'a>(tree: &'a [Mount], top: &'a Mount) -> &'a Mount {
    let child = |parent: &&'a Mount| {
        let children = tree.iter().filter(|mount| mount.parent == parent.id && mount.id != parent.id);
        children.min_by_key(|mount| mount.directory.as_os_str().len())
    };
    std::iter::successors(Some(top), child).take(tree.len()).last().unwrap_or(top)
}

/// Decodes a field of the mount table or of fstab, where blanks and backslashes are octal escapes such as `\040`.
pub fn unescaped(field: &[u8]) -> OsString {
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
pub fn has_option(options: &str, wanted: &[&str]) -> bool {
    options.split(',').any(|option| wanted.contains(&option.trim()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mount(id: u64, parent: u64, directory: &str) -> Mount {
        let (root, directory) = (PathBuf::from("/"), PathBuf::from(directory));
        let (kind, source) = ("ext4".to_owned(), "/dev/sda1".to_owned());
        Mount { id, parent, disk: (8, 1), root, directory, kind, source, options: String::new(), read_only: false }
    }

    #[test]
    fn mountinfo_line_is_parsed_with_escapes_and_optional_fields() {
        let line =
            br"36 35 98:5 / /srv/my\040www rw,noatime shared:1 master:2 - ext4 /dev/vg0/www rw,errors=remount-ro";
        let mount = read_line(line).unwrap();
        assert_eq!((mount.id, mount.parent, mount.disk), (36, 35, (98, 5)));
        assert_eq!(mount.directory, Path::new("/srv/my www"));
        assert_eq!((&*mount.kind, &*mount.source, mount.read_only), ("ext4", "/dev/vg0/www", false));
        assert_eq!(read_line(b"36 35 98:5 / /srv rw"), None);
        assert_eq!(read_line(b""), None);
    }

    #[test]
    fn read_only_after_error_is_detected_in_each_form() {
        for (options, expected) in
            [("ro", true), ("rw,emergency_ro", true), ("rw,shutdown", true), ("rw,errors=remount-ro", false)]
        {
            let line = format!("36 35 8:1 / /srv rw - ext4 /dev/sda1 {options}");
            assert_eq!(read_line(line.as_bytes()).unwrap().read_only, expected, "{options}");
        }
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
