//! The adoption socket, through which the next daemon finds a worker that has lost its daemon. It lies beside the
//! worker's lock, and only the same user may connect.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hastmon_host::os::file::open_own;
use hastmon_host::store::file_name::beside;
use rustix::fs::{Mode, OFlags, fchmod};
use rustix::net::{
    AddressFamily, SocketAddrUnix, SocketFlags, SocketType, accept_with, bind, connect, listen, socket_with,
};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::net::UnixStream;

use crate::ipc::{Channel, watched};

/// The listen backlog. Only one daemon connects at a time, but earlier ones may have died before they were accepted.
const LISTEN_BACKLOG: i32 = 8;
/// The retry delay when `accept` fails for lack of descriptors. The connection stays queued.
const RETRY_DELAY: Duration = Duration::from_millis(10);
const FLAGS: SocketFlags = SocketFlags::CLOEXEC.union(SocketFlags::NONBLOCK);

/// The worker's listening end. Dropping it removes its file.
#[derive(Debug)]
pub(crate) struct AdoptionSocket {
    socket: AsyncFd<OwnedFd>,
    lock: PathBuf,
}

impl AdoptionSocket {
    /// Creates the socket. Call this, and drop the result, while the lock is held.
    pub(crate) fn open(lock: &Path) -> io::Result<Self> {
        remove(lock);
        let (socket, path) = (new_socket()?, path_beside(lock));
        let has_mode = fchmod(&socket, Mode::RUSR | Mode::WUSR).is_ok();
        match SocketAddrUnix::new(&path) {
            Ok(address) => bind(&socket, &address)?,
            Err(_) => by_short_name(&path, |short| {
                bind(&socket, &SocketAddrUnix::new(short)?)?;
                fs::rename(short, &path)
            })?,
        }
        if !has_mode {
            // Needed on FreeBSD before 14.3. There is no race, because connections are refused until `listen`.
            fs::set_permissions(&path, Permissions::from_mode(0o600))?;
        }
        listen(&socket, LISTEN_BACKLOG)?;
        Ok(Self { socket: watched(socket, Interest::READABLE)?, lock: lock.to_owned() })
    }

    /// Accepts the next connection. Cancel safe.
    pub(crate) async fn accept(&self) -> Channel {
        loop {
            let accepted = self.socket.async_io(Interest::READABLE, |socket| Ok(accept_with(socket, FLAGS)?)).await;
            match accepted.and_then(verify_peer) {
                Ok((channel, _)) => return channel,
                Err(_) => tokio::time::sleep(RETRY_DELAY).await,
            }
        }
    }
}

impl Drop for AdoptionSocket {
    fn drop(&mut self) {
        remove(&self.lock);
    }
}

/// Connects to the worker that holds `lock`, without blocking. Also returns its pid, if the system reports it.
pub(crate) fn connect_to_worker(lock: &Path) -> io::Result<(Channel, Option<i32>)> {
    let (socket, path) = (new_socket()?, path_beside(lock));
    let call_at = |path: &Path| io::Result::Ok(connect(&socket, &SocketAddrUnix::new(path)?)?);
    if cfg!(target_os = "linux") {
        let file = open_own(&path, OFlags::PATH)?;
        call_at(&name_of(&file))?;
    } else if SocketAddrUnix::new(&path).is_ok() {
        call_at(&path)?;
    } else {
        by_short_name(&path, |short| fs::hard_link(&path, short).and_then(|()| call_at(short)))?;
    }
    verify_peer(socket)
}

/// Removes the socket of a lock that no other process holds.
pub(crate) fn remove(lock: &Path) {
    // Usually there is no such file.
    let _ = fs::remove_file(path_beside(lock));
}

fn path_beside(lock: &Path) -> PathBuf {
    beside(lock, "next")
}

fn new_socket() -> io::Result<OwnedFd> {
    Ok(socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, FLAGS, None)?)
}

/// Passes `work` a shorter name in the directory of `path`. A socket address is limited to about a hundred bytes.
fn by_short_name(path: &Path, work: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
    let parent = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
    let directory = File::open(parent)?;
    let place = if cfg!(target_os = "linux") { name_of(&directory) } else { parent.to_owned() };
    let short = place.join(format!(".hastmon~{}", std::process::id()));
    let _ = fs::remove_file(&short);
    let done = work(&short);
    let _ = fs::remove_file(&short);
    done
}

/// A short name of an open file, on Linux.
fn name_of(file: &File) -> PathBuf {
    hastmon_sys::proc::own_descriptor(file.as_raw_fd())
}

/// Checks that the other side is the same user. Each side tells the other what to run as root, and the directory may be
/// world-writable.
fn verify_peer(socket: OwnedFd) -> io::Result<(Channel, Option<i32>)> {
    // Use the runtime, which knows how to get the credentials on each system.
    let socket = UnixStream::from_std(socket.into())?;
    let peer = socket.peer_cred()?;
    if peer.uid() != rustix::process::geteuid().as_raw() {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    Ok((Channel::new(socket.into_std()?.into())?, peer.pid()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn socket_is_private_works_with_a_long_name_and_leaves_no_file() {
        for name in ["pid.web".to_string(), "x".repeat(240)] {
            let directory = tempfile::tempdir().unwrap();
            let lock = directory.path().join(name);
            assert!(connect_to_worker(&lock).is_err());
            let listener = AdoptionSocket::open(&lock).unwrap();
            assert_eq!(fs::metadata(path_beside(&lock)).unwrap().permissions().mode() & 0o777, 0o600);
            // The client disconnects before it is accepted.
            connect_to_worker(&lock).unwrap().0.try_send(&7).unwrap();
            assert_eq!(listener.accept().await.receive::<u8>().await.unwrap().unwrap().0, 7);
            drop(listener);
            assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
        }
    }
}
