//! A package manager at work.

use std::fs;
use std::io::Read as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};

const DPKG: &str = "var/lib/dpkg";

/// A process that holds the lock of apt until its standard input is closed.
#[expect(clippy::unwrap_used, reason = "a failure fails the test")]
pub fn lock(root: &Path, status: &str) -> Child {
    fs::create_dir_all(root.join(DPKG).join("updates")).unwrap();
    fs::write(root.join(DPKG).join("status"), format!("Package: app\nStatus: install ok {status}\n")).unwrap();
    let script = "import fcntl, sys; f = open(sys.argv[1], 'w'); fcntl.lockf(f, fcntl.LOCK_EX); print(flush=True); sys.stdin.read()";
    let mut command = Command::new("python3");
    command.args(["-c", script]).arg(root.join(DPKG).join("lock-frontend"));
    let mut holder = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    holder.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    holder
}
