//! Runs commands for tests and captures their output.

use std::io::Read;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus, Stdio};
use std::sync::mpsc;

use crate::time::{remember, timeout, wait_some};

/// The exit code and output of a command.
#[derive(Clone, Debug)]
pub struct Output {
    /// The exit code, or 128 plus the signal number if a signal terminated the command.
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

/// Runs a command with empty input until it has exited and its output is closed. Panics on timeout.
pub fn run(command: &mut Command) -> Output {
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    // A process just forked by another test may still hold a freshly copied program open for writing.
    let mut child = wait_some("the program may be run", || match command.spawn() {
        Err(error) if error.kind() == std::io::ErrorKind::ExecutableFileBusy => None,
        begun => Some(begun.unwrap_or_else(|error| panic!("{command:?}: {error}"))),
    });
    let stdout = read_all(child.stdout.take().unwrap());
    let stderr = read_all(child.stderr.take().unwrap());
    let (Ok(stdout), Ok(stderr)) = (stdout.recv_timeout(timeout()), stderr.recv_timeout(timeout())) else {
        let _ = child.kill();
        panic!("{command:?} has not ended, or something that it has left behind holds its output open");
    };
    remember(&stdout);
    Output { code: exit_code(child.wait().unwrap()), stdout, stderr }
}

fn read_all(mut pipe: impl Read + Send + 'static) -> mpsc::Receiver<String> {
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || {
        let mut bytes = Vec::new();
        let _ = pipe.read_to_end(&mut bytes);
        let _ = sender.send(String::from_utf8_lossy(&bytes).into_owned());
    });
    receiver
}

/// The exit code, or 128 plus the signal number.
pub fn exit_code(status: ExitStatus) -> i32 {
    status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0))
}

/// Wraps a command in another one, keeping its environment.
pub fn wrap_command(wrapper: &[&str], command: Command) -> Command {
    let Some((first, rest)) = wrapper.split_first() else { return command };
    let mut whole = Command::new(first);
    whole.args(rest).arg(command.get_program()).args(command.get_args()).stdin(Stdio::null());
    whole.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
    whole
}
