//! The status runner: one small process that runs `status` for all resources in steady mode. The daemon sends requests
//! in batches and receives the results. This process makes no decisions: it kills a slow run only when the daemon asks.
//!
//! When the daemon is gone, the runner kills its running scripts and exits. The workers are awake by then.

use std::collections::HashMap;
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitCode, ExitStatus, Stdio};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use hastmon_core::hooks::{Exit, Hook};
use hastmon_core::node::StatusProbe;
use hastmon_core::time::Instant;
use hastmon_host::os::task::spawn_local;
use hastmon_host::os::{clock, log, title};
use hastmon_host::script::output::{HookOutput, READ_AFTER};
use hastmon_host::script::{exit_of, prepare, why_not_started};
use rustix::process::{Pid, Signal, WaitOptions, kill_process_group, wait};
use serde::{Deserialize, Serialize};
use tokio::task::LocalSet;

use crate::ipc::{Channel, ProcessOptions, finish_process, take_stdin};

/// The exact title of this process, which no other process has.
pub const TITLE: &str = "hastmon status";

/// The maximum number of finished runs whose output is still held open by a leftover process. A script that leaves one
/// at every run would otherwise use up all descriptors. Beyond this limit a run fails, which wakes its worker.
const MAX_OPEN: usize = 16;

/// The number of runs started before finished ones are reaped.
const BATCH_SIZE: usize = 16;
/// While more requests are arriving, up to this many results are sent together. Waking the daemon costs more than
/// handling them.
const MAX_GATHERED: usize = 8 * BATCH_SIZE;

/// The first polling interval for finished runs. A signal for each would cost more than handling the result.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// The longest polling interval. The interval grows while no run finishes.
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(32);
/// While runs are in progress and none finishes, an empty list is sent at this interval as a keepalive.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// A request from the daemon. Each packet holds several.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum StatusRequest {
    /// Always the first request.
    Setup(ProcessOptions),
    /// Sets the name of this node.
    Node(String),
    /// Kills a run.
    #[serde(rename = "End")]
    Kill(u64),
    /// Registers a probe under this number, or removes it.
    #[serde(rename = "Know")]
    SetProbe(usize, Option<Arc<StatusProbe>>),
    /// Runs `status`. The fields are the run ID and the probe number.
    #[serde(rename = "Call")]
    Run(u64, usize),
}

/// The result of a run: its ID, its exit, its duration in microseconds, and its last lines of output.
pub(crate) type RunResult = (u64, Exit, u64, Vec<String>);

/// A run in progress.
#[derive(Debug)]
struct StatusRun {
    id: u64,
    began: Instant,
    output: HookOutput,
}

#[derive(Debug, Default)]
struct StatusRunner {
    node: String,
    probes: HashMap<usize, Arc<StatusProbe>>,
    running: HashMap<Pid, StatusRun>,
    /// Results that are not yet sent. Each packet holds several.
    ended: Vec<RunResult>,
    /// Cloned for each output that stays open after its run, to count them.
    open: Rc<()>,
}

/// The main function of the status runner. The daemon is at the other end of standard input.
pub fn main() -> ExitCode {
    title::set_short_name();
    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        LocalSet::new().block_on(&runtime, run())
    };
    finish_process("the status runner cannot continue", run())
}

async fn run() -> io::Result<()> {
    let mut runner = StatusRunner::default();
    let outcome = serve(&mut runner).await;
    // From now on the workers run the script themselves.
    runner.running.keys().for_each(|group| kill(*group));
    log::flush();
    // The daemon may exit in the middle of a send.
    outcome.or_else(|error| match error.kind() {
        io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset => Ok(()),
        _ => Err(error),
    })
}

/// Serves requests until the daemon is gone.
async fn serve(runner: &mut StatusRunner) -> io::Result<()> {
    let channel = Channel::new(take_stdin()?)?;
    let (mut last_sent, mut pause) = (clock::now(), MIN_POLL_INTERVAL);
    loop {
        let was_busy = !runner.running.is_empty() || !runner.ended.is_empty();
        let mut more_follow = false;
        tokio::select! {
            received = channel.receive::<Vec<StatusRequest>>() => match received? {
                Some((requests, _)) => {
                    more_follow = requests.len() >= BATCH_SIZE;
                    requests.into_iter().try_for_each(|request| runner.handle(request))?;
                    pause = MIN_POLL_INTERVAL;
                }
                None => return Ok(()),
            },
            () = tokio::time::sleep(pause), if was_busy => pause = (2 * pause).min(MAX_POLL_INTERVAL),
        }
        // Most runs have finished by the time the last one starts.
        runner.reap();
        if !was_busy {
            last_sent = clock::now();
        }
        if !runner.ended.is_empty() {
            pause = MIN_POLL_INTERVAL;
        }
        let has_results = runner.ended.len() >= if more_follow { MAX_GATHERED } else { 1 };
        if has_results || (was_busy && clock::now().since(last_sent) >= KEEPALIVE_INTERVAL) {
            last_sent = clock::now();
            send_results(&channel, &std::mem::take(&mut runner.ended)).await?;
        }
        log::retry();
    }
}

