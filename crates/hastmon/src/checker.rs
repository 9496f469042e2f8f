//! The process that calls `status` for the calm resources of a node: one for all of them, which stays small and at its work. The main daemon says
//! for which, in one packet for many, and hears how the calls ended. Decides nothing: a call that takes long is ended when the main daemon says so.
//!
//! When the main daemon is gone its calls are ended, and it ends: the workers are awake then.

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

/// The title of this process, exactly, which nothing else has.
pub const TITLE: &str = "hastmon status";

/// Calls whose output is still open when they have ended, because something that they have left running holds it: a script that leaves something
/// behind at every call would take all descriptors. What is beyond that has nobody who reads it, and its worker is woken.
const MAX_OPEN: usize = 16;

/// Calls that are started before those are looked for that have ended.
const AT_ONCE: usize = 16;
/// After so many more are on their way, and so many ends are told together: to wake the main daemon costs more than what it does with them.
const MAX_GATHERED: usize = 8 * AT_ONCE;

/// After a call has begun or ended it looks so soon whether another one has ended: to be told of each by a signal costs more than what is then done.
const LOOK_FIRST: Duration = Duration::from_millis(2);
/// While none ends it looks less and less often.
const LOOK_LAST: Duration = Duration::from_millis(32);
/// While calls are under way, and none ends, it says so often that it is alive: with an empty list.
const ALIVE_EVERY: Duration = Duration::from_secs(1);

/// What the main daemon says: several in each packet.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ToChecker {
    /// Always the first.
    Setup(Manner),
    /// The name of this node, from now on.
    Node(String),
    /// End a call.
    End(u64),
    /// This number stands for that probe from now on, or for none.
    Know(usize, Option<Arc<Probe>>),
    /// Call `status`, by the probe of the second number.
    Call(u64, usize),
}

/// How a call has ended: its number, its exit, how many microseconds it took, and the last lines that it has printed.
pub(crate) type Ended = (u64, Exit, u64, Vec<String>);

/// A call that runs.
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
    /// Several go in each packet.
    ended: Vec<Ended>,
    /// A copy of it goes with each output that is open after its call.
    open: Rc<()>,
}

/// Runs this process as a checker, to its end. The main daemon is at the other end of standard input.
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
    // Whoever asks next calls the script itself.
    checker.running.keys().for_each(|group| kill(*group));
    log::flush();
    // The main daemon may go while it is being told something.
    outcome.or_else(|error| match error.kind() {
        io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset => Ok(()),
        _ => Err(error),
    })
}

/// Does what it is told until the main daemon is gone.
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
        // Most have ended by the time that the last one is started.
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

/// Tells how calls have ended, in as many packets as it takes.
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

/// Fails only when the group is gone, which is what was wanted.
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
        // It is waited for below, with all others.
        let child = command.into_std().spawn()?;
        let Some(pid) = Pid::from_raw(child.id().cast_signed()) else { return Err(io::ErrorKind::NotFound.into()) };
        let output = Output::new(reader.into(), &call.resource, Hook::Status);
        self.running.insert(pid, Running { id, began, output });
        Ok(())
    }

    /// Takes note of those that have ended.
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
