//! How a guardian sleeps until it has something to do: on the timer that its daemon moves on with the lease, or on its own alarm. Decides nothing.

use std::io;
use std::os::fd::OwnedFd;

use hastmon_core::time::Instant;

use crate::os::alarm::Alarm;
use crate::os::lease_timer::LeaseTimer;

#[derive(Debug)]
pub(super) struct Sleeper {
    alarm: Alarm,
    /// `None`: the daemon sends each deadline.
    timer: Option<LeaseTimer>,
    /// The timer has rung for this deadline. It does so early, and once.
    rung: Option<Instant>,
}

impl Sleeper {
    pub(super) fn new(timer: Option<OwnedFd>) -> io::Result<Self> {
        Ok(Self { alarm: Alarm::new()?, timer: timer.map(LeaseTimer::new).transpose()?, rung: None })
    }

    /// Takes the timer of another daemon.
    pub(super) fn set_timer(&mut self, timer: Option<OwnedFd>) {
        self.rung = None;
        self.timer = timer.map(LeaseTimer::new).transpose().unwrap_or_else(|error| {
            log::error!("the timer of the lease does not work: {error}");
            None
        });
    }

    /// The deadline that the daemon has written last.
    pub(super) fn prolonged(&self) -> Option<Instant> {
        self.timer.as_ref()?.end()
    }

    /// Waits until `due`, or until the permit ends, or a little less.
    pub(super) async fn until(&mut self, due: Option<Instant>, permit_ends: Option<Instant>) {
        let will_ring = permit_ends.is_some() && self.rung != permit_ends && self.prolonged() == permit_ends;
        let Some(timer) = self.timer.as_mut().filter(|_| will_ring) else {
            return self.alarm.until(due.into_iter().chain(permit_ends).min()).await;
        };
        tokio::select! {
            () = self.alarm.until(due) => {}
            // After an error, too, the alarm does the rest.
            _ = timer.rings() => self.rung = timer.end(),
        }
    }
}