/// Sends the results, in as many packets as needed.
async fn send_results(channel: &Channel, ended: &[RunResult]) -> io::Result<()> {
    match channel.send(&ended, &[]).await {
        Err(error) if error.kind() == io::ErrorKind::InvalidInput && ended.len() > 1 => {
            let (some, others) = ended.split_at(ended.len() / 2);
            Box::pin(send_results(channel, some)).await?;
            Box::pin(send_results(channel, others)).await
        }
        sent => sent,
    }
}

/// Kills a process group. This fails only if the group is already gone.
fn kill(group: Pid) {
    let _ = kill_process_group(group, Signal::KILL);
}

impl StatusRunner {
    fn handle(&mut self, request: StatusRequest) -> io::Result<()> {
        match request {
            StatusRequest::Setup(options) => options.apply()?,
            StatusRequest::Node(node) => self.node = node,
            StatusRequest::SetProbe(number, Some(probe)) => _ = self.probes.insert(number, probe),
            StatusRequest::SetProbe(number, None) => _ = self.probes.remove(&number),
            StatusRequest::Run(id, number) => {
                let probe = self.probes.get(&number).cloned().ok_or(io::ErrorKind::InvalidData)?;
                if let Err(error) = self.spawn(id, &probe) {
                    self.ended.push((
                        id,
                        Exit::NotStarted(why_not_started(&probe.exec.to_string(), &error)),
                        0,
                        Vec::new(),
                    ));
                }
                if self.running.len().is_multiple_of(BATCH_SIZE) {
                    self.reap();
                }
            }
            StatusRequest::Kill(id) => {
                self.running.iter().filter(|(_, running)| running.id == id).for_each(|(group, _)| kill(*group));
            }
        }
        Ok(())
    }

    fn spawn(&mut self, id: u64, probe: &StatusProbe) -> io::Result<()> {
        let began = clock::now();
        if Rc::strong_count(&self.open) > MAX_OPEN {
            return Err(io::Error::other("earlier calls have left processes behind that hold their output open"));
        }
        let (reader, writer) = io::pipe()?;
        rustix::io::ioctl_fionbio(&reader, true)?;
        let mut command = prepare(
            (&probe.exec, &probe.resource, probe.inherit_locale),
            &self.node,
            probe.role,
            (Hook::Status.name(), probe.limit),
            "heartbeat",
        )?;
        command
            .args(Hook::Status.arguments(&probe.resource))
            .envs(probe.epoch.map(|epoch| ("HASTMON_EPOCH", epoch.to_string())))
            .stdin(Stdio::inherit())
            .stdout(writer.try_clone()?)
            .stderr(writer);
        // `reap` waits for this child together with all others.
        let child = command.into_std().spawn()?;
        let Some(pid) = Pid::from_raw(child.id().cast_signed()) else { return Err(io::ErrorKind::NotFound.into()) };
        let output = HookOutput::new(reader.into(), &probe.resource, Hook::Status).of(&probe.exec);
        self.running.insert(pid, StatusRun { id, began, output });
        Ok(())
    }

    /// Collects the results of finished runs.
    fn reap(&mut self) {
        // A script that has filled its pipe cannot finish.
        let now = clock::now();
        for run in self.running.values().filter(|run| now.since(run.began) >= READ_AFTER) {
            run.output.read_pending();
        }
        while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
            let Some(StatusRun { id, began, output }) = self.running.remove(&pid) else { continue };
            let tail = output.tail();
            if !output.is_over() {
                let open = Rc::clone(&self.open);
                spawn_local(async move {
                    output.log().await;
                    drop(open);
                });
            }
            let took_us = u64::try_from(clock::now().since(began).as_micros()).unwrap_or(u64::MAX);
            self.ended.push((id, exit_of(ExitStatus::from_raw(status.as_raw())), took_us, tail));
        }
    }
}
