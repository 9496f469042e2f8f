//! A worker's end of the channel to its daemon. Messages that the daemon cannot accept yet are queued, so that a stuck
//! daemon blocks nothing.

use std::collections::VecDeque;
use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

use hastmon_core::event::Event;
use hastmon_core::guardian::{Deed, Waiting};
use hastmon_core::time::Instant;

use crate::ipc::{Channel, FromWorker, Greeting, ToWorker, VERSION};

/// The maximum number of queued messages, enough for a few failovers. Further events appear only in the log, and are
/// counted.
const MAX_UNSENT: usize = 64;
/// The maximum number of messages read ahead, more than a channel holds.
const MAX_READ_AHEAD: usize = 1024;
/// The retry delay when the system lacks memory or descriptors.
const RETRY: Duration = Duration::from_millis(10);

/// A message from the daemon with its descriptors; `None` if the daemon is gone.
pub(super) type Heard = Option<(ToWorker, Vec<OwnedFd>)>;

/// The worker's connection to its daemon.
pub(super) struct Daemon {
    /// The channel to the daemon or, once that is gone, to the latest client.
    channel: Option<Channel>,
    is_gone: bool,
    /// Messages that were read but not yet handled.
    heard: VecDeque<Heard>,
    /// Messages not yet sent. The queue stays small: a stuck daemon requests no reports, and events are limited.
    unsent: VecDeque<FromWorker>,
    /// The number of dropped events that have not yet been reported.
    lost: u64,
}

impl Daemon {
    pub(super) const fn new(channel: Channel) -> Self {
        Self { channel: Some(channel), is_gone: false, heard: VecDeque::new(), unsent: VecDeque::new(), lost: 0 }
    }

    pub(super) const fn is_gone(&self) -> bool {
        self.is_gone
    }

    /// Greets a client that may be the next daemon. It replaces the previous client, because a node has one daemon at a
    /// time.
    #[inline(never)]
    pub(super) fn greet(&mut self, caller: Channel, waiting: Option<Waiting>) {
        // Ignore errors, because a client that has gone may still have left a message.
        let _ = caller.try_send(&Greeting { version: VERSION, waiting: waiting.map(Box::new) });
        self.channel = Some(caller);
    }

    /// Queues an event, unless the queue is full.
    pub(super) fn tell_event(&mut self, at: Instant, event: &Event) {
        if self.unsent.len() >= MAX_UNSENT {
            self.lost += 1;
            return;
        }
        let lost = (self.lost > 0).then(|| Event::EventsLost { count: std::mem::take(&mut self.lost) });
        for text in lost.iter().chain([event]).flat_map(serde_json::to_string) {
            self.tell(FromWorker::Event(at, text));
        }
    }

    pub(super) fn tell(&mut self, message: FromWorker) {
        if !self.is_gone {
            self.unsent.push_back(message);
        }
    }

    /// Sends as many queued messages as the channel accepts.
    pub(super) fn say(&mut self) {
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
    pub(super) async fn say_all(&mut self) {
        self.say();
        while let Some(channel) = self.channel.as_ref().filter(|_| !self.unsent.is_empty()) {
            room(channel).await;
            self.say();
        }
    }

    /// Waits until [`next`](Self::next) may have a message. Sends queued messages meanwhile.
    pub(super) async fn talk(&mut self) {
        while self.heard.is_empty() {
            let Some(channel) = &self.channel else { return std::future::pending().await };
            tokio::select! {
                heard = channel.receive() => self.keep(heard),
                () = room(channel), if !self.unsent.is_empty() => self.say(),
            }
        }
    }

    /// Reads all pending messages, even those that the runtime has not noticed yet.
    #[inline(never)]
    pub(super) fn read_ahead(&mut self) {
        while let Some(channel) = self.channel.as_ref().filter(|_| self.heard.len() < MAX_READ_AHEAD) {
            match channel.try_receive() {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                heard => self.keep(heard),
            }
        }
    }

    /// The next message that was read. Messages of a new client count only if they adopt or dismiss the worker.
    pub(super) fn next(&mut self) -> Option<Heard> {
        loop {
            let heard = self.heard.pop_front()?;
            match heard {
                Some((ToWorker::Adopt { .. }, _)) => self.is_gone = false,
                Some((ToWorker::Dismiss, _)) => {}
                _ if self.is_gone => continue,
                Some(_) => {}
                None => (self.is_gone, self.unsent) = (true, VecDeque::new()),
            }
            return Some(heard);
        }
    }

    /// The end of the last permit among the unhandled messages. After a stall, the earlier ones have expired.
    pub(super) fn deadline_ahead(&self) -> Option<Instant> {
        let deadline = |heard: &Heard| match &heard.as_ref()?.0 {
            ToWorker::Deadline(until) => Some(*until),
            ToWorker::Brief(brief) => Some(brief.permit?.until),
            _ => None,
        };
        self.heard.iter().rev().find_map(deadline)
    }

    fn keep(&mut self, heard: io::Result<Heard>) {
        let heard = heard.unwrap_or_else(|error| {
            log::error!("the daemon cannot be understood: {error}");
            None
        });
        if heard.is_none() {
            self.channel = None;
        }
        self.heard.push_back(heard);
    }
}

async fn room(channel: &Channel) {
    tokio::time::sleep(RETRY).await;
    let _ = channel.room().await;
}

/// Removes one line of output from a report that is too large for a packet; the log still has it. Returns whether there
/// was one.
fn shorten(message: &mut FromWorker) -> bool {
    let FromWorker::Dated(_, account) = message else { return false };
    let mut outputs = account
        .deeds
        .iter_mut()
        .filter_map(|deed| if let Deed::Finished(_, output) = deed { Some(output) } else { None });
    outputs.find(|output| !output.is_empty()).map(|output| output.remove(0)).is_some()
}

#[cfg(test)]
mod tests {
    use hastmon_core::guardian::{Account, Brief, Parting, Permit};
    use hastmon_core::hooks::{Exit, Finished, Hook, Outcome};
    use hastmon_core::lease::Budget;

