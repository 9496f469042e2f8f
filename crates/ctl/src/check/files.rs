//! Checks the files that a configuration refers to on this node: the scripts and the state directory. Changes nothing.

use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use hastmon_core::config::Resource;
use hastmon_host::os::filesystem;
use hastmon_host::script::file::ScriptFile;
use hastmon_host::store;

use super::{OTHERS_MAY_WRITE, Remarks, services};

/// The mode bits for execute permission.
const MAY_RUN: u32 = 0o111;
/// The mode bit for write access by the group.
const GROUP_MAY_WRITE: u32 = 0o020;

/// Checks the permissions and the file system of the state directory.
pub(super) fn check_statedir(path: &Path, found: &mut Remarks) {
    let shown = path.display();
    match fs::metadata(path) {
        Ok(file) if !file.is_dir() => return found.error(format!("statedir {shown} is not a directory")),
        Ok(file) if file.permissions().mode() & OTHERS_MAY_WRITE != 0 => {
            found.error(format!("statedir {shown} is writable by all users: chmod 700 {shown}"));
        }
        Ok(file) if file.permissions().mode() & GROUP_MAY_WRITE != 0 => {
            found.error(format!("statedir {shown} is writable by its group, so hastmon refuses it: chmod 700 {shown}"));
        }
        Ok(_) => {
            if let Err(error) = store::check_lock(path) {
                found.error(error.to_string());
            }
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            if path.is_symlink() {
                return found.error(format!(
                    "statedir {shown} is a link to a directory that does not exist: create that directory"
                ));
            }
            // The daemon creates only the last component of a missing path.
            if !std::path::absolute(path).is_ok_and(|path| path.parent().is_some_and(Path::is_dir)) {
                return found.error(format!("statedir {shown}: its parent directory does not exist"));
            }
        }
        Err(error) => return found.error(format!("statedir {shown}: {error}")),
    }
    // Check the file system of the directory, or of its nearest existing ancestor.
    let Some(Ok(system)) = path.ancestors().find(|path| path.exists()).map(filesystem::of) else { return };
    if system.is_memory {
        found.warning(format!(
            "statedir {shown} is in memory (tmpfs), so votes and pauses are lost when this host reboots: set \
             `statedir` to a directory on a disk"
        ));
    }
    if system.is_of_container {
        found.warning(format!(
            "statedir {shown} is in the container, so votes and pauses are lost when the container is removed: mount \
             a volume there"
        ));
    }
    if system.is_read_only {
        found.error(format!(
            "statedir {shown} is on a file system that is mounted read-only: no vote can be recorded there"
        ));
    }
    if system.is_full {
        found.error(format!("statedir {shown} is on a full file system: no vote can be recorded there"));
    }
}

/// Checks one script of a resource. `keyword`: the parameter that names it. `line`: the location prefix for messages.
pub(super) fn check_script(resource: &Resource, (keyword, path): (&str, &str), line: &str, found: &mut Remarks) {
    let subject = format!("{line}{}: {keyword} {path}", resource.name);
    let mode = |file: &Metadata| file.permissions().mode();
    match fs::metadata(path) {
        Err(error) => return found.error(format!("{subject}: {error}")),
        Ok(file) if !file.is_file() => return found.error(format!("{subject} is not a file")),
        Ok(file) if mode(&file) & MAY_RUN == 0 => {
            found.error(format!("{subject} is not executable: chmod +x {path}"));
        }
        Ok(file) if mode(&file) & OTHERS_MAY_WRITE != 0 => {
            found.error(format!("{subject} is writable by all users, and hastmon runs it: chmod go-w {path}"));
        }
        Ok(_) => {}
    }
    if filesystem::of(Path::new(path)).is_ok_and(|system| system.is_noexec) {
        found.error(format!("{subject} is on a file system that is mounted noexec: nothing on it can be run"));
    }
    // An unreadable file is not an error: a binary can be run without read permission.
    let Ok(script) = ScriptFile::read(Path::new(path)) else { return };
    if let Some(fault) = script.fault() {
        found.error(format!("{subject}: {fault}"));
    }
    if keyword == "exec" {
        for (unit, by) in services::started_twice(Path::new("/"), path, &script.text()) {
            found.warning(format!(
                "{line}{}: {unit} is also started by systemd at each boot, on every node (by {by}). On each node, \
                 run: systemctl disable {unit}",
                resource.name
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn world_writable_state_directory_is_reported_with_the_fix() {
        let dir = tempfile::tempdir().unwrap();
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o777)).unwrap();
        let mut found = Remarks::default();
        check_statedir(dir.path(), &mut found);
        let remedy = format!(": chmod 700 {}", dir.path().display());
        assert!(found.errors.iter().any(|error| error.text.ends_with(&remedy)), "{:?}", found.errors);
    }
}
