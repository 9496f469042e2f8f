//! The daemon's side of the status runner (`helper/status_runner.rs`), which runs `status` for resources in steady
//! mode. The requests of one loop step are sent as a batch. The process is started on first use, and again after it has
//! died.

use std::collections::BTreeSet;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use hashbrown::HashMap;
use hastmon_core::hooks::Exit;
use hastmon_core::node::{Input, StatusProbe, StatusResult};
use hastmon_core::time::Instant;
use hastmon_host::os::clock;
use hastmon_host::os::realtime::Starter;
use hastmon_host::os::task::spawn_local;
use tokio::sync::mpsc;

use super::LoopEvent;
use super::metrics::HookStats;
use crate::helper::status_runner::{RunResult, StatusRequest, TITLE};
use crate::ipc::{ProcessOptions, start_self};

/// The maximum number of packets queued for the runner: a run and its cancellation for each resource. Beyond that, the
/// workers wake and run the script themselves.
const MAX_UNSENT: usize = 2 * hastmon_core::config::MAX_RESOURCES;
/// The maximum number of requests in one packet.
const MAX_BATCH: usize = 128;
/// The maximum number of probes in one packet. With the longest paths and names, they fill half of it.
const MAX_PROBES: usize = 16;
/// A busy runner that is silent for this long is killed. It normally reports every second, so it hangs, for example on
/// an unresponsive file system.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(10);
/// The minimum time between two starts of the runner.
const RESTART_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct StatusClient {
    to_loop: mpsc::Sender<LoopEvent>,
    starter: Rc<Starter>,
    options: ProcessOptions,
    node: String,
    runner: Option<mpsc::Sender<Vec<StatusRequest>>>,
    started: Option<Instant>,
    /// The requests of the current loop step.
    queued: Vec<StatusRequest>,
    /// The runs in progress.
    running: HashMap<u64, HookStats>,
    /// The probes that the runner knows, by memory address. Each is sent once, not at every heartbeat.
    known: HashMap<usize, (Arc<StatusProbe>, HookStats)>,
    /// When this many probes are known, the unused ones are removed.
    sweep_at: usize,
}

impl StatusClient {
    pub(super) fn new(to_loop: mpsc::Sender<LoopEvent>, options: ProcessOptions, starter: Rc<Starter>) -> Self {
        Self {
            to_loop,
            starter,
            options,
            node: String::new(),
            runner: None,
            started: None,
            queued: Vec::new(),
            running: HashMap::new(),
            known: HashMap::new(),
            sweep_at: 0,
        }
    }

    pub(super) fn set_node(&mut self, node: &str) {
        node.clone_into(&mut self.node);
        if self.runner.as_ref().is_some_and(|runner| !runner.is_closed()) {
            self.queued.push(StatusRequest::Node(self.node.clone()));
        }
    }

    /// Queues a `status` run.
    pub(super) fn run(&mut self, id: u64, probe: &Arc<StatusProbe>, tally_of: impl FnOnce(&str) -> HookStats) {
        if self.runner.as_ref().is_none_or(mpsc::Sender::is_closed) {
            self.start();
        }
        let number = Arc::as_ptr(probe).addr();
        let (_, tally) = self.known.entry(number).or_insert_with(|| {
            self.queued.push(StatusRequest::SetProbe(number, Some(Arc::clone(probe))));
            (Arc::clone(probe), tally_of(&probe.resource))
        });
        self.running.insert(id, Rc::clone(tally));
        if self.known.len() >= self.sweep_at {
            let unused = self.known.extract_if(|_, (probe, _)| Arc::strong_count(probe) == 1);
            self.queued.extend(unused.map(|(number, _)| StatusRequest::SetProbe(number, None)));
            self.sweep_at = 2 * self.known.len();
        }

        self.queued.push(StatusRequest::Run(id, number));
    }

    /// Queues the cancellation of a run.
    pub(super) fn cancel(&mut self, id: u64) {
        self.queued.push(StatusRequest::Kill(id));
    }

    /// Records a run's duration. A run that was killed or never started is not counted.
    pub(super) fn record(&mut self, StatusResult { id, exit, took, .. }: &StatusResult) {
        if let (Some(tally), Exit::Code(_)) = (self.running.remove(id), exit) {
            tally.borrow_mut().add(*took);
        }
    }

