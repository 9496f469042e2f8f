//! A user script as a part. It is called with the event as its first argument, like a resource's only script.

use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Command, ExitStatus};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fs, io};

use crate::script_group::{ScriptGroup, start_in};
use crate::{PARTS_VARIABLE, Part, PartState};

/// The mode bits for execute permission.
const MAY_RUN: u32 = 0o111;

/// Explains why a script could not be started. The system's error may refer to its interpreter.
pub type Explain = fn(&str, &io::Error) -> String;

/// A script with the arguments that follow the event.
#[derive(Debug)]
pub struct Script {
    path: String,
    args: Vec<String>,
    explain: Explain,
    supports_kill: bool,
    start_event: &'static str,
    stop_event: &'static str,
    group: Option<ScriptGroup>,
    /// Whether a signal ended the last call, or a program in it.
    was_killed: AtomicBool,
}

impl Script {
    /// `args`: the arguments after the event, starting with the resource name.
    #[must_use]
    pub const fn new(path: String, args: Vec<String>, explain: Explain) -> Self {
        Self {
            path,
            args,
            explain,
            supports_kill: true,
            start_event: "start",
            stop_event: "stop",
            group: None,
            was_killed: AtomicBool::new(false),
        }
    }

    /// Sets whether the script supports `kill`. If not, `stop` is run instead, because a script reports success for an
    /// unknown event without stopping anything.
    #[must_use]
    pub const fn with_kill_support(mut self, supports_kill: bool) -> Self {
        self.supports_kill = supports_kill;
        self
    }

    /// Makes the script get `promote` and `demote` in place of `start` and `stop`, because its server keeps running.
    #[must_use]
    pub const fn replicating(mut self) -> Self {
        (self.start_event, self.stop_event) = ("promote", "demote");
        self
    }

    /// Sets the group for the processes that the script starts.
    #[must_use]
    pub fn in_group(self, group: Option<ScriptGroup>) -> Self {
        Self { group, ..self }
    }

    /// Runs the script. It inherits this process's stdout and stderr.
    fn run(&self, event: &str) -> io::Result<ExitStatus> {
        let group = self.group.as_ref().filter(|_| event == self.start_event);
        let status = start_in(group, |mark| self.command(event).envs(mark.iter().copied()).status())?;
        self.was_killed.store(status.signal().or_else(|| signal_of_child(status)).is_some(), Ordering::Relaxed);
        Ok(status)
    }

    fn command(&self, event: &str) -> Command {
        let mut command = Command::new(&self.path);
        command.arg(event).args(&self.args).env("HASTMON_EVENT", event).env_remove(PARTS_VARIABLE);
        command
    }

    fn run_checked(&self, event: &str) -> Result<(), String> {
        match self.run(event) {
            Ok(status) if status.success() => Ok(()),
            Ok(status) => Err(format!("{event}: {}", describe_exit(status))),
            Err(error) => Err(format!("{event}: {}", (self.explain)(&self.path, &error))),
        }
    }
}

impl Part for Script {
    fn check(&self) -> Result<(), String> {
        let file = fs::metadata(&self.path).map_err(|error| format!("cannot run the script: {error}"))?;
        match file.is_file() && file.permissions().mode() & MAY_RUN != 0 {
            true => Ok(()),
            false => Err(format!("the script is not executable: chmod +x {}", self.path)),
        }
    }

    fn start(&self) -> Result<(), String> {
        self.run_checked(self.start_event)
    }

    fn stop(&self, _: Duration) -> Result<(), String> {
        self.run_checked(self.stop_event)
    }

    fn kill(&self, _: Duration) -> Result<(), String> {
        self.run_checked(if self.supports_kill { "kill" } else { self.stop_event })
    }

    fn status(&self) -> PartState {
        match self.run("status") {
            Ok(status) => match status.code() {
                Some(0) => PartState::Running,
                Some(1) => PartState::Stopped,
                _ => PartState::Unclear(format!("status: {}", describe_exit(status))),
            },
            Err(error) => PartState::Unclear(format!("status: {}", (self.explain)(&self.path, &error))),
        }
    }

    fn stop_was_interrupted(&self) -> bool {
        self.was_killed.load(Ordering::Relaxed)
    }

    fn notify(&self, event: &str) -> Result<(), String> {
        self.run_checked(event)
    }
}

/// The signal that killed a script's last program. A shell reports it as exit code 128 plus the signal.
fn signal_of_child(status: ExitStatus) -> Option<i32> {
    status.code().filter(|code| (129..160).contains(code)).map(|code| code - 128)
}

/// Describes a script's exit status.
fn describe_exit(status: ExitStatus) -> String {
    match (status.signal(), signal_of_child(status)) {
        (Some(signal), _) => format!("the script was killed (signal {signal})"),
        (None, Some(signal)) => format!("a program in the script was killed (signal {signal})"),
        (None, None) => status.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn script(path: &str, args: &[&str]) -> Script {
        Script::new(path.into(), args.iter().map(ToString::to_string).collect(), |_, error| error.to_string())
    }

    #[test]
    fn status_exit_code_maps_to_a_state() {
        let of = |args: &str| script("/bin/sh", &[args]);
        // `sh status …` finds no such file.
        assert!(matches!(of("x").status(), PartState::Unclear(_)));
        let missing = script("/nonexistent/script", &[]);
        assert!(matches!(missing.status(), PartState::Unclear(why) if why.contains("No such file")));
        let code = |code| script(&format!("/bin/{code}"), &[]).status();
        assert_eq!([code("true"), code("false")], [PartState::Running, PartState::Stopped]);
    }

    #[test]
    fn killed_script_killed_child_and_exit_code_are_distinguished() {
        let found = |raw| describe_exit(ExitStatus::from_raw(raw));
        assert_eq!(found(9), "the script was killed (signal 9)");
        assert_eq!(found(137 << 8), "a program in the script was killed (signal 9)");
        assert_eq!(found(2 << 8), "exit status: 2");
    }

    #[test]
    fn missing_or_non_executable_script_fails_the_check() {
        let check = |path: &str| script(path, &[]).check();
        assert_eq!(check("/bin/sh"), Ok(()));
        assert!(check("/nonexistent/script").unwrap_err().contains("No such file"));
        assert!(check("/etc/passwd").unwrap_err().contains("chmod +x"));
    }

    #[test]
    fn script_gets_the_event_but_not_the_parts_variable() {
        let command = script("/x", &["web"]).command("start");
        let found = |name: &str| command.get_envs().find(|(known, _)| *known == name).unwrap().1;
        assert_eq!((found("HASTMON_EVENT"), found(PARTS_VARIABLE)), (Some("start".as_ref()), None));
    }

    #[test]
    fn failed_run_names_its_event() {
        let found = script("/bin/false", &[]).stop(Duration::ZERO).unwrap_err();
        assert!(found.starts_with("stop: ") && found.contains('1'), "{found}");
    }
}
