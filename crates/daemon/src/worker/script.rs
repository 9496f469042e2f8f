//! Starts, signals and reaps the processes of a worker's hooks. Queueing and timeouts are handled elsewhere.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::process::Stdio;
use std::rc::Rc;
use std::time::Duration;

use hastmon_core::config::{Program, Resource};
use hastmon_core::hooks::{Exit, Hook, HookOutcome, HookRun};
use hastmon_core::types::Role;
use hastmon_core::worker::{Input, Worker};
use hastmon_host::helper::parts::{HookTask, StopOptions};
use hastmon_host::os::realtime::{self, Starter};
use hastmon_host::os::task::spawn_local;
use hastmon_host::os::{heap, process, reboot, thread};
use hastmon_host::script::output::HookOutput;
use hastmon_host::script::{exit_of_wait, fence, group_of, prepare_in, why_not_started};
use hastmon_part::script_group::ScriptGroup;
use rustix::process::{Pid, Signal};
use tokio::process::{Child, Command};
use tokio::sync::oneshot;

use super::InputSender;
use super::aborted_start::AbortedStarts;
use super::orphan::{HookRunFile, MARK};
use super::started::Started;

/// The maximum number of outputs read at once. Leftover processes keep an output open after the hook ends, such as each
/// service that `start` leaves. A script that leaves one at every run would otherwise use up all descriptors.
const MAX_OUTPUTS: usize = 16;
/// The interval for checking whether the processes of a terminated hook are gone.
const GROUP_POLL: Duration = Duration::from_millis(50);
/// The interval for polling a hook's exit. A runtime without free descriptors falls back on a signal, which a worker
/// may miss ([`prepare`](super::prepare)).
const END_POLL: Duration = Duration::from_millis(250);

/// The hook processes of a worker: the current one, and any that were abandoned.
#[derive(Debug)]
pub(super) struct HookProcesses {
    to_loop: InputSender,
    node: String,
    role: Role,
    run_file: Option<Rc<HookRunFile>>,
    aborted_starts: Rc<AbortedStarts>,
    pub(super) started: Option<Rc<Started>>,
    /// Starts the processes; `None` if the host had no room for that thread.
    starter: Option<Rc<Starter>>,
    running: Running,
    /// Each output being read holds a clone of this counter.
    outputs: Rc<()>,
    logged_output_limit: Cell<bool>,
    /// The last hook could not be started.
    was_not_started: Rc<Cell<bool>>,
}

type Running = Rc<RefCell<HashMap<u64, Group>>>;

/// The process group of a hook run.
#[derive(Debug, Default)]
struct Group {
    /// `None` until its process is started.
    id: Option<Pid>,
    /// The last signal that was sent to the group, or will be once it exists.
    last_signal: Option<Signal>,
    /// The hook has exited and its result is being verified. Its group ID may have been reused.
    has_ended: bool,
    /// The mark of a `start`, until it is aborted.
    start: Option<String>,
    /// Permission to signal the group was denied.
    is_denied: bool,
}

impl Group {
    /// Sends the last requested signal.
    fn signal(&mut self) {
        if let (Some(id), Some(signal)) = (self.id, self.last_signal) {
            self.is_denied |= !process::signal_group(id, signal);
        }
    }
}

/// The interval for checking whether pending processes have been started.
const START_POLL: Duration = Duration::from_millis(5);

/// A process that is about to be started. A start blocks its thread until the program is loaded, and the loop must not
/// miss the end of the lease meanwhile.
struct Spawn {
    command: Box<Command>,
    starter: Option<Rc<Starter>>,
    /// The process ends built-in parts and starts no service, so it gets the daemon's priority.
    is_urgent: bool,
}

impl Spawn {
    async fn child(mut self) -> io::Result<Child> {
        match self.starter {
            Some(starter) if self.is_urgent => starter.start_with_priority(*self.command).await,
            Some(starter) => starter.start(*self.command).await,
            None => {
                realtime::restore_priority();
                self.command.spawn()
            }
        }
    }
}

impl HookProcesses {
    pub(super) fn new(
        to_loop: InputSender,
        node: String,
        role: Role,
        run_file: Option<Rc<HookRunFile>>,
        aborted: Rc<AbortedStarts>,
        started: Option<Started>,
        starter: Option<Starter>,
    ) -> Self {
        Self {
            to_loop,
            node,
            role,
            run_file,
            aborted_starts: aborted,
            started: started.map(Rc::new),
            starter: starter.map(Rc::new),
            running: Rc::default(),
            outputs: Rc::default(),
            logged_output_limit: Cell::default(),
            was_not_started: Rc::default(),
        }
    }

