//! Finds the users who can change a stack. Its files run as root on every data node, so such a user is root there.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

const OTHERS_MAY_WRITE: u32 = 0o002;
const GROUP_MAY_WRITE: u32 = 0o020;
/// In a directory with this bit, users can add files, but not replace those of others.
const STICKY: u32 = 0o1000;

/// The fault of a stack that all users can change. `files` may be missing.
pub(super) fn open_to_all(directory: &Path, files: &[PathBuf]) -> Option<String> {
    let mode = |path: &Path| path.metadata().map_or(0, |found| found.mode());
    let own: Vec<PathBuf> =
        [directory].into_iter().chain(files.iter().map(PathBuf::as_path)).flat_map(Path::canonicalize).collect();
    let above = own.iter().flat_map(|path| path.ancestors().skip(1)).filter(|path| mode(path) & STICKY == 0);
    let open = own.iter().map(PathBuf::as_path).chain(above).find(|path| mode(path) & OTHERS_MAY_WRITE != 0)?.display();
    Some(format!("{open} is writable by all users, and hastmon runs the stack's files as root: chmod o-w {open}"))
}

/// The warning about a stack that a user or a group other than root can change.
pub(super) fn open_to_some(directory: &Path, files: &[PathBuf]) -> Option<String> {
    [directory].into_iter().chain(files.iter().map(PathBuf::as_path)).find_map(|path| {
        let found = path.metadata().ok()?;
        let who = match (found.uid(), found.gid()) {
            (0, group) if group != 0 && found.mode() & GROUP_MAY_WRITE != 0 => format!("the group {group}"),
            (0, _) => return None,
            (user, _) => format!("the user {user}"),
        };
        let path = path.display();
        Some(format!(
            "{who} can write {path}, and so act as root on all data nodes. If that is not meant, give it to root"
        ))
    })
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn path_that_all_users_can_write_is_named() {
        let above = tempfile::tempdir().unwrap();
        let (above, stack) = (above.path(), above.path().join("shop"));
        let files = [stack.join("compose.yaml"), stack.join(".env")];
        fs::create_dir(&stack).unwrap();
        fs::write(&files[0], "").unwrap();
        let chmod = |path: &Path, mode| fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
        for (path, mode, is_open) in
            [(&*stack, 0o1777, true), (&*files[0], 0o666, true), (above, 0o777, true), (above, 0o1777, false)]
        {
            chmod(path, mode);
            let found = open_to_all(&stack, &files);
            assert_eq!(found.is_some_and(|why| why.ends_with(&format!("o-w {}", path.display()))), is_open, "{path:?}");
            chmod(path, 0o755);
            assert_eq!(open_to_all(&stack, &files), None);
        }
    }
}
