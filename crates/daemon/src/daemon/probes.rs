//! The daemon's side of the helper process that runs probes: starts it while there are probes, passes requests and
//! outcomes, and replaces it if it dies or hangs. The probes keep their states meanwhile.

use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use hastmon_core::health::{ProbeOutcome, ProbeRun};
use hastmon_core::node::{Daemon, Input};
use hastmon_host::helper::probes;
use hastmon_host::os::clock;
use hastmon_host::os::realtime::Starter;
use hastmon_host::os::task::spawn_local;
use hastmon_probes::{Outcome, Probe, Report, Request};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::Child;
use tokio::sync::mpsc;

use super::LoopEvent;

/// The pause before a helper that has failed is replaced, so that one that cannot run does not keep the host busy.
const RESTART_PAUSE: Duration = Duration::from_secs(1);
/// The helper counts as hung when the most frequent probe is overdue by this time.
const HUNG_AFTER: Duration = Duration::from_secs(10);
/// A helper without probes exits after this time. It bridges a restart of the resource.
const IDLE_TIME: Duration = Duration::from_secs(60);
/// The time for trying new probes. Together with the check of the parts, it fits into one step of an `apply`.
const TRIAL_TIME: Duration = Duration::from_secs(10);

/// A request, with the resource that it is for.
type Order = (String, Request);

/// Passes the core's requests to the task that owns the helper. It never blocks: there is at most one request for each
/// change of a probe's state.
#[derive(Debug)]
pub(super) struct ProbeRunner(mpsc::UnboundedSender<Order>);

impl ProbeRunner {
    pub(super) fn new(to_loop: mpsc::Sender<LoopEvent>, starter: Rc<Starter>) -> Self {
        let (sender, orders) = mpsc::unbounded_channel();
        spawn_local(HelperTask { orders, to_loop, running: BTreeMap::new() }.run(starter));
        Self(sender)
    }

    pub(super) fn start(&self, daemon: &Daemon, ProbeRun { id, resource, probe, retry, units }: ProbeRun) {
        let node = &daemon.config().node;
        let node = daemon.resource(&resource).map_or(node.as_str(), |of| of.settings().own_name(node));
        let probe = Probe { units, ..probes::runnable(&probe, retry, &resource, node) };
        // This fails only when the daemon is exiting.
        let _ = self.0.send((resource, Request::Start { id, probe }));
    }

    pub(super) fn stop(&self, id: u64) {
        let _ = self.0.send((String::new(), Request::Stop { id }));
    }
}

struct HelperTask {
    orders: mpsc::UnboundedReceiver<Order>,
    to_loop: mpsc::Sender<LoopEvent>,
    /// The probes that must be running, with their resources.
    running: BTreeMap<u64, (String, Probe)>,
}

impl HelperTask {
    async fn run(mut self, starter: Rc<Starter>) {
        let mut logged = None;
        loop {
            while let Ok(order) = self.orders.try_recv() {
                self.record(order);
            }
            if self.running.is_empty() {
                let Some(order) = self.orders.recv().await else { return };
                self.record(order);
                continue;
            }
            let began = clock::now();
            let Err(error) = self.run_helper(&starter).await else { continue };
            let text = error.to_string();
            if logged.replace(text.clone()) != Some(text) || clock::now().since(began) > IDLE_TIME {
                log::warn!("the process that runs the health probes has failed: {error}; starting a new one");
            }
            tokio::time::sleep(RESTART_PAUSE).await;
        }
    }

    fn record(&mut self, (resource, request): Order) {
        match request {
            Request::Start { id, probe } => self.running.insert(id, (resource, probe)),
            Request::Stop { id } => self.running.remove(&id),
        };
    }

    /// Runs one helper until it is idle or fails.
    async fn run_helper(&mut self, starter: &Starter) -> io::Result<()> {
        let mut child = starter.start(probes::command()?.into()).await?;
        let result = self.converse(&mut child).await;
        if result.is_err() {
            let _ = child.start_kill();
        }
        result
    }

