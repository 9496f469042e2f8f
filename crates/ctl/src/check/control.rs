//! Finds what would keep the daemon from creating its control socket. Changes nothing.

use std::io::ErrorKind;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, absolute};

use rustix::fs::{Access, access};
use rustix::io::Errno;
use rustix::net::SocketAddrUnix;

use super::Remarks;

/// For a socket on which no daemon answers. The daemon creates `statedir` first, so the socket may be in it.
pub(super) fn look(control: &str, statedir: &str, found: &mut Remarks) {
    let (Ok(path), Ok(statedir)) = (absolute(control), absolute(statedir)) else { return };
    let about = format!("control {}", path.display());
    let directory = path.parent().unwrap_or(Path::new("/"));
    if SocketAddrUnix::new(&path).is_err() {
        return found.error(format!("{about} is too long for a socket: choose a shorter path"));
    }
    match path.symlink_metadata() {
        _ if path == statedir => found.error(format!("{about} is also the statedir: choose another path")),
        Ok(file) if !file.file_type().is_socket() => {
            found.error(format!("{about} exists and is not a socket: remove it, or choose another path"));
        }
        // The daemon may run as another user.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {}
        Err(error) if error.kind() != ErrorKind::NotFound => {
            found.error(format!("{about}: {error}: choose another path"))
        }
        _ if directory == statedir => {}
        _ if !directory.is_dir() => {
            found.error(format!(
                "{about}: the directory {} does not exist: create it, or choose another path",
                directory.display()
            ));
        }
        _ if access(directory, Access::WRITE_OK) == Err(Errno::ROFS) => {
            found.error(format!("{about} is on a read-only file system: choose another path"));
        }
        _ => {}
    }
}
