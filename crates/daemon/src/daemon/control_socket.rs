//! The control socket. It is created for its owner alone, taken over only from a dead daemon, and removed at exit.

use std::fs::Permissions;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use hastmon_host::os::sysexits;
use hastmon_sys::files;
use rustix::fs::{Mode, fchmod};
use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType, bind, connect, listen, socket_with};
use tokio::net::UnixListener;

/// The listen backlog, the same as Tokio's default. The system may have a lower limit (`somaxconn`).
const LISTEN_BACKLOG: i32 = 1024;

/// Why the control socket cannot be created.
#[derive(Debug, thiserror::Error)]
pub(super) enum ControlError {
    /// Another process is listening on the socket.
    #[error("Another daemon answers on the control socket {}. Is hastmon running already, with another pidfile?", .0.display())]
    InUse(PathBuf),
    /// The path exists and is not a socket.
    #[error("{} exists and is not a socket; remove it, or set `control` to another path", .0.display())]
    NotASocket(PathBuf),
    /// A system call failed.
    #[error("Cannot create the control socket {}: {source}. Does its directory exist, and may hastmon write there?", path.display())]
    Io {
        /// The path of the socket.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
}

impl ControlError {
    /// The daemon's exit code for this error.
    pub(super) const fn exit_code(&self) -> u8 {
        match self {
            Self::InUse(_) => sysexits::TEMPFAIL,
            Self::NotASocket(_) | Self::Io { .. } => sysexits::UNAVAILABLE,
        }
    }
}

/// The bound control socket. Dropping it removes its file.
#[derive(Debug)]
pub(super) struct ControlSocket {
    pub(super) listener: UnixListener,
    pub(super) path: PathBuf,
    /// The device and inode of the file, so that another process's socket is never removed.
    identity: (u64, u64),
}

impl ControlSocket {
    /// Binds to `path`.
    ///
    /// # Errors
    /// See [`ControlError`].
    pub(super) fn bind(path: &str) -> Result<Self, ControlError> {
        let path = std::path::absolute(path).map_err(|source| ControlError::Io { path: path.into(), source })?;
        let failed = |source| ControlError::Io { path: path.clone(), source };
        // hastmonctl waits for a restart only while a socket exists, so a dead daemon's is replaced in one step. A path
        // of the greatest length leaves no room for a second name.
        let beside = files::sibling(&path, "", "~");
        let first = if is_stale(&path)? && SocketAddrUnix::new(&beside).is_ok() { &beside } else { &path };
        if is_stale(first)? {
            std::fs::remove_file(first).map_err(failed)?;
        }
        let listener = listen_privately(first).map_err(failed)?;
        std::fs::rename(first, &path).map_err(failed)?;
        let identity = identity_of(&path).map_err(failed)?;
        Ok(Self { listener, path, identity })
    }

    /// Whether `path` refers to this socket, however it is spelled.
    pub(super) fn is_at(&self, path: &str) -> bool {
        identity_of(Path::new(path)).is_ok_and(|identity| identity == self.identity)
    }

    /// Binds a new socket at the same path if this one's file is gone.
    ///
    /// # Errors
    /// See [`ControlError`].
    pub(super) fn rebind_if_missing(&self) -> Result<Option<Self>, ControlError> {
        let path = self.path.to_string_lossy();
        if self.is_at(&path) {
            return Ok(None);
        }
        // If this fails, `bind` reports the reason.
        let _ = self.path.parent().map(std::fs::create_dir_all);
        Self::bind(&path).map(Some)
    }