    use super::*;
    use crate::ipc::pair;

    fn connected() -> (Daemon, Channel) {
        let (theirs, ours) = pair().unwrap();
        (Daemon::new(Channel::new(ours).unwrap()), theirs)
    }

    async fn next(theirs: &Channel) -> FromWorker {
        theirs.receive().await.unwrap().unwrap().0
    }

    #[tokio::test]
    async fn the_end_of_the_daemon_is_noticed_though_a_message_for_it_waits() {
        let (mut daemon, _) = connected();
        daemon.tell(FromWorker::Farewell(Parting::Done));
        tokio::time::timeout(Duration::from_secs(60), daemon.talk()).await.expect("it is noticed");
        assert!(matches!(daemon.next(), Some(None)) && daemon.is_gone());
    }

    #[tokio::test]
    async fn of_all_that_waits_the_last_permit_counts_whether_it_is_longer_or_shorter() {
        let (mut daemon, theirs) = connected();
        let budget = Budget { span: RETRY, kills: false };
        let brief = |until| {
            ToWorker::Brief(Brief { permit: Some(Permit { epoch: Some(1), until, budget }), ..Brief::default() })
        };
        let [first, second, third] = [1, 2, 3].map(Instant::from_nanos);
        for (message, counts) in [
            (ToWorker::Deadline(first), first),
            (brief(third), third),
            (brief(second), second),
            (ToWorker::LookAgain, second),
        ] {
            theirs.try_send(&message).unwrap();
            daemon.read_ahead();
            assert_eq!(daemon.deadline_ahead(), Some(counts));
        }
    }

    #[tokio::test]
    async fn an_account_that_is_too_large_loses_output_and_no_deed() {
        let (mut daemon, theirs) = connected();
        let finished = Finished { hook: Hook::Stop, outcome: Outcome::Ended(Exit::Code(0)), took: RETRY };
        let deeds = vec![Deed::Finished(finished, vec!["\0".repeat(512); 30]), Deed::Closed];
        daemon.tell(FromWorker::Dated(Instant::default(), Account { deeds, ..Account::default() }));
        daemon.say();
        assert!(theirs.has_unread());
        assert!(matches!(next(&theirs).await, FromWorker::Dated(_, account) if account.deeds.len() == 2));
    }

    #[tokio::test]
    async fn a_daemon_that_does_not_listen_costs_events_which_are_counted_and_nothing_else() {
        const COUNT: u64 = 100_000;
        let (mut daemon, theirs) = connected();
        for _ in 0..COUNT {
            daemon.tell_event(Instant::default(), &Event::MayStillRun);
            daemon.say();
        }
        assert!(daemon.unsent.len() <= MAX_UNSENT && daemon.lost > 0);
        daemon.tell(FromWorker::Farewell(Parting::Done));
        let mut heard = 0;
        let hears = async {
            while let FromWorker::Event(..) = next(&theirs).await {
                heard += 1;
            }
        };
        tokio::join!(daemon.say_all(), hears);
        daemon.tell_event(Instant::default(), &Event::MayStillRun);
        daemon.say();
        let FromWorker::Event(_, lost) = next(&theirs).await else { panic!() };
        assert_eq!(serde_json::from_str::<Event>(&lost).unwrap(), Event::EventsLost { count: COUNT - heard });
    }
}
