//! The process that carries one connection between two database servers. It lives as long as that connection, so a
//! restart of the daemon or of the replica helper stops no commit.

use std::io;
use std::net::TcpStream;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode, Stdio};

use hastmon_host::net::stream::StreamKey;
use hastmon_host::net::stream::tunnel::{End, carry};
use hastmon_host::os::process::self_program;
use hastmon_host::os::{heap, sysexits, thread, title};

use crate::ipc::{self, BlockingChannel};

/// The title of this process, which selects it.
pub const TITLE: &str = "hastmon tunnel";

/// Starts the process for a connection to `peer`. The peer's name is only for ps(1).
pub(super) fn start(peer: &str, [local, remote]: [OwnedFd; 2], key: StreamKey, end: End) -> io::Result<()> {
    let (ours, theirs) = ipc::socket_pair()?;
    let ours = BlockingChannel::new(ours);
    ours.send_with(&(key, end), &[local.as_fd(), remote.as_fd()])?;
    let mut command = Command::new(self_program()?);
    command.arg0(TITLE).arg(peer).envs(heap::one_heap_env()).current_dir("/").process_group(0);
    let mut child = command.stdin(theirs).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    thread::spawn("tunnel", move || _ = child.wait())
}

/// Runs until the connection ends. The servers log that.
pub fn main() -> ExitCode {
    title::set_short_name();
    if run().is_ok() { ExitCode::SUCCESS } else { ExitCode::from(sysexits::TEMPFAIL) }
}

fn run() -> io::Result<()> {
    let order = BlockingChannel::new(ipc::take_stdin()?).receive::<(StreamKey, End)>()?;
    let ((key, end), descriptors) = order.ok_or(io::ErrorKind::UnexpectedEof)?;
    let [local, remote] = <[OwnedFd; 2]>::try_from(descriptors).map_err(|_| io::ErrorKind::InvalidInput)?;
    carry(local.into(), TcpStream::from(remote), &key, end)
}
