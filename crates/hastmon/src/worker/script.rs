//! The processes of hooks: started, signalled, reaped, and what they print put into the log; its last lines come with the end of a call.
//! Knows no queue and no limit of time.

use std::cell::{Cell, RefCell};
use std::collections::{HashMap, VecDeque};
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::rc::Rc;
use std::time::Duration;

use hastmon_core::config::{Program, Resource};
use hastmon_core::failures::{is_fault_of, names_of_parts};
use hastmon_core::hooks::{Call, Exit, Hook, Limits, Outcome};
use hastmon_core::types::Role;
use hastmon_core::worker::Input;
use rustix::io::Errno;
use rustix::process::{Pid, Signal};
use tokio::net::unix::pipe;
use tokio::process::{Child, Command};
use tokio::sync::oneshot;

use super::News;
use super::orphan::{MARK, Notebook};
use super::remains::Remains;
use crate::fence;
use crate::os::realtime::Starter;
use crate::os::{heap, process, reboot};
use crate::parts;
use crate::script_file::ScriptFile;

/// Lines of one call that go to the log. What a script prints beyond is read and counted, so that it need not wait, but nobody reads
/// thousands of lines at night.
const MAX_LINES: u64 = 100;
/// Bytes of one line that go to the log.
const MAX_LINE: usize = 1024;
/// How much is read at once.
const CHUNK: usize = 1024;
/// Of what has been printed when a call ends, so many chunks are looked at before its end is told: as much as a pipe holds.
const LAST_CHUNKS: usize = 64;
/// The last lines of a call that come with its end: why it failed stands there.
const TAIL_LINES: usize = 10;
/// Bytes of each of them.
const TAIL_LINE: usize = 512;
/// Calls whose output is still read when they are over, because something that they have left running holds it open: one for each service
/// that `start` has left, some for those of before. A script that leaves something behind at every call would take all descriptors.
const MAX_OUTPUTS: usize = 16;
/// What a call prints is read when it has run for so long, or has ended. Most have ended by then, and cost no look in between.
const READ_AFTER: Duration = Duration::from_millis(20);
/// How often is looked whether the processes of a call that was ended are gone.
const GROUP_POLL: Duration = Duration::from_millis(50);
/// How often is looked whether a call has ended untold: a runtime that is out of descriptors falls back on a signal, which a worker may miss
/// ([`prepare`](super::prepare)).
const END_POLL: Duration = Duration::from_millis(250);

/// The hooks that run now, one, and others that were left behind.
#[derive(Debug)]
pub(super) struct Scripts {
    news: News,
    node: String,
    role: Role,
    notebook: Option<Rc<Notebook>>,
    remains: Rc<Remains>,
    /// Starts the processes when this one is realtime.
    starter: Option<Rc<Starter>>,
    running: Running,
    /// A copy of it goes with each output that is read.
    outputs: Rc<()>,
    told_outputs: Cell<bool>,
}

type Running = Rc<RefCell<HashMap<u64, Group>>>;

/// The process group of a call.
#[derive(Debug, Default)]
struct Group {
    /// `None` until its process is started.
    id: Option<Pid>,
    /// The last signal that was sent to it, or will be as soon as it is there.
    told: Option<Signal>,
    /// It has ended, so its number may be another's; what its answer is worth is being looked at.
    has_ended: bool,
    /// The mark of a `start`, until that is cut short.
    start: Option<String>,
    /// It was not permitted to end it.
    is_denied: bool,
}

impl Group {
    /// Sends the last signal that was meant for it.
    fn signal(&mut self) {
        if let (Some(id), Some(signal)) = (self.id, self.told) {
            self.is_denied |= !process::signal_group(id, signal);
        }
    }
}

/// How often is looked whether the processes that are being started are there.
const START_POLL: Duration = Duration::from_millis(5);

/// A process that is started, or will be by another thread.
enum Begun {
    Now(io::Result<Child>),
    Soon(Rc<Starter>, Box<Command>),
}

impl Begun {
    async fn child(self) -> io::Result<Child> {
        match self {
            Self::Now(child) => child,
            Self::Soon(starter, command) => starter.start(*command).await,
        }
    }
}

