//! A worker's end of the channel to its daemon. Messages that the daemon cannot accept yet are queued, so that a stuck
//! daemon blocks nothing.

use std::collections::VecDeque;
use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

use hastmon_core::event::Event;
use hastmon_core::time::Instant;
use hastmon_core::worker::{WaitingWorker, WorkerEvent};

use crate::ipc::{Channel, FromWorker, Greeting, ToWorker, VERSION};

/// The maximum number of queued messages, enough for a few failovers. Further events appear only in the log, and are
/// counted.
const MAX_UNSENT: usize = 64;
/// The maximum number of messages read ahead, more than a channel holds.
const MAX_READ_AHEAD: usize = 1024;
/// The retry delay when the system lacks memory or descriptors.
const RETRY_DELAY: Duration = Duration::from_millis(10);

/// A message from the daemon with its descriptors; `None` if the daemon is gone.
pub(super) type Received = Option<(ToWorker, Vec<OwnedFd>)>;

/// The worker's connection to its daemon.
pub(super) struct DaemonChannel {
    /// The channel to the daemon or, once that is gone, to the latest client.
    channel: Option<Channel>,
    is_gone: bool,
    /// Messages that were read but not yet handled.
    received: VecDeque<Received>,
    /// Messages not yet sent. The queue stays small: a stuck daemon requests no reports, and events are limited.
    unsent: VecDeque<FromWorker>,
    /// The number of dropped events that have not yet been reported.
    lost: u64,
}

impl DaemonChannel {
    pub(super) const fn new(channel: Channel) -> Self {
        Self { channel: Some(channel), is_gone: false, received: VecDeque::new(), unsent: VecDeque::new(), lost: 0 }
    }

    pub(super) const fn is_gone(&self) -> bool {
        self.is_gone
    }

    /// Greets a client that may be the next daemon. It replaces the previous client, because a node has one daemon at a
    /// time.
    #[inline(never)]
    pub(super) fn greet(&mut self, client: Channel, waiting: Option<WaitingWorker>) {
        // Ignore errors, because a client that has gone may still have left a message.
        let _ = client.try_send(&Greeting { version: VERSION, waiting: waiting.map(Box::new) });
        self.channel = Some(client);
    }

    /// Queues an event, unless the queue is full.
    pub(super) fn queue_event(&mut self, at: Instant, event: &Event) {
        if self.unsent.len() >= MAX_UNSENT {
            self.lost += 1;
            return;
        }
        let lost = (self.lost > 0).then(|| Event::EventsLost { count: std::mem::take(&mut self.lost) });
        for text in lost.iter().chain([event]).flat_map(serde_json::to_string) {
            self.queue(FromWorker::Event(at, text));
        }
    }

    pub(super) fn queue(&mut self, message: FromWorker) {
        if !self.is_gone {
            self.unsent.push_back(message);
        }
    }

    /// Sends as many queued messages as the channel accepts.
    pub(super) fn flush(&mut self) {
        while let (Some(channel), Some(first)) = (&self.channel, self.unsent.front_mut()) {
            match channel.try_send(first).map_err(|error| error.kind()) {
                // The loss of the daemon is detected only on the receiving side.
                Ok(()) | Err(io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset) => {}
                Err(io::ErrorKind::InvalidInput) if shorten(first) => continue,
                Err(io::ErrorKind::InvalidInput) => log::error!("a message is too large for the daemon"),
                Err(_) => return,
            }
            self.unsent.pop_front();
        }
    }

    /// Sends all queued messages, waiting for the channel if needed.
    pub(super) async fn flush_all(&mut self) {
        self.flush();
        while let Some(channel) = self.channel.as_ref().filter(|_| !self.unsent.is_empty()) {
            writable(channel).await;
            self.flush();
        }
    }

    /// Waits until [`next`](Self::next) may have a message. Sends queued messages meanwhile.
    pub(super) async fn wait(&mut self) {
        while self.received.is_empty() {
            let Some(channel) = &self.channel else { return std::future::pending().await };
            tokio::select! {
                received = channel.receive() => self.push_received(received),
                () = writable(channel), if !self.unsent.is_empty() => self.flush(),
            }
        }
    }

    /// Reads all pending messages, even those that the runtime has not noticed yet.
    #[inline(never)]
    pub(super) fn read_ahead(&mut self) {
        while let Some(channel) = self.channel.as_ref().filter(|_| self.received.len() < MAX_READ_AHEAD) {
            match channel.try_receive() {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                received => self.push_received(received),
            }
        }
    }

    /// The next message that was read. Messages of a new client count only if they adopt or dismiss the worker.
    pub(super) fn next(&mut self) -> Option<Received> {
        loop {
            let received = self.received.pop_front()?;
            match received {
                Some((ToWorker::Adopt { .. }, _)) => self.is_gone = false,
                Some((ToWorker::Dismiss, _)) => {}
                _ if self.is_gone => continue,
                Some(_) => {}
                None => (self.is_gone, self.unsent) = (true, VecDeque::new()),
            }
            return Some(received);
        }
    }

