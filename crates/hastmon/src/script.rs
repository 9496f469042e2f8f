//! One call of a script, whoever makes it: its command and environment, what it prints, and how it has ended. Decides neither when it is called nor for how
//! long.

pub(crate) mod file;
pub(crate) mod output;

use std::io;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use hastmon_core::config::Program;
use hastmon_core::hooks::Exit;
use hastmon_core::types::Role;
use rustix::io::Errno;
use tokio::process::Command;

use self::file::ScriptFile;
use crate::parts;

/// The script of a resource with its environment, without arguments: in a process group of its own, with nothing to read.
///
/// # Errors
/// This program cannot be started again, which handles the parts of a resource.
pub(crate) fn prepare(
    (exec, name): (&Program, &str),
    node: &str,
    role: Role,
    (event, limit): (&str, Duration),
    reason: &str,
) -> io::Result<Command> {
    let mut command = match exec {
        Program::Script(path) => Command::new(path),
        Program::Parts(parts) => parts::command(parts)?.into(),
    };
    command
        .env("HASTMON_RESOURCE", name)
        .env("HASTMON_ROLE", role.as_str())
        .env(parts::NODE, node)
        .env("HASTMON_EVENT", event)
        .env("HASTMON_REASON", reason)
        // Scripts read what other programs print.
        .env("LC_ALL", "C")
        .env(parts::TIMEOUT, limit.as_secs_f64().to_string())
        .stdin(Stdio::null())
        .process_group(0);
    Ok(command)
}

/// Which file, what the system says, and what to look at.
pub(crate) fn why_not_started(exec: &str, error: &io::Error) -> String {
    // The kernel says NOENT of an interpreter, too, and of one with a CR at the end of its name.
    if matches!(Errno::from_io_error(error), Some(Errno::NOENT | Errno::NOEXEC))
        && let Some(fault) = ScriptFile::read(Path::new(exec)).ok().and_then(|script| script.fault())
    {
        return format!("{exec}: {fault}");
    }
    let hint = match Errno::from_io_error(error) {
        Some(Errno::NOENT) => "; does it exist?",
        Some(Errno::ACCESS) => "; is it executable (chmod +x), and its file system not mounted noexec?",
        Some(Errno::NOEXEC) => "; is it a program for this system?",
        Some(Errno::AGAIN) => "; no more processes may be started (ulimit -u, pids.max)",
        Some(Errno::NOMEM) => "; there is not enough memory for another process",
        Some(Errno::MFILE | Errno::NFILE) => "; no more files may be opened (ulimit -n)",
        Some(Errno::TXTBSY) => "; somebody is writing to it (replace it with mv, not with cp)",
        _ => "",
    };
    format!("{exec}: {error}{hint}")
}

/// How a process has ended that was waited for.
pub(crate) fn how_ended(seen: io::Result<ExitStatus>) -> Exit {
    seen.map_or_else(|error| Exit::NotStarted(format!("its end cannot be seen: {error}")), exit_of)
}

/// How a process has ended.
pub(crate) fn exit_of(status: ExitStatus) -> Exit {
    use std::os::unix::process::ExitStatusExt;
    match (status.code(), status.signal()) {
        (Some(code), _) => Exit::Code(code),
        (None, Some(signal)) => Exit::Signal(signal),
        (None, None) => Exit::NotStarted(format!("it ended in an unknown way: {status}")),
    }
}