impl Scripts {
    pub(super) fn new(
        news: News,
        node: String,
        role: Role,
        notebook: Option<Rc<Notebook>>,
        remains: Rc<Remains>,
        starter: Option<Starter>,
    ) -> Self {
        Self {
            news,
            node,
            role,
            notebook,
            remains,
            starter: starter.map(Rc::new),
            running: Rc::default(),
            outputs: Rc::default(),
            told_outputs: Cell::default(),
        }
    }

    /// Starts the script; its end becomes news.
    pub(super) fn run(&self, resource: &Resource, call: &Call, epoch: Option<u64>) {
        let id = call.id;
        let mark = self.notebook.as_ref().map(|notebook| notebook.begin(id, call.hook));
        let start = mark.clone().filter(|_| call.hook == Hook::Start);
        self.running.borrow_mut().insert(id, Group { start: start.clone(), ..Group::default() });
        let permitted = if call.hook == Hook::Start { self.remains.permit_start() } else { Ok(()) };
        let (begun, output) = match permitted.and_then(|()| self.command(resource, call, epoch, mark.as_deref())) {
            Ok((command, reader)) => {
                let output = reader.map(|reader| {
                    let output = Rc::new(Output::new(reader, &resource.name, call.hook).of(&resource.exec));
                    let (logged, open) = (Rc::clone(&output), Rc::clone(&self.outputs));
                    let task = tokio::task::spawn_local(async move {
                        logged.log().await;
                        drop(open);
                    });
                    (output, task)
                });
                (self.begin(command), output)
            }
            Err(error) => (Begun::Now(Err(error)), None),
        };
        if let Begun::Now(Ok(child)) = &begun {
            note_start(&self.running, id, child);
        }
        let (exec, name, hook) = (resource.exec.clone(), resource.name.clone(), call.hook);
        let (news, running, notebook) = (self.news.clone(), Rc::clone(&self.running), self.notebook.clone());
        let remains = Rc::clone(&self.remains);
        tokio::task::spawn_local(async move {
            let started = begun.child().await;
            if let Ok(child) = &started {
                note_start(&running, id, child);
            }
            let started = started.map_err(|error| why_not_started(&exec.to_string(), &error));
            let exit = match started {
                Ok(mut child) => end_of(&mut child).await,
                Err(why) => Exit::NotStarted(why),
            };
            rest_is_gone(&running, id).await;
            running.borrow_mut().get_mut(&id).into_iter().for_each(|group| group.has_ended = true);
            let told = || running.borrow().get(&id).and_then(|group| group.told);
            if told().is_none() {
                start.into_iter().for_each(|mark| remains.note_started(mark));
            }
            let exit = remains.check(hook, exit, told).await;
            let is_denied = running.borrow_mut().remove(&id).is_some_and(|group| group.is_denied);
            notebook.inspect(|notebook| notebook.end(id));
            // The loop that hears the news ends only with the process.
            let output = output.map(|(output, task)| {
                let tail = output.tail();
                if output.is_over() {
                    task.abort();
                }
                tail
            });
            let mut output = output.unwrap_or_default();
            if let Some(why) = denied(hook, &exit, &output, is_denied) {
                log::warn!(target: &name, "{hook}: {why}");
                output.push(format!("(hastmon: {why})"));
            }
            let _ = news.send(Input::HookExited { id, exit, output }.into()).await;
        });
    }

    /// Sends a signal to the process group of a call. One that has ended is left alone: its number may be another's by now.
    pub(super) fn signal(&self, id: u64, signal: Signal) {
        if let Some(group) = self.running.borrow_mut().get_mut(&id) {
            group.told = Some(signal);
            // Not only when it has ended: one that hangs in the kernel may never do so.
            if let Some(mark) = group.start.take() {
                self.remains.note(&mark);
            }
            if !group.has_ended {
                group.signal();
            }
        }
    }

    /// Waits until no process is being started: what is to be ended shall be, before this process ends.
    pub(super) async fn all_started(&self) {
        while self.running.borrow().values().any(|group| group.id.is_none()) {
            tokio::time::sleep(START_POLL).await;
        }
    }

    /// Starts a process: at once, or when this one is realtime by the thread that is not.
    fn begin(&self, mut command: Command) -> Begun {
        heap::as_usual(command.as_std_mut());
        match &self.starter {
            None => Begun::Now(command.spawn()),
            Some(starter) => Begun::Soon(Rc::clone(starter), Box::new(command)),
        }
    }

