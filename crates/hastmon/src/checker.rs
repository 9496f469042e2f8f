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

use hastmon_core::daemon::Probe;
use hastmon_core::hooks::{Exit, Hook};
use hastmon_core::time::Instant;
use rustix::process::{Pid, Signal, WaitOptions, kill_process_group, wait};
use serde::{Deserialize, Serialize};
use tokio::task::LocalSet;

use crate::ipc::{Channel, Manner, end, take_stdin};
use crate::os::{clock, log, title};
use crate::script::output::Output;
use crate::script::{exit_of, prepare, why_not_started};

/// The exact title of this process, which no other process has.
pub const TITLE: &str = "hastmon status";

/// The maximum number of finished runs whose output is still held open by a leftover process. A script that leaves one
/// at every run would otherwise use up all descriptors. Beyond this limit a run fails, which wakes its worker.
const MAX_OPEN: usize = 16;

/// The number of runs started before finished ones are reaped.
const AT_ONCE: usize = 16;
/// While more requests are arriving, up to this many results are sent together. Waking the daemon costs more than
/// handling them.
const MAX_GATHERED: usize = 8 * AT_ONCE;

/// The first polling interval for finished runs. A signal for each would cost more than handling the result.
const LOOK_FIRST: Duration = Duration::from_millis(2);
/// The longest polling interval. The interval grows while no run finishes.
const LOOK_LAST: Duration = Duration::from_millis(32);
/// While runs are in progress and none finishes, an empty list is sent at this interval as a keepalive.
const ALIVE_EVERY: Duration = Duration::from_secs(1);

/// A request from the daemon. Each packet holds several.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ToChecker {
    /// Always the first request.
    Setup(Manner),
    /// Sets the name of this node.
    Node(String),
    /// Kills a run.
    End(u64),
    /// Registers a probe under this number, or removes it.
    Know(usize, Option<Arc<Probe>>),
    /// Runs `status`. The fields are the run ID and the probe number.
    Call(u64, usize),
}

/// The result of a run: its ID, its exit, its duration in microseconds, and its last lines of output.
pub(crate) type Ended = (u64, Exit, u64, Vec<String>);

/// A run in progress.
#[derive(Debug)]
struct Running {
    id: u64,
    began: Instant,
    output: Output,
}

#[derive(Debug, Default)]
struct Checker {
    node: String,
    probes: HashMap<usize, Arc<Probe>>,
    running: HashMap<Pid, Running>,
    /// Results that are not yet sent. Each packet holds several.
    ended: Vec<Ended>,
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
    end("the calls of status for calm resources cannot go on", run())
}

async fn run() -> io::Result<()> {
    let mut checker = Checker::default();
    let outcome = serve(&mut checker).await;
    // From now on the workers run the script themselves.
    checker.running.keys().for_each(|group| kill(*group));
    log::flush();
    // The daemon may exit in the middle of a send.
    outcome.or_else(|error| match error.kind() {
        io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset => Ok(()),
        _ => Err(error),
    })
}

/// Serves requests until the daemon is gone.
async fn serve(checker: &mut Checker) -> io::Result<()> {
    let channel = Channel::new(take_stdin()?)?;
    let (mut last_word, mut pause) = (clock::now(), LOOK_FIRST);
    loop {
        let was_busy = !checker.running.is_empty() || !checker.ended.is_empty();
        let mut more_follow = false;
        tokio::select! {
            heard = channel.receive::<Vec<ToChecker>>() => match heard? {
                Some((orders, _)) => {
                    more_follow = orders.len() >= AT_ONCE;
                    orders.into_iter().try_for_each(|order| checker.obey(order))?;
                    pause = LOOK_FIRST;
                }
                None => return Ok(()),
            },
            () = tokio::time::sleep(pause), if was_busy => pause = (2 * pause).min(LOOK_LAST),
        }
        // Most runs have finished by the time the last one starts.
        checker.reap();
        if !was_busy {
            last_word = clock::now();
        }
        if !checker.ended.is_empty() {
            pause = LOOK_FIRST;
        }
        let has_news = checker.ended.len() >= if more_follow { MAX_GATHERED } else { 1 };
        if has_news || (was_busy && clock::now().since(last_word) >= ALIVE_EVERY) {
            last_word = clock::now();
            tell(&channel, &std::mem::take(&mut checker.ended)).await?;
        }
        log::retry();
    }
}

