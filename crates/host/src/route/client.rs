//! Runs the program that talks to a provider.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use hastmon_core::route::Fault;
use hastmon_sys::program::{find, own_path_then};

/// Searched after `PATH`, which a service manager keeps short.
const DIRECTORIES: &str = "/usr/local/bin:/usr/bin:/bin:/snap/bin";

/// An installed program.
#[derive(Clone, Copy)]
pub(super) struct Client {
    pub(super) program: &'static str,
    /// The Debian package that has it.
    pub(super) package: &'static str,
}

/// The result of a program that has run.
pub(super) struct Ended {
    /// `None` after a signal.
    pub(super) code: Option<i32>,
    pub(super) output: String,
    /// The last line of the error output, or else the exit status.
    pub(super) error: String,
}

impl Client {
    pub(super) fn path(self) -> Result<PathBuf, String> {
        let found = find(own_path_then(DIRECTORIES), self.program, |file| file.is_absolute() && file.is_file());
        found.ok_or_else(|| format!("{} is not installed: install the package {}", self.program, self.package))
    }

    pub(super) fn command(self) -> Result<Command, Fault> {
        self.path().map(Command::new).map_err(Fault::denied)
    }
}

/// Runs a program with `input`, which is the place for secrets. The daemon limits the time of the whole call.
pub(super) fn run(command: &mut Command, input: &str) -> Result<Ended, Fault> {
    let program = Path::new(command.get_program()).display().to_string();
    let failed = |error| Fault::unavailable(format!("cannot run {program}: {error}"));
    let command = command.env("LC_ALL", "C").stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(failed)?;
    // The input fits into the pipe. If the program does not read it, its exit status decides.
    let _ = child.stdin.take().map(|mut stdin| stdin.write_all(input.as_bytes()));
    let ended = child.wait_with_output().map_err(failed)?;
    let errors = String::from_utf8_lossy(&ended.stderr);
    let error = errors.lines().map(str::trim).rfind(|line| !line.is_empty());
    Ok(Ended {
        code: ended.status.code(),
        output: String::from_utf8_lossy(&ended.stdout).into_owned(),
        error: error.map_or_else(|| format!("{program} ended with {}", ended.status), str::to_owned),
    })
}