    /// What the call prints goes to a pipe; to nowhere when too much is read already.
    fn output(&self, resource: &Resource) -> io::Result<(Option<OwnedFd>, OwnedFd)> {
        let open = Rc::strong_count(&self.outputs) - 1;
        if open < MAX_OUTPUTS {
            self.told_outputs.set(false);
            let (reader, writer) = io::pipe()?;
            rustix::io::ioctl_fionbio(&reader, true)?;
            return Ok((Some(reader.into()), writer.into()));
        }
        if !self.told_outputs.replace(true) {
            log::warn!(
                target: &resource.name,
                "{open} calls of the script have left processes behind that hold its output open: what it prints is not logged \
                 until they close it (begin what stays with >/dev/null 2>&1)"
            );
        }
        Ok((None, File::options().write(true).open("/dev/null")?.into()))
    }

    /// Has the fence script turn this node off; its end becomes news.
    pub(super) fn fence(&self, resource: &Resource) {
        let Some(path) = resource.fence.clone() else { return };
        let begun = self.begin(fence::command(&path, resource, &self.node, resource.own_name(&self.node)));
        let (resource, news) = (resource.clone(), self.news.clone());
        tokio::task::spawn_local(async move {
            let (exit, output) = fence::end(&path, &resource, begun.child().await, oneshot::channel().1).await;
            let _ = news.send(Input::FenceExited(exit, output).into()).await;
        });
    }

    fn command(
        &self,
        resource: &Resource,
        call: &Call,
        epoch: Option<u64>,
        mark: Option<&str>,
    ) -> io::Result<(Command, Option<OwnedFd>)> {
        let (output, writer) = self.output(resource)?;
        let limit = Limits::of(resource).of_hook(call.hook);
        let mut command =
            prepare((&resource.exec, &resource.name), &self.node, self.role, (call.hook.name(), limit), &call.reason)?;
        command
            .args(call.hook.arguments(&resource.name))
            .envs(epoch.map(|epoch| ("HASTMON_EPOCH", epoch.to_string())))
            .env(MARK, mark.unwrap_or_default())
            // A worker's own is nothing to read, either, and need not be opened for each call.
            .stdin(Stdio::inherit())
            .stdout(writer.try_clone()?)
            .stderr(writer);
        Ok((command, output))
    }
}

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

/// A call has its process. What it was told meanwhile it hears now.
fn note_start(running: &Running, id: u64, child: &Child) {
    let pid = child.id().and_then(|pid| Pid::from_raw(pid.cast_signed()));
    if let Some(group) = running.borrow_mut().get_mut(&id).filter(|group| group.id.is_none()) {
        group.id = pid;
        group.signal();
    }
}

async fn end_of(child: &mut Child) -> Exit {
    loop {
        if let Ok(ended) = tokio::time::timeout(END_POLL, child.wait()).await {
            return how_ended(ended);
        }
    }
}

/// A call that was told to end is over when its whole group is: what its first process has left would go on beside the next call. It has
/// the same time as that process had, until KILL is sent, which leaves nothing that could act.
async fn rest_is_gone(running: &Running, id: u64) {
    loop {
        let told = running.borrow().get(&id).and_then(|group| group.id.zip(group.told));
        match told {
            Some((group, signal)) if signal != Signal::KILL && process::group_lives(group) => {}
            Some(_) | None => return,
        }
        tokio::time::sleep(GROUP_POLL).await;
    }
}

/// What a call was not permitted to do, or hastmon with it, when a capability is missing: no script says which.
fn denied(hook: Hook, exit: &Exit, output: &[String], is_denied: bool) -> Option<String> {
    if is_denied {
        return Some(format!("it was cut short, but not all that it has started: {}", process::NOT_PERMITTED_TO_KILL));
    }
    let is_refused = |line: &String| line.contains("ot permitted") || line.contains("ermission denied");
    if Outcome::Ended(exit.clone()).is_expected(hook) || !output.iter().any(is_refused) {
        return None;
    }
    let lacks = process::lacks();
    (!lacks.is_empty())
        .then(|| format!("the script was refused something; hastmon, and so its scripts, lack {}", lacks.join(", ")))
}