    /// Sends the queued requests. Runs that cannot be sent are reported as not started.
    pub(super) fn send(&mut self) {
        while !self.queued.is_empty() {
            let mut probes = 0;
            let fitting = self.queued.iter().take(MAX_BATCH).take_while(|request| {
                probes += usize::from(matches!(request, StatusRequest::SetProbe(..)));
                probes <= MAX_PROBES
            });
            let packet: Vec<_> = self.queued.drain(..fitting.count()).collect();
            let sent = self.runner.as_ref().map(|runner| runner.try_send(packet));
            if let Some(Err(mpsc::error::TrySendError::Full(packet) | mpsc::error::TrySendError::Closed(packet))) = sent
            {
                self.known.clear();
                let (failed, to_loop) = (run_ids(&packet).collect(), self.to_loop.clone());
                spawn_local(async move {
                    send_results(&to_loop, not_started(failed, "the status runner does not accept requests")).await;
                });
            }
        }
    }

    fn start(&mut self) {
        let (requests, unsent) = mpsc::channel(MAX_UNSENT);
        let pause = self.started.map_or(Duration::ZERO, |at| (at + RESTART_DELAY).since(clock::now()));
        self.started = Some(clock::now() + pause);
        // This is the first packet in an empty queue, so it cannot fail.
        let _ = requests.try_send(vec![StatusRequest::Setup(self.options), StatusRequest::Node(self.node.clone())]);
        self.runner = Some(requests);
        self.known.clear();
        let (to_loop, starter) = (self.to_loop.clone(), Rc::clone(&self.starter));
        spawn_local(async move {
            tokio::time::sleep(pause).await;
            let mut task = RunnerTask { unsent, running: BTreeSet::new() };
            let why = match task.run(&to_loop, &starter).await {
                Ok(()) => "the status runner has ended".to_string(),
                Err(error) => format!("the status runner: {error}"),
            };
            log::warn!("cannot run status for steady resources: {why}; the workers call the script themselves");
            send_results(&to_loop, not_started(task.take_unfinished(), &why)).await;
        });
    }
}

/// One runner process, from its start to its exit.
struct RunnerTask {
    unsent: mpsc::Receiver<Vec<StatusRequest>>,
    running: BTreeSet<u64>,
}

impl RunnerTask {
    async fn run(&mut self, to_loop: &mpsc::Sender<LoopEvent>, starter: &Starter) -> io::Result<()> {
        // The runner exits, and kills its runs, when this end of the channel is closed.
        let (mut runner, channel) = start_self(starter, TITLE, &[], None).await?;
        let mut silent_since = clock::now();
        // The packet being sent. Keep receiving meanwhile, or each side might wait for the other.
        let mut packet: Option<Vec<StatusRequest>> = None;
        loop {
            let is_busy = !self.running.is_empty();
            tokio::select! {
                Some(next) = self.unsent.recv(), if packet.is_none() => {
                    if !is_busy {
                        silent_since = clock::now();
                    }
                    self.track(&next);
                    packet = Some(next);
                }
                sent = channel.send(&packet, &[]), if packet.is_some() => {
                    sent?;
                    packet = None;
                }
                received = channel.receive::<Vec<RunResult>>() => {
                    let Some((ended, _)) = received? else { return Ok(()) };
                    silent_since = clock::now();
                    ended.iter().for_each(|(id, ..)| _ = self.running.remove(id));
                    send_results(to_loop, ended.into_iter().map(to_result).collect()).await;
                }
                () = tokio::time::sleep((silent_since + SILENCE_TIMEOUT).since(clock::now())), if is_busy => {
                    runner.start_kill()?;
                    return Err(io::Error::other(format!("the status runner has not answered for {SILENCE_TIMEOUT:?}")));
                }
            }
        }
    }

    fn track(&mut self, packet: &[StatusRequest]) {
        self.running.extend(run_ids(packet));
    }

    /// The runs whose result will never be reported.
    fn take_unfinished(&mut self) -> BTreeSet<u64> {
        self.unsent.close();
        while let Ok(packet) = self.unsent.try_recv() {
            self.track(&packet);
        }
        std::mem::take(&mut self.running)
    }
}

fn run_ids(packet: &[StatusRequest]) -> impl Iterator<Item = u64> {
    packet.iter().filter_map(|request| match request {
        StatusRequest::Run(id, _) => Some(*id),
        StatusRequest::Setup(_) | StatusRequest::Node(_) | StatusRequest::Kill(_) | StatusRequest::SetProbe(..) => None,
    })
}

fn to_result((id, exit, took_us, output): RunResult) -> StatusResult {
    StatusResult { id, exit, took: Duration::from_micros(took_us), output }
}

fn not_started(ids: BTreeSet<u64>, why: &str) -> Vec<StatusResult> {
    let exit = Exit::NotStarted(why.to_string());
    ids.into_iter()
        .map(|id| StatusResult { id, exit: exit.clone(), took: Duration::ZERO, output: Vec::new() })
        .collect()
}

async fn send_results(to_loop: &mpsc::Sender<LoopEvent>, results: Vec<StatusResult>) {
    if !results.is_empty() {
        let _ = to_loop.send(LoopEvent::Input(Input::StatusFinished(results))).await;
    }
}
