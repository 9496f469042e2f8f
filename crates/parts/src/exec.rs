//! A user script as a part. It is called with the event as its first argument, like a resource's only script.

use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Command, ExitStatus};
use std::time::Duration;

use crate::{Part, State, VARIABLE};

/// The mode bits for execute permission.
const MAY_RUN: u32 = 0o111;

/// Explains why a script could not be started. The system's error may refer to its interpreter.
pub type Explain = fn(&str, &io::Error) -> String;

/// A script with the arguments that follow the event.
#[derive(Clone, Debug)]
pub struct Script {
    path: String,
    words: Vec<String>,
    explain: Explain,
    knows_kill: bool,
}

impl Script {
    /// `words`: the arguments after the event, starting with the resource name.
    #[must_use]
    pub const fn new(path: String, words: Vec<String>, explain: Explain) -> Self {
        Self { path, words, explain, knows_kill: true }
    }

    /// Sets whether the script supports `kill`. If not, `stop` is run instead, because a script reports success for an
    /// unknown event without stopping anything.
    #[must_use]
    pub const fn knowing_kill(mut self, knows_kill: bool) -> Self {
        self.knows_kill = knows_kill;
        self
    }

    /// Runs the script. It inherits this process's stdout and stderr.
    fn call(&self, event: &str) -> io::Result<ExitStatus> {
        self.command(event).status()
    }

    fn command(&self, event: &str) -> Command {
        let mut command = Command::new(&self.path);
        command.arg(event).args(&self.words).env("HASTMON_EVENT", event).env_remove(VARIABLE);
        command
    }

    fn must(&self, event: &str) -> Result<(), String> {
        match self.call(event) {
            Ok(status) if status.success() => Ok(()),
            Ok(status) => Err(format!("{event}: {}", in_words(status))),
            Err(error) => Err(format!("{event}: {}", (self.explain)(&self.path, &error))),
        }
    }
}

impl Part for Script {
    fn check(&self) -> Result<(), String> {
        let file = fs::metadata(&self.path).map_err(|error| format!("it cannot be run: {error}"))?;
        match file.is_file() && file.permissions().mode() & MAY_RUN != 0 {
            true => Ok(()),
            false => Err(format!("it cannot be run: chmod +x {}", self.path)),
        }
    }

    fn start(&self) -> Result<(), String> {
        self.must("start")
    }

    fn stop(&self, _: Duration) -> Result<(), String> {
        self.must("stop")
    }

    fn kill(&self, _: Duration) -> Result<(), String> {
        self.must(if self.knows_kill { "kill" } else { "stop" })
    }

    fn status(&self) -> State {
        match self.call("status") {
            Ok(status) => match status.code() {
                Some(0) => State::Runs,
                Some(1) => State::Stopped,
                _ => State::Unclear(format!("status: {}", in_words(status))),
            },
            Err(error) => State::Unclear(format!("status: {}", (self.explain)(&self.path, &error))),
        }
    }

    fn tell(&self, event: &str) -> Result<(), String> {
        self.must(event)
    }
}

/// Describes a script's exit status. A shell reports a killed program with exit code 128 plus the signal.
fn in_words(status: ExitStatus) -> String {
    let of_shell = status.code().filter(|code| (129..160).contains(code)).map(|code| code - 128);
    match (status.signal(), of_shell) {
        (Some(signal), _) => format!("the script was killed (signal {signal})"),
        (None, Some(signal)) => format!("a program in the script was killed (signal {signal})"),
        (None, None) => status.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn script(path: &str, words: &[&str]) -> Script {
        Script::new(path.into(), words.iter().map(ToString::to_string).collect(), |_, error| error.to_string())
    }

    #[test]
    fn the_exit_code_of_status_says_what_is_there() {
        let of = |words: &str| script("/bin/sh", &[words]);
        // `sh status …` finds no such file.
        assert!(matches!(of("x").status(), State::Unclear(_)));
        let missing = script("/nonexistent/script", &[]);
        assert!(matches!(missing.status(), State::Unclear(why) if why.contains("No such file")));
        let code = |code| script(&format!("/bin/{code}"), &[]).status();
        assert_eq!([code("true"), code("false")], [State::Runs, State::Stopped]);
    }

    #[test]
    fn a_script_that_was_killed_and_one_of_its_programs_are_told_apart_from_an_exit_code() {
        let told = |raw| in_words(ExitStatus::from_raw(raw));
        assert_eq!(told(9), "the script was killed (signal 9)");
        assert_eq!(told(137 << 8), "a program in the script was killed (signal 9)");
        assert_eq!(told(2 << 8), "exit status: 2");
    }

    #[test]
    fn one_that_is_not_there_or_no_program_cannot_work() {
        let check = |path: &str| script(path, &[]).check();
        assert_eq!(check("/bin/sh"), Ok(()));
        assert!(check("/nonexistent/script").unwrap_err().contains("No such file"));
        assert!(check("/etc/passwd").unwrap_err().contains("chmod +x"));
    }

    #[test]
    fn it_is_told_the_event_and_no_other_part() {
        let command = script("/x", &["web"]).command("start");
        let told = |name: &str| command.get_envs().find(|(known, _)| *known == name).unwrap().1;
        assert_eq!((told("HASTMON_EVENT"), told(VARIABLE)), (Some("start".as_ref()), None));
    }

    #[test]
    fn a_call_that_fails_names_its_event() {
        let told = script("/bin/false", &[]).stop(Duration::ZERO).unwrap_err();
        assert!(told.starts_with("stop: ") && told.contains('1'), "{told}");
    }
}
