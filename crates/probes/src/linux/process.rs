//! Finds a process by name, as `pidof` and `killall -0` do, and remembers it.

use std::os::unix::ffi::OsStrExt;
use std::{fs, io};

use hastmon_sys::proc;
use hastmon_sys::proc_stat::StatLine;
use rustix::process::Pid;

use super::events::{self, Events};
use crate::context::Context;
use crate::outcome::{Outcome, Step, is_exhaustion};

/// Bytes of a command name that the kernel keeps.
const MAX_COMM: usize = 15;

pub(crate) struct Process {
    name: String,
    /// The process of the last attempt. All of /proc is scanned only when it no longer counts.
    pid: Option<Pid>,
    exit: Option<Events>,
}

impl Process {
    pub(crate) const fn new(name: String) -> Self {
        Self { name, pid: None, exit: None }
    }

    pub(crate) async fn attempt(&mut self, context: &Context) -> Step<String> {
        self.exit = None;
        let (name, known) = (self.name.clone(), self.pid.take());
        let pid = context.blocking(move || find(&name, known)).await?;
        (self.pid, self.exit) = (Some(pid), Events::exit(pid).ok());
        Ok(format!("{} is running (pid {})", self.name, pid.as_raw_nonzero()))
    }

    pub(crate) async fn changed(&self) {
        events::exited(self.exit.as_ref()).await;
    }
}

fn find(name: &str, known: Option<Pid>) -> Step<Pid> {
    if let Some(pid) = known
        && state(pid, name, true)?.is_some_and(is_running)
    {
        return Ok(pid);
    }
    let entries = proc::all().map_err(|error| Outcome::from_error("cannot read /proc", &error))?;
    let pids: Vec<Pid> = entries.flatten().collect();
    let mut stopped = None;
    // Reading the arguments of an unrelated, stuck process can hang, so that is the last resort.
    for read_arguments in [false, true] {
        for &pid in &pids {
            match state(pid, name, read_arguments)? {
                Some(state) if is_running(state) => return Ok(pid),
                Some(b'T') => stopped = Some(pid.as_raw_nonzero()),
                _ => {}
            }
        }
    }
    Err(Outcome::Failed(match stopped {
        Some(pid) => format!("{name} is stopped by a signal (pid {pid})"),
        None => format!("no running process is named {name}"),
    }))
}

/// A tracing stop (`t`) counts as running, because `strace` causes one at each system call.
const fn is_running(state: u8) -> bool {
    !matches!(state, b'Z' | b'X' | b'T')
}

/// The state letter of the process, if it has this name.
fn state(pid: Pid, name: &str, read_arguments: bool) -> Step<Option<u8>> {
    let (name, path) = (name.as_bytes(), |file| proc::path(pid, file));
    let stat = or_empty(fs::read(path("stat")))?;
    let Some(StatLine { name: comm, state, .. }) = StatLine::parse(&stat) else { return Ok(None) };
    let is_named = |file: &[u8]| file == name || file.rsplit(|&byte| byte == b'/').next() == Some(name);
    if comm == name {
        return Ok(Some(state));
    }
    let program = or_empty(fs::read_link(path("exe")))?;
    let program = program.as_os_str().as_bytes();
    // An upgrade replaces the file of a running program.
    if is_named(program.strip_suffix(b" (deleted)").unwrap_or(program)) {
        return Ok(Some(state));
    }
    let is_truncated = comm.len() == MAX_COMM && name.starts_with(comm);
    if !is_truncated && !read_arguments {
        return Ok(None);
    }
    // A script's name follows its interpreter and one optional argument.
    let candidates = if is_truncated { 3 } else { 1 };
    let arguments = or_empty(fs::read(path("cmdline")))?;
    Ok(arguments.split(|&byte| byte == 0).take(candidates).any(is_named).then_some(state))
}

/// A process may exit at any time or be hidden from us. Only our own lack of resources is an error.
fn or_empty<T: Default>(read: io::Result<T>) -> Step<T> {
    read.or_else(|error| if is_exhaustion(&error) { Err(error.into()) } else { Ok(T::default()) })
}