/// Sends the results, in as many packets as needed.
async fn tell(channel: &Channel, ended: &[Ended]) -> io::Result<()> {
    match channel.send(&ended, &[]).await {
        Err(error) if error.kind() == io::ErrorKind::InvalidInput && ended.len() > 1 => {
            let (some, others) = ended.split_at(ended.len() / 2);
            Box::pin(tell(channel, some)).await?;
            Box::pin(tell(channel, others)).await
        }
        told => told,
    }
}

/// Kills a process group. This fails only if the group is already gone.
fn kill(group: Pid) {
    let _ = kill_process_group(group, Signal::KILL);
}

impl Checker {
    fn obey(&mut self, order: ToChecker) -> io::Result<()> {
        match order {
            ToChecker::Setup(manner) => manner.adopt()?,
            ToChecker::Node(node) => self.node = node,
            ToChecker::Know(number, Some(probe)) => _ = self.probes.insert(number, probe),
            ToChecker::Know(number, None) => _ = self.probes.remove(&number),
            ToChecker::Call(id, number) => {
                let probe = self.probes.get(&number).cloned().ok_or(io::ErrorKind::InvalidData)?;
                if let Err(error) = self.call(id, &probe) {
                    self.ended.push((
                        id,
                        Exit::NotStarted(why_not_started(&probe.exec.to_string(), &error)),
                        0,
                        Vec::new(),
                    ));
                }
                if self.running.len().is_multiple_of(AT_ONCE) {
                    self.reap();
                }
            }
            ToChecker::End(id) => {
                self.running.iter().filter(|(_, running)| running.id == id).for_each(|(group, _)| kill(*group));
            }
        }
        Ok(())
    }

    fn call(&mut self, id: u64, call: &Probe) -> io::Result<()> {
        let began = clock::now();
        if Rc::strong_count(&self.open) > MAX_OPEN {
            return Err(io::Error::other("earlier calls have left processes behind that hold their output open"));
        }
        let (reader, writer) = io::pipe()?;
        rustix::io::ioctl_fionbio(&reader, true)?;
        let mut command = prepare(
            (&call.exec, &call.resource, call.inherit_locale),
            &self.node,
            call.role,
            (Hook::Status.name(), call.limit),
            "heartbeat",
        )?;
        command
            .args(Hook::Status.arguments(&call.resource))
            .envs(call.epoch.map(|epoch| ("HASTMON_EPOCH", epoch.to_string())))
            .stdin(Stdio::inherit())
            .stdout(writer.try_clone()?)
            .stderr(writer);
        // `reap` waits for this child together with all others.
        let child = command.into_std().spawn()?;
        let Some(pid) = Pid::from_raw(child.id().cast_signed()) else { return Err(io::ErrorKind::NotFound.into()) };
        let output = Output::new(reader.into(), &call.resource, Hook::Status);
        self.running.insert(pid, Running { id, began, output });
        Ok(())
    }

    /// Collects the results of finished runs.
    fn reap(&mut self) {
        while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
            let Some(Running { id, began, output }) = self.running.remove(&pid) else { continue };
            let tail = output.tail();
            if !output.is_over() {
                let open = Rc::clone(&self.open);
                tokio::task::spawn_local(async move {
                    output.log().await;
                    drop(open);
                });
            }
            let took_us = u64::try_from(clock::now().since(began).as_micros()).unwrap_or(u64::MAX);
            self.ended.push((id, exit_of(ExitStatus::from_raw(status.as_raw())), took_us, tail));
        }
    }
}
