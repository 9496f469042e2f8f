//! Copies one large file with rsync, which sends only the blocks that differ, and so also resumes. rsync never sees a
//! path in a tree: it reads a descriptor that hastmon has opened, and writes in a private directory.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::process::{Command, Stdio};

use hastmon_sys::program::{PATH, last_lines};

use crate::directory::engine::dir::Dir;
use crate::directory::engine::wire::Link;

const SOURCE: &str = "/proc/self/fd/3";
/// The remote shell for rsync, in place of ssh. It sends the command line for the other side over the stream, and then
/// connects rsync's input and output to that stream.
const REMOTE_SHELL: &str = r#"sh -c 'echo "$*" >&3; exec 4<&0 2>/dev/null; cat <&4 >&3 & exec cat <&3'"#;

/// Builds the command for rsync. `start` has the shell's redirections and the first options. The other options follow
/// it, because rsync would count an option twice that comes before `--server`.
fn command(start: &str, link: &Link, is_sparse: bool) -> io::Result<Command> {
    let mut command = Command::new("/bin/sh");
    command.env_clear().env("PATH", PATH).args(["-c", &format!(r#"exec rsync {start} "$@""#), "sh"]);
    command.args(["--copy-links", "--ignore-times", "--inplace", "--timeout=600"]);
    // Without compression, holes would cross the network as zeros.
    command.args(is_sparse.then_some("-Sz"));
    command.stdin(OwnedFd::from(link.socket.try_clone()?)).stderr(Stdio::piped());
    Ok(command)
}

fn run(command: &mut Command) -> io::Result<()> {
    let ended = command.output()?;
    if ended.status.success() {
        return Ok(());
    }
    let errors = String::from_utf8_lossy(&ended.stderr);
    Err(io::Error::other(format!("rsync failed ({}): {}", ended.status, last_lines(&errors))))
}

/// Runs rsync's sending side for `file`. The standby's command line is not trusted: only the letters that name its
/// rsync's capabilities are taken from it.
pub(super) fn send(link: &mut Link, file: &File, is_sparse: bool) -> io::Result<()> {
    link.reply(&())?;
    io::Write::flush(&mut link.output)?;
    // rsync's own data follows the line at once, so nothing may be read ahead.
    link.input = io::BufReader::with_capacity(1, link.socket.try_clone()?);
    let line = String::from_utf8_lossy(&link.line()?).into_owned();
    let letters = line.split_once("e.").unwrap_or_default().1.chars().take_while(char::is_ascii_alphabetic);
    let capabilities = format!("-e.{}", String::from_iter(letters));
    let mut command = command("3<&1 1>&0 --server --sender", link, is_sparse)?;
    run(command.args([&capabilities, ".", SOURCE]).stdout(file.try_clone()?))
}

/// Updates the file `name` in place.
pub(super) fn receive(link: &Link, private: &Dir, name: &[u8], is_sparse: bool) -> io::Result<()> {
    let mut command = command("3<&0 </dev/null", link, is_sparse)?;
    command.args(["--blocking-io", "--rsh", REMOTE_SHELL, &format!("primary:{SOURCE}")]).arg(OsStr::from_bytes(name));
    run(command.current_dir(private.path(b".")).stdout(Stdio::null()))
}
