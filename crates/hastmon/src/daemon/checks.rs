//! The daemon's side of the status runner ([`checker`](crate::checker)), which runs `status` for resources in steady
//! mode. The requests of one loop step are sent as a batch. The process is started on first use, and again after it has
//! died.

use std::collections::BTreeSet;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use hashbrown::HashMap;
use hastmon_core::daemon::{Checked, Input, Probe};
use hastmon_core::hooks::Exit;
use hastmon_core::time::Instant;
use tokio::sync::mpsc;

use super::News;
use super::metrics::Tally;
use crate::checker::{Ended, TITLE, ToChecker};
use crate::ipc::{Manner, start_self};
use crate::os::clock;
use crate::os::realtime::Starter;

/// The maximum number of packets queued for the runner: a run and its cancellation for each resource. Beyond that, the
/// workers wake and run the script themselves.
const MAX_UNSENT: usize = 2 * hastmon_core::config::MAX_RESOURCES;
/// The maximum number of requests in one packet.
const MAX_TOGETHER: usize = 128;
/// The maximum number of probes in one packet. With the longest paths and names, they fill half of it.
const MAX_PROBES: usize = 16;
/// A busy runner that is silent for this long is killed. It normally reports every second, so it hangs, for example on
/// an unresponsive file system.
const SILENCE: Duration = Duration::from_secs(10);
/// The minimum time between two starts of the runner.
const RESTART_PAUSE: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Checks {
    news: mpsc::Sender<News>,
    starter: Rc<Starter>,
    manner: Manner,
    node: String,
    checker: Option<mpsc::Sender<Vec<ToChecker>>>,
    started: Option<Instant>,
    /// The requests of the current loop step.
    asked: Vec<ToChecker>,
    /// The runs in progress.
    running: HashMap<u64, Tally>,
    /// The probes that the runner knows, by memory address. Each is sent once, not at every heartbeat.
    known: HashMap<usize, (Arc<Probe>, Tally)>,
    /// When this many probes are known, the unused ones are removed.
    sweep_at: usize,
}

impl Checks {
    pub(super) fn new(news: mpsc::Sender<News>, manner: Manner, starter: Rc<Starter>) -> Self {
        Self {
            news,
            starter,
            manner,
            node: String::new(),
            checker: None,
            started: None,
            asked: Vec::new(),
            running: HashMap::new(),
            known: HashMap::new(),
            sweep_at: 0,
        }
    }

    pub(super) fn set_node(&mut self, node: &str) {
        node.clone_into(&mut self.node);
        if self.checker.as_ref().is_some_and(|checker| !checker.is_closed()) {
            self.asked.push(ToChecker::Node(self.node.clone()));
        }
    }

    /// Queues a `status` run.
    pub(super) fn call(&mut self, id: u64, probe: &Arc<Probe>, tally_of: impl FnOnce(&str) -> Tally) {
        if self.checker.as_ref().is_none_or(mpsc::Sender::is_closed) {
            self.start();
        }
        let number = Arc::as_ptr(probe).addr();
        let (_, tally) = self.known.entry(number).or_insert_with(|| {
            self.asked.push(ToChecker::Know(number, Some(Arc::clone(probe))));
            (Arc::clone(probe), tally_of(&probe.resource))
        });
        self.running.insert(id, Rc::clone(tally));
        if self.known.len() >= self.sweep_at {
            let unused = self.known.extract_if(|_, (probe, _)| Arc::strong_count(probe) == 1);
            self.asked.extend(unused.map(|(number, _)| ToChecker::Know(number, None)));
            self.sweep_at = 2 * self.known.len();
        }

        self.asked.push(ToChecker::Call(id, number));
    }

    /// Queues the cancellation of a run.
    pub(super) fn end(&mut self, id: u64) {
        self.asked.push(ToChecker::End(id));
    }

    /// Records a run's duration. A run that was killed or never started is not counted.
    pub(super) fn ended(&mut self, Checked { id, exit, took, .. }: &Checked) {
        if let (Some(tally), Exit::Code(_)) = (self.running.remove(id), exit) {
            tally.borrow_mut().add(*took);
        }
    }

