//! One call of a script, whoever makes it: its command and environment, what it prints, and how it has ended. Decides neither when it is called nor for how
//! long.

pub(crate) mod adopted;
pub(crate) mod errand;
pub(crate) mod file;
pub(crate) mod output;
pub(crate) mod printable;

use std::io;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use hastmon_core::config::Program;
use hastmon_core::hooks::Exit;
use hastmon_core::types::Role;
use rustix::process::Pid;
use tokio::process::{Child, Command};

pub(crate) use self::file::why_not_started;
use crate::parts;

/// The script of a resource with its environment, without arguments: in a process group of its own, with nothing to read.
///
/// # Errors
/// This program cannot be started again, which handles the parts of a resource.
pub(crate) fn prepare(
    (exec, name, inherit_locale): (&Program, &str, bool),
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
        .envs(locale(inherit_locale))
        .env(parts::TIMEOUT, limit.as_secs_f64().to_string())
        .stdin(Stdio::null())
        .process_group(0);
    Ok(command)
}

/// The variable that sets the locale of a script, unless it inherits the daemon's. Scripts parse the output of other programs.
pub(crate) fn locale(inherit: bool) -> Option<(&'static str, &'static str)> {
    (!inherit).then_some(("LC_ALL", "C"))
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

/// The process group of a call that has not been waited for.
pub(crate) fn group_of(child: &Child) -> Option<Pid> {
    Pid::from_raw(child.id()?.cast_signed())
}
