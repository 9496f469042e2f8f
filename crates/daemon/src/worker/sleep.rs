//! Puts a worker to sleep until it has work, either on the lease timer that its daemon extends or on its own alarm.

use std::io;
use std::os::fd::OwnedFd;

use hastmon_core::time::Instant;
use hastmon_host::os::alarm::Alarm;
use hastmon_host::os::lease_timer::LeaseTimer;

#[derive(Debug)]
pub(super) struct Sleeper {
    alarm: Alarm,
    /// The lease timer; `None` if the daemon sends each deadline as a message.
    timer: Option<LeaseTimer>,
    /// The deadline for which the timer has fired. It fires once, and slightly early.
    fired_for: Option<Instant>,
}

impl Sleeper {
    pub(super) fn new(timer: Option<OwnedFd>) -> io::Result<Self> {
        Ok(Self { alarm: Alarm::new()?, timer: timer.map(LeaseTimer::new).transpose()?, fired_for: None })
    }

    /// Switches to the timer of another daemon.
    pub(super) fn set_timer(&mut self, timer: Option<OwnedFd>) {
        self.fired_for = None;
        self.timer = timer.map(LeaseTimer::new).transpose().unwrap_or_else(|error| {
            log::error!("the timer of the lease does not work: {error}");
            None
        });
    }

    /// The deadline that the daemon has written last.
    pub(super) fn extended_until(&self) -> Option<Instant> {
        self.timer.as_ref()?.end()
    }

    /// Waits until `due` or the end of the permit. May return slightly earlier.
    pub(super) async fn until(&mut self, due: Option<Instant>, permit_ends: Option<Instant>) {
        let will_ring = permit_ends.is_some() && self.fired_for != permit_ends && self.extended_until() == permit_ends;
        let Some(timer) = self.timer.as_mut().filter(|_| will_ring) else {
            return self.alarm.until(due.into_iter().chain(permit_ends).min()).await;
        };
        tokio::select! {
            () = self.alarm.until(due) => {}
            // The alarm covers the remaining time, also after an error.
            _ = timer.expired() => self.fired_for = timer.end(),
        }
    }
}
