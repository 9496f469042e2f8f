//! Runs a program in its own process group, and kills the whole group when the attempt ends.

use std::io;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hastmon_config::time::HumanDuration;
use hastmon_sys::program::{PATH, find, own_path_then};
use hastmon_sys::sync::lock;
use hastmon_sys::systemctl::PLAIN_OUTPUT;
use rustix::fs::{Access, access};
use rustix::io::retry_on_intr;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, kill_process_group, waitid};
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;
use tokio::sync::RwLock;
use tokio::time::{self, Instant};

use crate::context::{Context, Counted};
use crate::outcome::{Outcome, Step};

/// Bytes kept from the end of a probe command's output.
const MAX_OUTPUT: usize = 4 << 10;
/// The same for the system's tools. The longest output is the process list of `ps`.
const MAX_TOOL_OUTPUT: usize = 4 << 20;
/// Bytes per read: the default capacity of a pipe.
const CHUNK: usize = 64 << 10;
/// Pause after each read, so that a program that floods its output cannot keep a processor busy.
const READ_PAUSE: Duration = Duration::from_millis(1);

/// Read-locked for as long as any program is starting or running.
static RUNNING: RwLock<()> = RwLock::const_new(());

pub(crate) async fn attempt(context: &Context, words: &[String], environment: &[(String, String)]) -> Step<String> {
    let start = Instant::now();
    let (status, output) = run(context, words.to_vec(), environment.to_vec(), MAX_OUTPUT).await?;
    let ending = match status.code() {
        Some(0) => return Ok(format!("exit code 0 after {}", HumanDuration(start.elapsed()))),
        Some(code) => format!("exit code {code}"),
        None => format!("killed by signal {}", status.signal().unwrap_or_default()),
    };
    Err(Outcome::Failed(match last_line(&output) {
        "" => ending,
        line => format!("{ending}: {line}"),
    }))
}

/// Runs a tool of the system, whose output will be parsed.
pub(crate) async fn tool(context: &Context, words: &[&str]) -> Step<(ExitStatus, String)> {
    let environment = PLAIN_OUTPUT.map(|(name, value)| (name.into(), value.into()));
    run(context, words.iter().map(|&word| word.into()).collect(), environment.into(), MAX_TOOL_OUTPUT).await
}

pub(crate) fn last_line(output: &str) -> &str {
    output.lines().map(str::trim).rfind(|line| !line.is_empty()).unwrap_or_default()
}

/// Waits until all programs have ended.
pub(crate) async fn all_ended() {
    drop(RUNNING.write().await);
}

/// Finds the executable file of a command.
pub(crate) fn locate(words: &[String], environment: &[(String, String)]) -> Result<PathBuf, String> {
    let program = words.first().ok_or("the command is empty: name a program")?;
    let is_executable = |path: &Path| path.is_file() && access(path, Access::EXEC_OK).is_ok();
    if program.contains('/') {
        return match PathBuf::from(program) {
            path if is_executable(&path) => Ok(path),
            path if path.exists() => Err(format!("{program} is not an executable file")),
            _ => Err(format!("{program} does not exist")),
        };
    }
    let path = match environment.iter().rfind(|(name, _)| name == "PATH") {
        Some((_, own)) => format!("{own}:{PATH}").into(),
        None => own_path_then(PATH),
    };
    let found = find(path, program, |file| file.is_absolute() && is_executable(file));
    found.ok_or_else(|| format!("program {program} is not in PATH: install it, or give its full path"))
}

/// Returns the exit status, and the last `keep` bytes of both outputs.
async fn run(
    context: &Context,
    words: Vec<String>,
    environment: Vec<(String, String)>,
    keep: usize,
) -> Step<(ExitStatus, String)> {
    let (reader, writer) = io::pipe()?;
    let mut reader = pipe::Receiver::from_owned_fd(reader.into())?;
    let group = KillOnDrop(Arc::default());
    let (shared, running) = (Arc::clone(&group.0), RUNNING.read().await);
    let starting = context.begin_program_start();
    // The thread lasts as long as the program, so the limit on threads also limits programs that cannot be killed.
    let ended = context.blocking(move || {
        let _running = running;
        let mut command = Command::new(locate(&words, &environment).map_err(Outcome::Failed)?);
        command.args(words.iter().skip(1)).envs(environment).process_group(0);
        command.stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer);
        supervise(command, starting, &shared)
    });
    let (mut output, mut chunk) = (Vec::new(), vec![0; CHUNK]);
    let mut append = |data: Option<&[u8]>| {
        output.extend_from_slice(data.unwrap_or_default());
        output.drain(..output.len().saturating_sub(keep));
    };
    let collect = async {
        while let Ok(length @ 1..) = reader.read(&mut chunk).await {
            append(chunk.get(..length));
            time::sleep(READ_PAUSE).await;
        }
        std::future::pending().await
    };
    let status = tokio::select! {
        status = ended => status,
        never = collect => never,
    }?;
    // Do not wait for the end of the pipe: a process that has left the group may hold it open.
    if let Ok(length) = rustix::io::read(&reader, chunk.as_mut_slice()) {
        append(chunk.get(..length));
    }
    Ok((status, String::from_utf8_lossy(&output).into_owned()))
}

/// Starts the program and waits for its end.
fn supervise(mut command: Command, starting: Counted, group: &Group) -> Step<ExitStatus> {
    let program = command.get_program().to_string_lossy().into_owned();
    let mut child = command.spawn().map_err(|error| Outcome::from_error(&format!("cannot run {program}"), &error))?;
    drop((command, starting));
    let pid = Pid::from_child(&child);
    group.started(pid);
    // The leader is reaped only after the kill, so that its number cannot belong to another group by then.
    let _ = retry_on_intr(|| waitid(WaitId::Pid(pid), WaitIdOptions::EXITED | WaitIdOptions::NOWAIT));
    group.kill();
    Ok(child.wait()?)
}

/// A process group, shared by an attempt and the thread that starts the program.
#[derive(Default)]
struct Group(Mutex<Phase>);

#[derive(Default)]
enum Phase {
    #[default]
    Starting,
    Running(Pid),
    Killed,
}

impl Group {
    /// Records the leader, or kills it if the attempt has ended meanwhile.
    fn started(&self, pid: Pid) {
        let before = std::mem::replace(&mut *lock(&self.0), Phase::Running(pid));
        if matches!(before, Phase::Killed) {
            self.kill();
        }
    }

    fn kill(&self) {
        let mut phase = lock(&self.0);
        if let Phase::Running(pid) = *phase {
            let _ = kill_process_group(pid, Signal::KILL);
            // The leader may have moved to another group.
            let _ = kill_process(pid, Signal::KILL);
        }
        *phase = Phase::Killed;
    }
}

struct KillOnDrop(Arc<Group>);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        self.0.kill();
    }
}
