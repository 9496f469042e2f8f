//! A worker's end of the channel to its main daemon. What the daemon has no room for waits here, so that one that does not listen holds up nothing.

use std::collections::VecDeque;
use std::os::fd::OwnedFd;

use hastmon_core::event::Event;
use hastmon_core::worker::ToDaemon;

use crate::ipc::{Channel, FromWorker, ToWorker};
use crate::os::clock;

/// Events that may wait for the daemon to hear them: a few failovers. Beyond that they are in the log alone, and counted.
const MAX_UNSENT: usize = 64;
/// As many of them go into one packet, if they have all come in one turn. Sixteen of the largest events fill half of one.
const MAX_TOGETHER: usize = 16;

/// The main daemon, as seen from here.
pub(super) struct Daemon {
    /// `None` when it is gone.
    channel: Option<Channel>,
    /// What it has had no room for yet. Bounded: only the newest report is kept, a primary that comes is told of only by the daemon itself,
    /// and events only while there are few.
    unsent: VecDeque<FromWorker>,
    /// Events that it had no room for and does not know of.
    lost: u64,
}

impl Daemon {
    pub(super) const fn new(channel: Channel) -> Self {
        Self { channel: Some(channel), unsent: VecDeque::new(), lost: 0 }
    }

    pub(super) const fn is_gone(&self) -> bool {
        self.channel.is_none()
    }

    /// Tells of an event, if there is room.
    pub(super) fn tell_event(&mut self, event: Event) {
        if self.is_gone() {
            return;
        }
        if self.unsent.len() >= MAX_UNSENT {
            self.lost += 1;
            return;
        }
        let now = clock::now();
        if self.lost > 0 {
            let count = std::mem::take(&mut self.lost);
            self.tell(FromWorker::Event(now, Box::new(Event::EventsLost { count })));
        }
        self.tell(FromWorker::Event(now, Box::new(event)));
    }

    pub(super) fn tell(&mut self, message: FromWorker) {
        if self.is_gone() {
            return;
        }
        // Of these only the newest is worth anything.
        if let FromWorker::Said(said @ (ToDaemon::Report(_) | ToDaemon::Ask(_) | ToDaemon::PauseHeard(_))) = &message {
            let kind = std::mem::discriminant(said);
            self.unsent.retain(|old| !matches!(old, FromWorker::Said(old) if std::mem::discriminant(old) == kind));
        }
        self.unsent.push_back(message);
    }

    /// Sends what is unsent, as far as there is room: all that was decided in one turn is one packet, which wakes the daemon once.
    pub(super) fn say(&mut self) {
        while let Some(channel) = self.channel.as_ref().filter(|_| !self.unsent.is_empty()) {
            let together = self.unsent.len().min(MAX_TOGETHER);
            if channel.try_send(&self.unsent.range(..together).collect::<Vec<_>>()).is_err() {
                break;
            }
            self.unsent.drain(..together);
        }
    }

    /// The same, as soon as there is room.
    pub(super) async fn say_all(&mut self) {
        self.say();
        while let (Some(channel), Some(first)) = (&self.channel, self.unsent.front()) {
            // That the daemon is gone is noticed in one place only, where it is listened to.
            let _ = channel.send(&[first], &[]).await;
            self.unsent.pop_front();
        }
    }

    /// The next message of the daemon; `None` when it is gone. Sends what is unsent meanwhile.
    pub(super) async fn talk(&mut self) -> Option<(ToWorker, Vec<OwnedFd>)> {
        if self.is_gone() {
            // That has been told already.
            return std::future::pending().await;
        }
        self.say_all().await;
        let heard = match &self.channel {
            Some(channel) => channel.receive().await,
            None => Ok(None),
        };
        let heard = heard.unwrap_or_else(|error| {
            ::log::error!("the daemon cannot be understood: {error}");
            None
        });
        if heard.is_none() {
            self.channel = None;
        }
        heard
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use hastmon_core::worker::Farewell;

    use super::*;
    use crate::ipc::pair;

    #[test]
    fn the_end_of_the_daemon_is_noticed_though_a_message_for_it_waits() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let (theirs, ours) = pair().unwrap();
            let mut daemon = Daemon::new(Channel::new(ours).unwrap());
            drop(theirs);
            daemon.tell(FromWorker::Farewell(Farewell::AsOrdered));
            let heard = tokio::time::timeout(Duration::from_secs(60), daemon.talk()).await;
            assert!(heard.expect("it is noticed").is_none());
        });
    }

    #[test]
    fn a_daemon_that_does_not_listen_costs_events_which_are_counted_and_nothing_else() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            const COUNT: u64 = 100_000;
            let (theirs, ours) = pair().unwrap();
            let mut daemon = Daemon::new(Channel::new(ours).unwrap());
            for _ in 0..COUNT {
                daemon.tell_event(Event::MayStillRun);
                daemon.say();
            }
            assert!(daemon.unsent.len() <= MAX_UNSENT && daemon.lost > 0);
            daemon.tell(FromWorker::Farewell(Farewell::AsOrdered));
            let (mut heard, mut missing) = (0, 0);
            let hears = async {
                loop {
                    for message in theirs.receive::<Vec<FromWorker>>().await.unwrap().unwrap().0 {
                        match message {
                            FromWorker::Event(_, event) => match *event {
                                Event::EventsLost { count } => missing += count,
                                _ => heard += 1,
                            },
                            FromWorker::Farewell(_) => return,
                            other => panic!("{other:?}"),
                        }
                    }
                }
            };
            tokio::join!(daemon.say_all(), hears);
            assert_eq!((heard + daemon.lost, missing), (COUNT, 0));
            daemon.tell_event(Event::MayStillRun);
            daemon.say();
            let told = theirs.receive::<Vec<FromWorker>>().await.unwrap().unwrap().0;
            let Some(FromWorker::Event(_, lost)) = told.into_iter().next() else { panic!() };
            assert_eq!(*lost, Event::EventsLost { count: COUNT - heard });
        });
    }
}
