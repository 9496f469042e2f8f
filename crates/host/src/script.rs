//! One run of a script: its command and environment, its output, and its exit. The caller decides when it runs and for
//! how long.

pub mod fence;
pub mod file;
pub mod one_shot;
pub mod output;
pub mod printable;

use std::io;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use hastmon_core::config::Program;
use hastmon_core::hooks::Exit;
use hastmon_core::types::Role;
use hastmon_part::script_group::ScriptGroup;
use rustix::process::Pid;
use tokio::process::{Child, Command};

pub use self::file::why_not_started;
use crate::helper::parts::{self, HookTask};

/// The command for a resource's script with its environment, without arguments. It gets its own process group and no
/// input.
///
/// # Errors
/// Fails if the resource has parts and this program's executable cannot be found.
pub fn prepare(
    program: (&Program, &str, bool),
    node: &str,
    role: Role,
    event: (&str, Duration),
    reason: &str,
) -> io::Result<Command> {
    prepare_in(None, HookTask::Event, program, node, role, event, reason)
}

/// Like [`prepare`], for a run whose scripts start their processes in this group. Only parts get the `task`.
///
/// # Errors
/// Fails if this program's executable is needed and cannot be found.
pub fn prepare_in(
    group: Option<&ScriptGroup>,
    task: HookTask,
    (exec, name, inherit_locale): (&Program, &str, bool),
    node: &str,
    role: Role,
    (event, limit): (&str, Duration),
    reason: &str,
) -> io::Result<Command> {
    let is_hook_of_detached = matches!(event, "start" | "stop" | "kill" | "status" | "role")
        && hastmon_part::detached::DetachMark::new(name, node).is_set();
    let mut command = match exec {
        // The script of a detached resource must not stop it.
        Program::Script(_) if is_hook_of_detached => parts::command(&[], task)?.into(),
        Program::Script(path) if group.is_some() => parts::script_in_group(path)?.into(),
        Program::Script(path) => Command::new(path),
        Program::Parts(parts) => parts::command(parts, task)?.into(),
    };
    command
        .env("HASTMON_RESOURCE", name)
        .env("HASTMON_ROLE", role.as_str())
        .env(parts::NODE, node)
        .env("HASTMON_EVENT", event)
        .env("HASTMON_REASON", reason)
        .envs(locale(inherit_locale))
        .envs(group.map(|group| (ScriptGroup::REQUEST, &group.0)))
        .env(parts::TIMEOUT, limit.as_secs_f64().to_string())
        .stdin(Stdio::null())
        .process_group(0);
    Ok(command)
}

/// The variable that sets the locale of a script, unless it inherits the daemon's. Scripts parse the output of other
/// programs.
pub fn locale(inherit: bool) -> Option<(&'static str, &'static str)> {
    (!inherit).then_some(("LC_ALL", "C"))
}

/// Converts the result of waiting for a process.
pub fn exit_of_wait(seen: io::Result<ExitStatus>) -> Exit {
    seen.map_or_else(|error| Exit::NotStarted(format!("its end cannot be seen: {error}")), exit_of)
}

/// Converts an exit status.
pub fn exit_of(status: ExitStatus) -> Exit {
    use std::os::unix::process::ExitStatusExt;
    match (status.code(), status.signal()) {
        (Some(code), _) => Exit::Code(code),
        (None, Some(signal)) => Exit::Signal(signal),
        (None, None) => Exit::NotStarted(format!("it ended in an unknown way: {status}")),
    }
}

/// The process group of a child that has not been reaped.
pub fn group_of(child: &Child) -> Option<Pid> {
    Pid::from_raw(child.id()?.cast_signed())
}
