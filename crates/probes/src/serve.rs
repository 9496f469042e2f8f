//! The helper process: reads requests, schedules attempts and writes reports, as lines of JSON.

use std::collections::HashMap;
use std::io::{self, BufRead, Write};
use std::process::ExitCode;
use std::thread;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{self, Instant};

use crate::command;
use crate::outcome::Outcome;
use crate::probe::Probe;
use crate::runner::{MAX_TIME, Runner};

/// Lines queued in each direction. When the reader of reports falls behind, probes wait.
const QUEUE: usize = 64;
/// Least time between the starts of two attempts, so that a storm of events cannot keep a processor busy.
const MIN_GAP: Duration = Duration::from_millis(10);
/// Time for killed commands to end before this process exits.
const EXIT_TIME: Duration = Duration::from_secs(1);

/// A line of the helper's input.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::large_enum_variant, reason = "requests are few, and none is stored")]
pub enum Request {
    /// Runs a probe until it is stopped. The first attempt starts at once.
    Start {
        /// Chosen by the caller. A running probe with this id is replaced.
        id: u64,
        /// The probe to run.
        probe: Probe,
    },
    /// Cancels a probe. Reports that are already queued still arrive.
    Stop {
        /// An unknown id is ignored.
        id: u64,
    },
}

/// A line of the helper's output: one per attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The id from [`Request::Start`].
    pub id: u64,
    /// The result of the attempt.
    pub outcome: Outcome,
    /// Set if the attempt has failed, and one of the probe's units has been restarted on request since the last
    /// attempt that passed: how long ago. Zero while the restart is in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restarted_ago: Option<Duration>,
}

/// The main function of the helper process. At the end of its input or output, or on SIGTERM or SIGINT, it kills its
/// commands and returns.
pub fn serve() -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    match runtime.and_then(|runtime| runtime.block_on(dispatch())) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let _ = writeln!(io::stderr(), "cannot run probes: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn dispatch() -> io::Result<()> {
    let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let (request_sender, mut requests) = mpsc::channel(QUEUE);
    let (reports, report_receiver) = mpsc::channel(QUEUE);
    // Blocking threads work with any kind of input and output, and leave the flags of shared descriptors alone.
    thread::Builder::new().name("requests".into()).spawn(move || read_requests(&request_sender))?;
    thread::Builder::new().name("reports".into()).spawn(move || write_reports(report_receiver))?;
    let mut probes = HashMap::new();
    loop {
        let request = tokio::select! {
            request = requests.recv() => request,
            () = reports.closed() => None,
            _ = terminate.recv() => None,
            _ = interrupt.recv() => None,
        };
        let Some(request) = request else { break };
        let (Request::Start { id, .. } | Request::Stop { id }) = request;
        if let Some(task) = probes.remove(&id) {
            cancel(task).await;
        }
        if let Request::Start { probe, .. } = request {
            probes.insert(id, tokio::spawn(repeat(id, probe, reports.clone())));
        }
    }
    for task in probes.into_values() {
        cancel(task).await;
    }
    let _ = time::timeout(EXIT_TIME, command::all_ended()).await;
    Ok(())
}

/// Returns once the task is dropped, which kills its command.
async fn cancel(task: JoinHandle<()>) {
    task.abort();
    let _ = task.await;
}

async fn repeat(id: u64, probe: Probe, reports: mpsc::Sender<Report>) {
    let (mut runner, mut passed_at) = (Runner::new(&probe), None);
    loop {
        let start = Instant::now();
        let outcome = runner.attempt().await;
        let (mut delay, mut restarted_ago) = (probe.interval, None);
        match outcome {
            Outcome::Passed(_) => passed_at = Some(start),
            Outcome::Failed(_) => {
                let is_news = |ago: &Duration| passed_at.is_none_or(|at| *ago < at.elapsed());
                (delay, restarted_ago) = (probe.retry, runner.last_restart(&probe.units).await.filter(is_news));
            }
            Outcome::Skipped(_) => {}
        }
        if reports.send(Report { id, outcome, restarted_ago }).await.is_err() {
            return;
        }
        time::sleep_until(start + MIN_GAP).await;
        let _ = time::timeout_at(start + delay.min(MAX_TIME), runner.changed()).await;
    }
}

fn read_requests(requests: &mpsc::Sender<Request>) {
    for line in io::stdin().lock().split(b'\n').map_while(Result::ok) {
        match serde_json::from_slice(&line) {
            Ok(request) => {
                if requests.blocking_send(request).is_err() {
                    return;
                }
            }
            Err(error) => {
                // The error's own text may quote credentials.
                let _ = writeln!(io::stderr(), "ignored an invalid probe request (column {})", error.column());
            }
        }
    }
}

fn write_reports(mut reports: mpsc::Receiver<Report>) -> io::Result<()> {
    while let Some(report) = reports.blocking_recv() {
        let line = serde_json::to_string(&report)? + "\n";
        let mut output = io::stdout().lock();
        output.write_all(line.as_bytes())?;
        output.flush()?;
    }
    Ok(())
}
