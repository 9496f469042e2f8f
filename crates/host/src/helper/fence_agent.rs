//! The helper process that calls a standard fence agent, in place of a fence script. It reads the password file, which
//! may hang, and passes all options on the agent's standard input.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, ExitStatus, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use hastmon_core::config::FenceAgent;
use hastmon_sys::program::find;
use zeroize::Zeroizing;

use crate::config_file::secret_file;
use crate::os::process::self_program;
use crate::script::file::why_it_cannot_start;

/// The exact title of this process, which no other process has.
pub const TITLE: &str = "hastmon fence-agent";
/// The argument that tests the device. With any other, the node is turned off.
pub(crate) const MONITOR: &str = "monitor";
/// The action that reads the node's power state. Unlike `monitor`, it fails if `plug` is missing or unknown.
const STATUS: &str = "status";
/// The exit code of `status` for a node that is off.
const STATUS_OFF: i32 = 2;
/// The environment variable with the agent's line as JSON. ps(1) would show arguments.
const AGENT_VARIABLE: &str = "HASTMON_FENCE_AGENT";
/// The directories in which agents are installed.
const DIRECTORIES: &str = "/usr/local/sbin:/usr/sbin:/sbin";
/// The option that hastmon replaces with `password` and the content of the file.
const PASSWORD_FILE: &str = "password_file";
/// How long to wait for more error output after the agent has exited. A process that it left may keep the pipe open.
const OUTPUT_WAIT: Duration = Duration::from_millis(200);
/// Error output beyond this many lines is discarded. A verbose agent prints about fifty.
const MAX_LINES: usize = 1000;
/// The number of last lines that are reported. The last one alone is often only "Failed".
const REPORTED_LINES: usize = 3;

/// The command that starts the helper. Without an agent, the helper fails with an explanation.
pub fn command(agent: Option<&FenceAgent>) -> Command {
    // If this program cannot be found, starting the command reports that.
    let mut command = Command::new(self_program().unwrap_or_default());
    command.arg0(TITLE).env(AGENT_VARIABLE, serde_json::to_string(&agent).unwrap_or_default());
    command
}

/// The main function of the helper. Prints at most one line, to standard error.
pub fn main() -> ExitCode {
    let agent = std::env::var(AGENT_VARIABLE).ok().and_then(|text| serde_json::from_str::<FenceAgent>(&text).ok());
    let outcome = agent.ok_or_else(|| "the node has no `fence_agent` line".to_owned()).and_then(|agent| {
        let is_test = std::env::args().nth(1).is_some_and(|argument| argument == MONITOR);
        if is_test {
            call(&agent, MONITOR).and_then(|_| call(&agent, STATUS))
        } else {
            call(&agent, agent.option("action").unwrap_or("off"))
        }
    });
    let (Ok(message) | Err(message)) = &outcome;
    // The daemon may have exited meanwhile.
    let _ = io::stderr().write_all(message.as_bytes());
    ExitCode::from(u8::from(outcome.is_err()))
}

/// Why the agent cannot be called on this host. Does not contact the device.
pub fn fault(agent: &FenceAgent) -> Option<String> {
    program(agent).and_then(|_| password(agent)).err()
}

fn program(FenceAgent { agent, .. }: &FenceAgent) -> Result<PathBuf, String> {
    let path = if agent.starts_with('/') {
        Some(agent.into())
    } else {
        find(DIRECTORIES, &format!("fence_{agent}"), Path::exists)
    };
    let path = path.ok_or_else(|| {
        format!("there is no /usr/sbin/fence_{agent}: check the name, or install the package fence-agents")
    })?;
    match why_it_cannot_start(&path) {
        Some(why) => Err(format!("{}: {why}", path.display())),
        None => Ok(path),
    }
}

fn password(agent: &FenceAgent) -> Result<Option<Zeroizing<String>>, String> {
    agent.option(PASSWORD_FILE).map(|path| secret_file::read_line(Path::new(path))).transpose()
}

/// Runs one action. Returns the agent's warnings or its error, without secrets.
fn call(agent: &FenceAgent, action: &str) -> Result<String, String> {
    let (program, password) = (program(agent)?, password(agent)?);
    let password = password.as_ref().map(|password| password.as_str());
    let written = agent.options.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    let options = written.filter(|(name, _)| !matches!(*name, "action" | PASSWORD_FILE));
    let options = [("nodename", agent.node.as_str())]
        .into_iter()
        .chain(options)
        .chain(password.map(|password| ("password", password)))
        .chain([("action", action)]);
    let input = Zeroizing::new(options.flat_map(|(name, value)| [name, "=", value, "\n"]).collect::<String>());
    let (status, lines) = run(&program, &input).map_err(|error| format!("{}: {error}", program.display()))?;
    let last = lines.get(lines.len().saturating_sub(REPORTED_LINES)..).unwrap_or_default().join("; ");
    let secrets = agent.secrets().chain(password).filter(|secret| !secret.is_empty());
    let message = secrets.fold(last, |message, secret| message.replace(secret, "********"));
    if status.success() || (action == STATUS && status.code() == Some(STATUS_OFF)) {
        return Ok(message);
    }
    Err(format!("{} {action}: {}", program.display(), if message.is_empty() { status.to_string() } else { message }))
}

fn run(program: &Path, input: &str) -> io::Result<(ExitStatus, Vec<String>)> {
    let mut child = Command::new(program)
        .env_remove(AGENT_VARIABLE)
        .env("PYTHONWARNINGS", "ignore")
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()?;
    let (mut stdin, stderr) = child.stdin.take().zip(child.stderr.take()).ok_or(io::ErrorKind::BrokenPipe)?;
    let (sender, lines) = mpsc::sync_channel(MAX_LINES);
    // Write the options before anything else can fail, because an agent's default action is a reboot.
    // If the agent does not read them, its exit status decides.
    let _ = stdin.write_all(input.as_bytes());
    drop(stdin);
    std::thread::Builder::new().spawn(move || {
        let lines = BufReader::new(stderr).split(b'\n').map_while(Result::ok);
        lines.filter_map(|line| message_of(&String::from_utf8_lossy(&line))).for_each(|line| _ = sender.try_send(line));
    })?;
    let status = child.wait()?;
    Ok((status, std::iter::from_fn(|| lines.recv_timeout(OUTPUT_WAIT).ok()).take(MAX_LINES).collect()))
}

/// A line of error output without its time and level, unless it carries no information.
fn message_of(line: &str) -> Option<String> {
    let message =
        [" ERROR: ", " WARNING: "].iter().find_map(|level| Some(line.split_once(level)?.1)).unwrap_or(line).trim();
    (!message.is_empty() && !message.starts_with("Please use '-h'")).then(|| message.to_owned())
}
