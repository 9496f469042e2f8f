//! The socket at which a guardian without a daemon is found by the next one: beside its lock, for its own user alone. Connects, and decides nothing.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{Mode, OFlags, fchmod};
use rustix::net::{
    AddressFamily, SocketAddrUnix, SocketFlags, SocketType, accept_with, bind, connect, listen, socket_with,
};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::net::UnixStream;

use crate::file_name::beside;
use crate::ipc::{Channel, watched};
use crate::os::file::open_own;

/// One daemon calls at a time. Others may have died before they were heard.
const CALLERS_THAT_WAIT: i32 = 8;
/// Without descriptors a caller stays in line: it is tried again after this time.
const RETRY: Duration = Duration::from_millis(10);
const FLAGS: SocketFlags = SocketFlags::CLOEXEC.union(SocketFlags::NONBLOCK);

/// The end of the guardian. Its file goes with it.
#[derive(Debug)]
pub(crate) struct Door {
    socket: AsyncFd<OwnedFd>,
    lock: PathBuf,
}

impl Door {
    /// To be called, and dropped, while the lock is held.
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
            // FreeBSD before 14.3. Nobody is heard before it listens.
            fs::set_permissions(&path, Permissions::from_mode(0o600))?;
        }
        listen(&socket, CALLERS_THAT_WAIT)?;
        Ok(Self { socket: watched(socket, Interest::READABLE)?, lock: lock.to_owned() })
    }

    /// The next caller. Cancelling it loses none.
    pub(crate) async fn accept(&self) -> Channel {
        loop {
            let accepted = self.socket.async_io(Interest::READABLE, |socket| Ok(accept_with(socket, FLAGS)?)).await;
            match accepted.and_then(trusted) {
                Ok((channel, _)) => return channel,
                Err(_) => tokio::time::sleep(RETRY).await,
            }
        }
    }
}

impl Drop for Door {
    fn drop(&mut self) {
        remove(&self.lock);
    }
}

/// Calls the guardian that holds this lock, and never waits. Gives its pid as well, where the system tells that.
pub(crate) fn call(lock: &Path) -> io::Result<(Channel, Option<i32>)> {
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
    trusted(socket)
}

/// Removes the socket of a lock that no other process holds.
pub(crate) fn remove(lock: &Path) {
    // As a rule there is none.
    let _ = fs::remove_file(path_beside(lock));
}

fn path_beside(lock: &Path) -> PathBuf {
    beside(lock, "next")
}

fn new_socket() -> io::Result<OwnedFd> {
    Ok(socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, FLAGS, None)?)
}

/// The address of a socket has room for a hundred bytes. Lends `work` a shorter name in the directory of `path`.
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
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// Each side tells the other what to run as root, and the directory may be everybody's.
fn trusted(socket: OwnedFd) -> io::Result<(Channel, Option<i32>)> {
    // The runtime knows how each system is asked.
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
    async fn it_is_private_is_found_under_a_long_name_and_leaves_no_file() {
        for name in ["pid.web".to_string(), "x".repeat(240)] {
            let directory = tempfile::tempdir().unwrap();
            let lock = directory.path().join(name);
            assert!(call(&lock).is_err());
            let door = Door::open(&lock).unwrap();
            assert_eq!(fs::metadata(path_beside(&lock)).unwrap().permissions().mode() & 0o777, 0o600);
            // The caller is gone before it is heard.
            call(&lock).unwrap().0.try_send(&7).unwrap();
            assert_eq!(door.accept().await.receive::<u8>().await.unwrap().unwrap().0, 7);
            drop(door);
            assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
        }
    }
}
