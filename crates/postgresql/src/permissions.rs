//! Finds files that the server's user cannot use as a restart or a clone would, and corrects modes. Call this as that
//! user.

use std::fs::{self, Metadata, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use hastmon_sys::files::behind_link;
use rustix::fs::{Access, AtFlags, CWD, accessat};
use rustix::io::Errno;

use super::files;
use super::instance::Instance;

/// The files of a tablespace are this deep in the data directory.
const MAX_DEPTH: u32 = 5;

pub(super) fn is_denied(path: &Path, access: Access) -> bool {
    matches!(accessat(CWD, path, access, AtFlags::EACCESS), Err(Errno::ACCESS | Errno::PERM | Errno::ROFS))
}

/// Changes the mode of a file that was `found` with another one, and logs that.
pub(super) fn set_mode(path: &Path, found: &Metadata, mode: u32) -> Result<(), String> {
    let (old, new) = (found.mode() & 0o7777, mode & 0o7777);
    fs::set_permissions(path, Permissions::from_mode(new)).map_err(files::cannot("set the permissions of", path))?;
    let _ = writeln!(io::stderr(), "changed the mode of {} from {old:04o} to {new:04o}", path.display());
    Ok(())
}

/// Makes a TLS key in the data directory private. The server accepts a key that its group can read only if it belongs
/// to root, and a copy of such a key belongs to the server's user.
pub(super) fn protect_key(instance: &Instance) -> Result<(), String> {
    let key = behind_link(&instance.data.join(instance.configured("ssl_key_file")?));
    match key.symlink_metadata() {
        Ok(found) if found.is_file() && found.uid() == instance.account.uid && found.mode() & 0o077 != 0 => {
            if key.starts_with(&instance.data) { set_mode(&key, &found, found.mode() & 0o700) } else { Ok(()) }
        }
        _ => Ok(()),
    }
}

/// Fails with the first file that the user cannot use. `start_conf` is Debian's file, if it must be changed.
pub(super) fn check(instance: &Instance, start_conf: Option<PathBuf>) -> Result<(), String> {
    let user = &instance.account.name;
    let denied = |verb: &str, path: &Path, effect: &str| {
        let path = path.display();
        Err(format!(
            "the user {user} cannot {verb} {path}, so {effect}: correct its owner or mode (chown {user} {path})"
        ))
    };
    let hba_file = PathBuf::from(instance.configured("hba_file")?);
    for path in [&hba_file].into_iter().chain(&start_conf).map(|path| behind_link(path)) {
        if let Some(directory) = path.parent().filter(|directory| is_denied(directory, Access::WRITE_OK)) {
            return denied("write to", directory, &format!("hastmon cannot edit {}", files::name(&path)));
        }
    }
    let mut needed = vec![hba_file];
    if instance.configured("ssl")? == "on" {
        for setting in ["ssl_cert_file", "ssl_key_file"] {
            needed.push(instance.data.join(instance.configured(setting)?));
        }
    }
    if let Some(path) = needed.iter().find(|path| is_denied(path, Access::READ_OK) || !path.exists()) {
        return denied("read", path, "the server would not start again");
    }
    unreadable(&instance.data, MAX_DEPTH).map_or(Ok(()), |path| denied("read", &path, "every clone fails"))
}

/// Searches what `pg_basebackup` reads. It follows only the links to tablespaces, and reads only their `PG_` directories.
fn unreadable(directory: &Path, depth: u32) -> Option<PathBuf> {
    let is_tablespace = directory.parent().is_some_and(|parent| parent.ends_with("pg_tblspc"));
    fs::read_dir(directory).ok()?.flatten().find_map(|entry| {
        let (path, kind) = (entry.path(), entry.file_type().ok()?);
        let is_directory = kind.is_dir() || directory.ends_with("pg_tblspc");
        if !(is_directory || kind.is_file()) || (is_tablespace && !files::name(&path).starts_with("PG_")) {
            None
        } else if is_denied(&path, Access::READ_OK) {
            Some(path)
        } else {
            unreadable(&path, depth.checked_sub(1).filter(|_| is_directory && !path.ends_with("pg_wal"))?)
        }
    })
}