    /// Starts a hook. Its exit is sent to the main loop.
    #[inline(never)]
    pub(super) fn run(&self, worker: &Worker, call: &HookRun) {
        let (id, resource) = (call.id, worker.resource());
        let mark = self.run_file.as_ref().map(|run_file| run_file.begin(id, call.hook));
        let start = mark.clone().filter(|_| call.hook == Hook::Start);
        self.running.borrow_mut().insert(id, Group { start: start.clone(), ..Group::default() });
        let permitted = if call.hook == Hook::Start { self.aborted_starts.permit_start() } else { Ok(()) };
        let (begun, output) = match permitted.and_then(|()| self.command(worker, call, mark.as_deref())) {
            Ok((command, reader)) => {
                let output = reader.map(|reader| {
                    let output = Rc::new(HookOutput::new(reader, &resource.name, call.hook).of(&resource.exec));
                    let (logged, open) = (Rc::clone(&output), Rc::clone(&self.outputs));
                    let task = spawn_local(async move {
                        logged.log().await;
                        drop(open);
                    });
                    (output, task)
                });
                (Ok(self.spawn(command, call.hook == Hook::Kill && resource.exec.can_kill_at_once())), output)
            }
            Err(error) => (Err(error), None),
        };
        let (exec, name, hook) = (resource.exec.clone(), resource.name.clone(), call.hook);
        let (to_loop, running, run_file) = (self.to_loop.clone(), Rc::clone(&self.running), self.run_file.clone());
        let (aborted, left) = (Rc::clone(&self.aborted_starts), self.started.clone());
        let was_not_started = Rc::clone(&self.was_not_started);
        spawn_local(async move {
            let started = async { begun?.child().await }.await;
            was_not_started.set(started.is_err());
            if let Ok(child) = &started {
                note_start(&running, id, child);
            }
            let started = started.map_err(|error| why_not_started(&exec.to_string(), &error));
            let exit = match started {
                Ok(mut child) => wait_for_exit(&mut child).await,
                Err(why) => Exit::NotStarted(why),
            };
            wait_for_group(&running, id).await;
            running.borrow_mut().get_mut(&id).into_iter().for_each(|group| group.has_ended = true);
            let last_signal = || running.borrow().get(&id).and_then(|group| group.last_signal);
            if last_signal().is_none() && !matches!(exit, Exit::NotStarted(_)) {
                start.into_iter().for_each(|mark| aborted.note_started(mark));
            }
            let exit = aborted.check(hook, exit, last_signal).await;
            if let (Some(left), true, Exit::Code(0)) = (left, hook.is_stop(), &exit) {
                left.on_stopped().await;
            }
            let is_denied = running.borrow_mut().remove(&id).is_some_and(|group| group.is_denied);
            run_file.inspect(|run_file| run_file.end(id));
            // The main loop ends only with the process.
            let output = output.map(|(output, task)| {
                let tail = output.tail();
                if output.is_over() {
                    task.abort();
                }
                tail
            });
            let mut output = output.unwrap_or_default();
            if let Some(why) = permission_hint(hook, &exit, &output, is_denied) {
                log::warn!(target: &name, "{hook}: {why}");
                output.push(format!("(hastmon: {why})"));
            }
            let _ = to_loop.send(Input::HookExited { id, exit, output }.into()).await;
        });
    }

    /// Sends a signal to a hook's process group, unless it has exited and its ID may have been reused.
    pub(super) fn signal(&self, id: u64, signal: Signal) {
        if let Some(group) = self.running.borrow_mut().get_mut(&id) {
            group.last_signal = Some(signal);
            // Record the abort now, because a process that hangs in the kernel may never exit.
            if let Some(mark) = group.start.take() {
                self.aborted_starts.note_aborted(&mark);
            }
            if !group.has_ended {
                group.signal();
            }
        }
    }

    /// Waits until no process is still being started, so that pending signals are delivered before this process exits.
    pub(super) async fn all_started(&self) {
        while self.running.borrow().values().any(|group| group.id.is_none()) {
            tokio::time::sleep(START_POLL).await;
        }
    }

    fn spawn(&self, mut command: Command, is_urgent: bool) -> Spawn {
        heap::with_default_heap(command.as_std_mut());
        Spawn { command: Box::new(command), starter: self.starter.clone(), is_urgent }
    }

    /// Creates the pipe for a hook's output, or uses `/dev/null` if too many are open.
    fn output(&self, resource: &Resource) -> io::Result<(Option<OwnedFd>, OwnedFd)> {
        let open = Rc::strong_count(&self.outputs) - 1;
        if open < MAX_OUTPUTS {
            self.logged_output_limit.set(false);
            let (reader, writer) = io::pipe()?;
            rustix::io::ioctl_fionbio(&reader, true)?;
            return Ok((Some(reader.into()), writer.into()));
        }
        if !self.logged_output_limit.replace(true) {
            log::warn!(
                target: &resource.name,
                "{open} calls of the script have left processes behind that hold its output open: script output is \
                 not logged until they close it (start background processes with >/dev/null 2>&1)"
            );
        }
        Ok((None, File::options().write(true).open("/dev/null")?.into()))
    }