/// Reboots this host. Off the loop where a thread can be had: the kernel may wait for devices, and `stop` is tried on meanwhile.
pub(super) fn reboot(resource: &str) {
    let resource = resource.to_string();
    let act = move || {
        if let Err(error) = reboot::now() {
            log::error!(target: &resource, "cannot reboot this host: {error}");
        }
    };
    if std::thread::Builder::new().name("reboot".to_string()).spawn(act.clone()).is_err() {
        act();
    }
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

/// What a hook prints.
#[derive(Debug)]
pub(crate) struct Output {
    reader: OwnedFd,
    /// Everybody has closed it, and all of it is logged.
    is_over: Cell<bool>,
    lines: RefCell<Lines>,
}

impl Output {
    pub(crate) fn new(reader: OwnedFd, resource: &str, hook: Hook) -> Self {
        let before = if hook == Hook::Status { SAID.with_borrow_mut(|said| said.remove(resource)) } else { None };
        let lines = Lines {
            resource: resource.to_string(),
            hook,
            before: before.unwrap_or_default(),
            told_at_end: Vec::new(),
            line: Vec::new(),
            cut: false,
            told: 0,
            left_out: 0,
            tail: VecDeque::new(),
        };
        Self { reader, is_over: Cell::default(), lines: RefCell::new(lines) }
    }

    /// What parts say that fail to start or to stop is told by the end of the call, and need not stand in the log twice.
    fn of(mut self, exec: &Program) -> Self {
        let lines = self.lines.get_mut();
        if matches!(lines.hook, Hook::Start | Hook::Stop | Hook::Kill) {
            lines.told_at_end = names_of_parts(exec);
        }
        self
    }

    /// Puts it into the log, line by line, until the last process that holds it has closed it: a service that the hook has started may do so
    /// for as long as it runs, and must not be stopped by a pipe that nobody reads.
    pub(crate) async fn log(&self) {
        tokio::time::sleep(READ_AFTER).await;
        let reader = match self.reader.try_clone().and_then(pipe::Receiver::from_owned_fd) {
            Ok(reader) => reader,
            Err(error) => {
                log::warn!(target: &self.lines.borrow().resource, "what the script prints cannot be read: {error}");
                return;
            }
        };
        while reader.readable().await.is_ok() {
            self.read(|chunk| reader.try_read(chunk));
            if self.is_over() {
                break;
            }
            // A script that prints without end is not alone in this process.
            tokio::task::yield_now().await;
        }
    }

    /// Whether everybody has closed it, and all of it is logged.
    pub(crate) const fn is_over(&self) -> bool {
        self.is_over.get()
    }

    /// Takes a piece of what has been printed; says whether there was one.
    fn read(&self, read: impl FnOnce(&mut [u8]) -> io::Result<usize>) -> bool {
        let mut chunk = [0; CHUNK];
        match read(&mut chunk) {
            Ok(read) if read > 0 => {
                self.lines.borrow_mut().take(chunk.get(..read).unwrap_or_default());
                true
            }
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => false,
            Ok(_) | Err(_) => {
                if !self.is_over.replace(true) {
                    self.lines.borrow_mut().finish();
                }
                false
            }
        }
    }

    /// The last lines of what has been printed by now, all of which is read first.
    pub(crate) fn tail(&self) -> Vec<String> {
        for _ in 0..LAST_CHUNKS {
            // Not by way of the runtime, which may not have noticed yet that there is something.
            if !self.read(|chunk| Ok(rustix::io::read(&self.reader, chunk)?)) {
                break;
            }
        }
        self.lines.borrow().tail()
    }
}

thread_local! {
    /// What `status` has said of each resource the last time: it is called at each heartbeat, and what it says again is not told again.
    static SAID: RefCell<HashMap<String, VecDeque<String>>> = RefCell::default();
}

#[derive(Debug)]
struct Lines {
    resource: String,
    hook: Hook,
    /// The last lines of the call before, if they are not to be repeated.
    before: VecDeque<String>,
    /// Names of parts whose faults are told when the call is over.
    told_at_end: Vec<String>,
    line: Vec<u8>,
    cut: bool,
    told: u64,
    left_out: u64,
    tail: VecDeque<String>,
}

impl Lines {
    fn take(&mut self, bytes: &[u8]) {
        for byte in bytes {
            match byte {
                b'\n' => self.end_line(),
                byte if self.line.len() < MAX_LINE => self.line.push(*byte),
                _ => self.cut = true,
            }
        }
    }

    fn end_line(&mut self) {
        if self.tail.len() == TAIL_LINES {
            self.tail.pop_front();
        }
        let line = clipped(&self.line);
        let is_known = self.before.contains(&line);
        self.tail.push_back(line);
        let text = String::from_utf8_lossy(&self.line).into_owned();
        self.line.clear();
        let cut = if std::mem::take(&mut self.cut) { " [...]" } else { "" };
        if is_known || is_fault_of(&self.told_at_end, &text) {
            return;
        }
        if self.told == MAX_LINES {
            self.left_out += 1;
            return;
        }
        self.told += 1;
        log::info!(target: &self.resource, "{}: {text}{cut}", self.hook);
        if self.told == MAX_LINES {
            log::warn!(target: &self.resource, "{}: has printed {MAX_LINES} lines; what follows is not logged", self.hook);
        }
    }

    /// The last lines, and what stands on one that has no end yet.
    fn tail(&self) -> Vec<String> {
        let open = (!self.line.is_empty()).then(|| clipped(&self.line));
        let all: Vec<String> = self.tail.iter().cloned().chain(open).collect();
        all.into_iter().rev().take(TAIL_LINES).rev().collect()
    }

    fn finish(&mut self) {
        if !self.line.is_empty() {
            self.end_line();
        }
        if self.left_out > 0 {
            log::warn!(target: &self.resource, "{}: {} more lines were not logged", self.hook, self.left_out);
        }
        if self.hook == Hook::Status && !self.tail.is_empty() {
            SAID.with_borrow_mut(|said| said.insert(self.resource.clone(), self.tail.clone()));
        }
    }
}

fn clipped(line: &[u8]) -> String {
    String::from_utf8_lossy(line.get(..TAIL_LINE).unwrap_or(line)).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write as _;

    #[test]
    fn what_status_says_again_is_not_told_again() {
        let call = |text: &str| {
            let (reader, mut writer) = io::pipe().unwrap();
            rustix::io::ioctl_fionbio(&reader, true).unwrap();
            let output = Output::new(reader.into(), "web", Hook::Status);
            write!(writer, "{text}").unwrap();
            drop(writer);
            assert_eq!(output.tail().join("\n"), text.trim_end(), "whoever asks why hears all");
            output.lines.borrow().told
        };
        let found = ["slow\n", "slow\n", "slow\nworse\n", "slow\nworse\n", "", "slow\n"].map(call);
        assert_eq!(found, [1, 0, 1, 0, 0, 1]);
    }

    #[test]
    fn what_a_part_says_that_does_not_start_is_left_to_the_end_of_the_call() {
        let (output, mut writer) = output();
        let output = output.of(&Program::Parts(vec![hastmon_core::config::Part::Unit("web".to_string())]));
        writeln!(writer, "unit web: does not start\nother words").unwrap();
        drop(writer);
        assert_eq!((output.tail().len(), output.lines.borrow().told), (2, 1));
    }

    fn output() -> (Output, io::PipeWriter) {
        let (reader, writer) = io::pipe().unwrap();
        rustix::io::ioctl_fionbio(&reader, true).unwrap();
        (Output::new(reader.into(), "web", Hook::Start), writer)
    }

    #[test]
    fn the_end_of_a_call_comes_with_its_last_lines_though_nobody_has_read_them_yet() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let (output, mut writer) = output();
            assert_eq!(output.tail(), [""; 0]);
            for number in 0..30 {
                writeln!(writer, "line {number}").unwrap();
            }
            write!(writer, "no such {}", "x".repeat(TAIL_LINE)).unwrap();
            let tail = output.tail();
            assert_eq!((tail.len(), tail[0].as_str(), tail[8].as_str()), (TAIL_LINES, "line 21", "line 29"));
            assert!(tail[9].starts_with("no such x") && tail[9].len() == TAIL_LINE);
            // What comes later, when a service has been left behind, is still read.
            writeln!(writer, "\nlater").unwrap();
            drop(writer);
            output.log().await;
            assert_eq!(output.tail().last().unwrap(), "later");
        });
    }
}