    /// Writing and reading go on side by side, because either pipe may be full.
    async fn converse(&mut self, child: &mut Child) -> io::Result<()> {
        let (mut input, output) = child.stdin.take().zip(child.stdout.take()).ok_or(io::ErrorKind::BrokenPipe)?;
        let mut reports = BufReader::new(output).lines();
        let mut unsent = Vec::new();
        for (id, (_, probe)) in &self.running {
            unsent.extend(line(&Request::Start { id: *id, probe: probe.clone() })?);
        }
        let (mut due, mut max_silence) = (None, self.max_silence());
        loop {
            let until = *due.get_or_insert(clock::now() + max_silence);
            tokio::select! {
                biased;
                order = self.orders.recv() => {
                    let order = order.ok_or(io::ErrorKind::ConnectionAborted)?;
                    unsent.extend(line(&order.1)?);
                    self.record(order);
                    (due, max_silence) = (None, self.max_silence());
                }
                written = input.write(&unsent), if !unsent.is_empty() => drop(unsent.drain(..written?)),
                report = reports.next_line() => {
                    self.forward(serde_json::from_str(&report?.ok_or_else(|| io::Error::other("it has exited"))?)?).await;
                    due = None;
                }
                () = tokio::time::sleep(until.since(clock::now())) => {
                    return if self.running.is_empty() { Ok(()) } else { Err(io::Error::other("it does not respond")) };
                }
            }
        }
    }

    /// How long the helper may send nothing. An attempt may take twice its timeout on a busy host.
    fn max_silence(&self) -> Duration {
        let cycles = self.running.values().map(|(_, probe)| probe.interval + probe.timeout * 2);
        cycles.min().map_or(IDLE_TIME, |cycle| cycle + HUNG_AFTER)
    }

    async fn forward(&self, Report { id, outcome, restarted_ago }: Report) {
        let Some((resource, _)) = self.running.get(&id) else { return };
        let outcome = match outcome {
            Outcome::Passed(_) => ProbeOutcome::Passed,
            Outcome::Failed(error) => match restarted_ago {
                Some(ago) => ProbeOutcome::Restarted { error, ago },
                None => ProbeOutcome::Failed(error),
            },
            Outcome::Skipped(why) => {
                log::debug!(target: resource, "an attempt of a probe does not count: {why}");
                ProbeOutcome::Skipped
            }
        };
        let input = Input::ProbeOutcome { resource: resource.clone(), id, outcome };
        // This fails only when the daemon is exiting.
        let _ = self.to_loop.send(LoopEvent::Input(input)).await;
    }
}

/// Runs probes in a helper of their own, until each has passed or has failed the given number of times. Returns the last
/// outcome of each.
pub(super) async fn try_all(starter: &Starter, probes: Vec<(Probe, u32)>) -> Vec<Option<Outcome>> {
    if probes.is_empty() {
        return Vec::new();
    }
    let mut found: BTreeMap<u64, _> = (0..).zip(probes.iter().map(|(_, attempts)| (None, *attempts))).collect();
    let converse = async {
        let mut child = starter.start(probes::command()?.into()).await?;
        // The helper kills its commands and exits when its input is closed.
        let (mut input, output) = child.stdin.take().zip(child.stdout.take()).ok_or(io::ErrorKind::BrokenPipe)?;
        for (id, (probe, _)) in (0..).zip(&probes) {
            input.write_all(&line(&Request::Start { id, probe: probe.clone() })?).await?;
        }
        let mut reports = BufReader::new(output).lines();
        while found.values().any(|(_, left)| *left > 0) {
            let Report { id, outcome, .. } = serde_json::from_str(&reports.next_line().await?.unwrap_or_default())?;
            if let Some((last, left @ 1..)) = found.get_mut(&id) {
                *left = if matches!(outcome, Outcome::Passed(_)) { 0 } else { *left - 1 };
                *last = Some(outcome);
            }
        }
        io::Result::Ok(())
    };
    let converse = tokio::time::timeout(TRIAL_TIME, converse);
    if let Ok(Err(error)) = converse.await {
        log::warn!("the new health probes could not be tried: {error}");
    }
    found.values().map(|(last, _)| last.clone()).collect()
}

fn line(request: &Request) -> io::Result<Vec<u8>> {
    Ok((serde_json::to_string(request)? + "\n").into_bytes())
}