    /// The end of the last permit among the unhandled messages. After a stall, the earlier ones have expired.
    pub(super) fn deadline_ahead(&self) -> Option<Instant> {
        let deadline = |received: &Received| match &received.as_ref()?.0 {
            ToWorker::Deadline(until) => Some(*until),
            ToWorker::Request(request) => Some(request.permit?.until),
            _ => None,
        };
        self.received.iter().rev().find_map(deadline)
    }

    fn push_received(&mut self, received: io::Result<Received>) {
        let received = received.unwrap_or_else(|error| {
            log::error!("invalid message from the daemon: {error}");
            None
        });
        if received.is_none() {
            self.channel = None;
        }
        self.received.push_back(received);
    }
}

async fn writable(channel: &Channel) {
    tokio::time::sleep(RETRY_DELAY).await;
    let _ = channel.writable().await;
}

/// Removes one line of output from a report that is too large for a packet; the log still has it. Returns whether there
/// was one.
fn shorten(message: &mut FromWorker) -> bool {
    let FromWorker::Report(_, report) = message else { return false };
    let mut outputs = report
        .events
        .iter_mut()
        .filter_map(|event| if let WorkerEvent::Finished(_, output) = event { Some(output) } else { None });
    outputs.find(|output| !output.is_empty()).map(|output| output.remove(0)).is_some()
}

#[cfg(test)]
mod tests {
    use hastmon_core::hooks::{Exit, FinishedHook, Hook, HookOutcome};
    use hastmon_core::lease::StopBudget;
    use hastmon_core::worker::{OrderlyExit, Permit, WorkerReport, WorkerRequest};

    use super::*;
    use crate::ipc::pair;

    fn connected() -> (DaemonChannel, Channel) {
        let (theirs, ours) = pair().unwrap();
        (DaemonChannel::new(Channel::new(ours).unwrap()), theirs)
    }

    async fn next(theirs: &Channel) -> FromWorker {
        theirs.receive().await.unwrap().unwrap().0
    }

    #[tokio::test]
    async fn daemon_exit_is_detected_while_a_message_is_queued() {
        let (mut daemon, _) = connected();
        daemon.queue(FromWorker::Exiting(OrderlyExit::Done));
        tokio::time::timeout(Duration::from_secs(60), daemon.wait()).await.expect("it is noticed");
        assert!(matches!(daemon.next(), Some(None)) && daemon.is_gone());
    }

    #[tokio::test]
    async fn last_pending_permit_counts_whether_it_is_longer_or_shorter() {
        let (mut daemon, theirs) = connected();
        let budget = StopBudget { span: RETRY_DELAY, uses_kill: false };
        let request = |until| {
            ToWorker::Request(WorkerRequest {
                permit: Some(Permit { epoch: Some(1), until, budget }),
                ..WorkerRequest::default()
            })
        };
        let [first, second, third] = [1, 2, 3].map(Instant::from_nanos);
        for (message, counts) in [
            (ToWorker::Deadline(first), first),
            (request(third), third),
            (request(second), second),
            (ToWorker::Recheck, second),
        ] {
            theirs.try_send(&message).unwrap();
            daemon.read_ahead();
            assert_eq!(daemon.deadline_ahead(), Some(counts));
        }
    }

    #[tokio::test]
    async fn oversized_report_loses_output_but_no_event() {
        let (mut daemon, theirs) = connected();
        let finished = FinishedHook { hook: Hook::Stop, outcome: HookOutcome::Ended(Exit::Code(0)), took: RETRY_DELAY };
        let events = vec![WorkerEvent::Finished(finished, vec!["\0".repeat(512); 30]), WorkerEvent::Closed];
        daemon.queue(FromWorker::Report(Instant::default(), WorkerReport { events, ..WorkerReport::default() }));
        daemon.flush();
        assert!(theirs.has_unread());
        assert!(matches!(next(&theirs).await, FromWorker::Report(_, report) if report.events.len() == 2));
    }

    #[tokio::test]
    async fn stuck_daemon_loses_only_events_and_they_are_counted() {
        const COUNT: u64 = 100_000;
        let (mut daemon, theirs) = connected();
        for _ in 0..COUNT {
            daemon.queue_event(Instant::default(), &Event::MayStillRun);
            daemon.flush();
        }
        assert!(daemon.unsent.len() <= MAX_UNSENT && daemon.lost > 0);
        daemon.queue(FromWorker::Exiting(OrderlyExit::Done));
        let mut received = 0;
        let receiving = async {
            while let FromWorker::Event(..) = next(&theirs).await {
                received += 1;
            }
        };
        tokio::join!(daemon.flush_all(), receiving);
        daemon.queue_event(Instant::default(), &Event::MayStillRun);
        daemon.flush();
        let FromWorker::Event(_, lost) = next(&theirs).await else { panic!() };
        assert_eq!(serde_json::from_str::<Event>(&lost).unwrap(), Event::EventsLost { count: COUNT - received });
    }
}