    /// Sends the queued requests. Runs that cannot be sent are reported as not started.
    pub(super) fn send(&mut self) {
        while !self.asked.is_empty() {
            let mut probes = 0;
            let fitting = self.asked.iter().take(MAX_TOGETHER).take_while(|order| {
                probes += usize::from(matches!(order, ToChecker::Know(..)));
                probes <= MAX_PROBES
            });
            let packet: Vec<_> = self.asked.drain(..fitting.count()).collect();
            let sent = self.checker.as_ref().map(|checker| checker.try_send(packet));
            if let Some(Err(mpsc::error::TrySendError::Full(packet) | mpsc::error::TrySendError::Closed(packet))) = sent
            {
                self.known.clear();
                let (failed, news) = (calls_in(&packet).collect(), self.news.clone());
                tokio::task::spawn_local(async move {
                    tell(&news, not_called(failed, "the process that calls it does not listen")).await;
                });
            }
        }
    }

    fn start(&mut self) {
        let (orders, unsent) = mpsc::channel(MAX_UNSENT);
        let pause = self.started.map_or(Duration::ZERO, |at| (at + RESTART_PAUSE).since(clock::now()));
        self.started = Some(clock::now() + pause);
        // This is the first packet in an empty queue, so it cannot fail.
        let _ = orders.try_send(vec![ToChecker::Setup(self.manner), ToChecker::Node(self.node.clone())]);
        self.checker = Some(orders);
        self.known.clear();
        let (news, starter) = (self.news.clone(), Rc::clone(&self.starter));
        tokio::task::spawn_local(async move {
            tokio::time::sleep(pause).await;
            let mut life = Life { unsent, running: BTreeSet::new() };
            let why = match life.run(&news, &starter).await {
                Ok(()) => "the process that calls it has ended".to_string(),
                Err(error) => format!("the process that calls it: {error}"),
            };
            log::warn!("the calls of status for calm resources: {why}; the workers call the script themselves");
            tell(&news, not_called(life.left(), &why)).await;
        });
    }
}

/// One runner process, from its start to its exit.
struct Life {
    unsent: mpsc::Receiver<Vec<ToChecker>>,
    running: BTreeSet<u64>,
}

impl Life {
    async fn run(&mut self, news: &mpsc::Sender<News>, starter: &Starter) -> io::Result<()> {
        // The runner exits, and kills its runs, when this end of the channel is closed.
        let (mut checker, channel) = start_self(starter, TITLE, &[], None).await?;
        let mut silent_since = clock::now();
        // The packet being sent. Keep receiving meanwhile, or each side might wait for the other.
        let mut packet: Option<Vec<ToChecker>> = None;
        loop {
            let is_busy = !self.running.is_empty();
            tokio::select! {
                Some(next) = self.unsent.recv(), if packet.is_none() => {
                    if !is_busy {
                        silent_since = clock::now();
                    }
                    self.note(&next);
                    packet = Some(next);
                }
                sent = channel.send(&packet, &[]), if packet.is_some() => {
                    sent?;
                    packet = None;
                }
                heard = channel.receive::<Vec<Ended>>() => {
                    let Some((ended, _)) = heard? else { return Ok(()) };
                    silent_since = clock::now();
                    ended.iter().for_each(|(id, ..)| _ = self.running.remove(id));
                    tell(news, ended.into_iter().map(checked).collect()).await;
                }
                () = tokio::time::sleep((silent_since + SILENCE).since(clock::now())), if is_busy => {
                    checker.start_kill()?;
                    return Err(io::Error::other(format!("it has said nothing for {SILENCE:?}")));
                }
            }
        }
    }

    fn note(&mut self, packet: &[ToChecker]) {
        self.running.extend(calls_in(packet));
    }

    /// The runs whose result will never be reported.
    fn left(&mut self) -> BTreeSet<u64> {
        self.unsent.close();
        while let Ok(packet) = self.unsent.try_recv() {
            self.note(&packet);
        }
        std::mem::take(&mut self.running)
    }
}

fn calls_in(packet: &[ToChecker]) -> impl Iterator<Item = u64> {
    packet.iter().filter_map(|order| match order {
        ToChecker::Call(id, _) => Some(*id),
        ToChecker::Setup(_) | ToChecker::Node(_) | ToChecker::End(_) | ToChecker::Know(..) => None,
    })
}

fn checked((id, exit, took_us, output): Ended) -> Checked {
    Checked { id, exit, took: Duration::from_micros(took_us), output }
}

fn not_called(ids: BTreeSet<u64>, why: &str) -> Vec<Checked> {
    let exit = Exit::NotStarted(why.to_string());
    ids.into_iter().map(|id| Checked { id, exit: exit.clone(), took: Duration::ZERO, output: Vec::new() }).collect()
}

async fn tell(news: &mpsc::Sender<News>, checked: Vec<Checked>) {
    if !checked.is_empty() {
        let _ = news.send(News::Input(Input::Checked(checked))).await;
    }
}