    /// Removes the socket's file. Existing connections stay open.
    pub(super) fn unlink(&self) {
        if identity_of(&self.path).is_ok_and(|identity| identity == self.identity) {
            // At exit there is nobody left to report an error to.
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

impl Drop for ControlSocket {
    fn drop(&mut self) {
        self.unlink();
    }
}

fn identity_of(path: &Path) -> io::Result<(u64, u64)> {
    let file = std::fs::symlink_metadata(path)?;
    Ok((file.dev(), file.ino()))
}

/// Whether the path has the socket of a dead daemon, or else nothing.
fn is_stale(path: &Path) -> Result<bool, ControlError> {
    let failed = |source| ControlError::Io { path: path.to_path_buf(), source };
    match std::fs::symlink_metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(failed(error)),
        Ok(file) if !file.file_type().is_socket() => Err(ControlError::NotASocket(path.to_path_buf())),
        Ok(_) => match try_connect(path) {
            Err(Errno::CONNREFUSED) => Ok(true),
            // A full backlog also means that a process is listening.
            Ok(()) | Err(Errno::AGAIN) => Err(ControlError::InUse(path.to_path_buf())),
            Err(error) => Err(failed(error.into())),
        },
    }
}

/// Listens on a socket that only the owner may connect to. The file takes its mode from the socket. The umask cannot be
/// used, because it also applies to what other threads create at that moment. `bind` does not follow a link in the last
/// path component, and fails if the path exists.
fn listen_privately(path: &Path) -> io::Result<UnixListener> {
    let socket = new_socket()?;
    let has_mode = fchmod(&socket, Mode::RUSR | Mode::WUSR);
    bind(&socket, &SocketAddrUnix::new(path)?)?;
    if has_mode.is_err() {
        // Needed on FreeBSD before 14.3. There is no race, because connections are refused until `listen`.
        std::fs::set_permissions(path, Permissions::from_mode(0o600))?;
    }
    listen(&socket, LISTEN_BACKLOG)?;
    UnixListener::from_std(socket.into())
}

fn new_socket() -> Result<OwnedFd, Errno> {
    socket_with(AddressFamily::UNIX, SocketType::STREAM, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK, None)
}

/// Tries to connect to a socket, without blocking on a stuck owner.
fn try_connect(path: &Path) -> Result<(), Errno> {
    connect(&new_socket()?, &SocketAddrUnix::new(path)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn in_runtime<T>(work: impl FnOnce() -> T) -> T {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let _guard = runtime.enter();
        work()
    }

    fn bind_control(path: &Path) -> Result<ControlSocket, ControlError> {
        ControlSocket::bind(path.to_str().unwrap())
    }

    #[test]
    fn socket_is_private_to_its_owner_and_removed_on_drop() {
        in_runtime(|| {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("ctl");
            let socket = bind_control(&path).unwrap();
            assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
            drop(socket);
            assert!(!path.exists());
        });
    }

    #[test]
    fn missing_socket_file_is_recreated_and_not_removed_by_the_old_socket() {
        in_runtime(|| {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("run/ctl");
            std::fs::create_dir(dir.path().join("run")).unwrap();
            let old = bind_control(&path).unwrap();
            assert!(old.rebind_if_missing().unwrap().is_none());
            std::fs::remove_dir_all(dir.path().join("run")).unwrap();
            let new = old.rebind_if_missing().unwrap().unwrap();
            drop(old);
            assert!(new.is_at(path.to_str().unwrap()));
        });
    }

    #[test]
    fn stale_socket_is_replaced_but_a_live_one_is_not() {
        in_runtime(|| {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("ctl");
            drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
            let socket = bind_control(&path).unwrap();
            assert!(matches!(bind_control(&path), Err(ControlError::InUse(_))));
            drop(socket);
        });
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn stale_socket_is_replaced_without_a_time_in_which_there_is_none() {
        use rustix::fs::inotify::{CreateFlags, WatchFlags, add_watch, init};
        in_runtime(|| {
            let (dir, deletions) = (tempfile::tempdir().unwrap(), init(CreateFlags::NONBLOCK).unwrap());
            let path = dir.path().join("ctl");
            drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
            add_watch(&deletions, dir.path(), WatchFlags::DELETE).unwrap();
            let _socket = bind_control(&path).unwrap();
            assert_eq!(rustix::io::read(&deletions, &mut [0; 512]), Err(Errno::AGAIN));
            assert_eq!((try_connect(&path), std::fs::read_dir(dir.path()).unwrap().count()), (Ok(()), 1));
        });
    }

    #[test]
    fn stuck_owner_with_a_full_backlog_counts_as_alive() {
        in_runtime(|| {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("ctl");
            let stuck = socket_with(AddressFamily::UNIX, SocketType::STREAM, SocketFlags::CLOEXEC, None).unwrap();
            bind(&stuck, &SocketAddrUnix::new(&path).unwrap()).unwrap();
            listen(&stuck, 0).unwrap();
            for _ in 0..3 {
                assert!(matches!(bind_control(&path), Err(ControlError::InUse(_))));
            }
        });
    }

    #[test]
    fn a_file_or_a_link_in_its_place_is_left_alone() {
        in_runtime(|| {
            let dir = tempfile::tempdir().unwrap();
            let (path, target) = (dir.path().join("ctl"), dir.path().join("target"));
            std::fs::write(&target, "precious").unwrap();
            std::os::unix::fs::symlink(&target, &path).unwrap();
            assert!(matches!(bind_control(&path), Err(ControlError::NotASocket(_))));
            assert!(matches!(bind_control(&target), Err(ControlError::NotASocket(_))));
            assert_eq!(std::fs::read_to_string(&target).unwrap(), "precious");
        });
    }
}