    /// Runs the fence script for this node. Its exit is sent to the main loop.
    #[inline(never)]
    pub(super) fn fence(&self, resource: &Resource) {
        let Some(path) = resource.fence.clone() else { return };
        let begun = self.spawn(fence::command(&path, resource, &self.node, resource.own_name(&self.node)), false);
        let (resource, to_loop) = (resource.clone(), self.to_loop.clone());
        spawn_local(async move {
            let (exit, output) = fence::wait(&path, &resource, begun.child().await, oneshot::channel().1).await;
            let _ = to_loop.send(Input::FenceExited(exit, output).into()).await;
        });
    }

    fn command(&self, worker: &Worker, call: &HookRun, mark: Option<&str>) -> io::Result<(Command, Option<OwnedFd>)> {
        let (resource, limit) = (worker.resource(), worker.hook_timeout(call.hook));
        let (output, writer) = self.output(resource)?;
        let group = self.started.as_deref().filter(|_| call.hook == Hook::Start).map(Started::begin);
        let is_script = matches!(resource.exec, Program::Script(_));
        let mut command = prepare_in(
            // The helper that enters the group would turn a script that cannot be started into one that fails.
            if is_script && self.was_not_started.get() { None } else { group },
            task(worker, call.hook),
            (&resource.exec, &resource.name, resource.inherit_locale),
            &self.node,
            self.role,
            (call.hook.name(), limit),
            &call.reason,
        )?;
        if is_script {
            command.envs(group.map(|group| (ScriptGroup::MARK, &group.0)));
        }
        command
            .args(call.hook.arguments(&resource.name))
            .envs(worker.epoch().map(|epoch| ("HASTMON_EPOCH", epoch.to_string())))
            .env(MARK, mark.unwrap_or_default())
            // The worker's own standard input is `/dev/null`, which saves opening it for each run.
            .stdin(Stdio::inherit())
            .stdout(writer.try_clone()?)
            .stderr(writer);
        Ok((command, output))
    }
}

/// The work that the parts helper does for this hook.
fn task(worker: &Worker, hook: Hook) -> HookTask {
    if let Some(restart) = worker.part_restart(hook) {
        HookTask::RestartParts(restart.clone())
    } else if let Some(change) = worker.address_change(hook) {
        HookTask::ChangeParts(change.clone())
    } else if hook.is_stop() {
        HookTask::Stop(StopOptions { is_planned: !worker.is_in_haste(), defaults: worker.stop_defaults() })
    } else {
        HookTask::Event
    }
}

/// Records a hook's process, and sends it any signal requested meanwhile.
fn note_start(running: &Running, id: u64, child: &Child) {
    let pid = group_of(child);
    if let Some(group) = running.borrow_mut().get_mut(&id).filter(|group| group.id.is_none()) {
        group.id = pid;
        group.signal();
    }
}

async fn wait_for_exit(child: &mut Child) -> Exit {
    loop {
        if let Ok(ended) = tokio::time::timeout(END_POLL, child.wait()).await {
            return exit_of_wait(ended);
        }
    }
}

/// Waits until the whole group of a terminated hook is gone, because its leftovers would run beside the next hook. The
/// wait ends when KILL is sent, which leaves nothing that could act.
async fn wait_for_group(running: &Running, id: u64) {
    loop {
        let last_signal = running.borrow().get(&id).and_then(|group| group.id.zip(group.last_signal));
        match last_signal {
            Some((group, signal)) if signal != Signal::KILL && process::is_group_alive(group) => {}
            Some(_) | None => return,
        }
        tokio::time::sleep(GROUP_POLL).await;
    }
}

/// Explains a failure caused by a missing capability, of the hook or of hastmon. Scripts do not say which one is
/// missing.
fn permission_hint(hook: Hook, exit: &Exit, output: &[String], is_denied: bool) -> Option<String> {
    if is_denied {
        return Some(format!("it was cut short, but not all that it has started: {}", process::NOT_PERMITTED_TO_KILL));
    }
    let is_refused = |line: &String| line.contains("ot permitted") || line.contains("ermission denied");
    if HookOutcome::Ended(exit.clone()).is_expected(hook) || !output.iter().any(is_refused) {
        return None;
    }
    let lacks = process::missing_capabilities();
    (!lacks.is_empty())
        .then(|| format!("the script was denied a permission; hastmon, and so its scripts, lack {}", lacks.join(", ")))
}

/// Reboots this host, in a thread if possible. The kernel may wait for devices, and `stop` is still retried meanwhile.
#[inline(never)]
pub(super) fn reboot(resource: &str) {
    let resource = resource.to_string();
    let act = move || {
        if let Err(error) = reboot::now() {
            log::error!(target: &resource, "cannot reboot this host: {error}");
        }
    };
    if thread::spawn("reboot", act.clone()).is_err() {
        act();
    }
}
