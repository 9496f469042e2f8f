//! Wakes a loop at a given time of the clock that all decisions use (`clock.rs`).
//!
//! No timer runs on that clock, and the system's timers are slewed by up to 8.3 %. They are therefore set a tenth
//! short, and the clock is then checked again ([`slew_safe_wait`]).
//!
//! The runtime's own timers wake a process twice for a second of sleep, have millisecond resolution, and stop during
//! suspend. That is good enough for timeouts, and as a fallback.

use std::io;

use hastmon_core::time::{Instant, slew_safe_wait};

pub use self::system::Alarm;
#[cfg(target_os = "linux")]
pub(super) use self::system::timespec;
use crate::os::clock;

/// Sleeps until `deadline` using the runtime's timers, or forever without one.
pub async fn sleep_until(deadline: Option<Instant>) {
    let Some(deadline) = deadline else { return std::future::pending().await };
    loop {
        let left = deadline.since(clock::now());
        if left.is_zero() {
            return;
        }
        tokio::time::sleep(slew_safe_wait(left)).await;
    }
}

#[cfg(target_os = "linux")]
mod system {
    use std::time::Duration;

    use rustix::time::{
        Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
    };
    use tokio::io::AsyncReadExt;
    use tokio::net::unix::pipe;

    use super::{Instant, clock, io, slew_safe_wait};

    const NEVER: Timespec = Timespec { tv_sec: 0, tv_nsec: 0 };

    /// One alarm of this process.
    #[derive(Debug)]
    pub struct Alarm {
        /// The timerfd, wrapped as a pipe because the runtime has no safe type for a timer.
        timer: pipe::Receiver,
        set: Option<Instant>,
    }

    impl Alarm {
        /// Creates an alarm.
        ///
        /// # Errors
        /// Fails if the system has no free descriptor.
        pub fn new() -> io::Result<Self> {
            let flags = TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK;
            let timer = timerfd_create(TimerfdClockId::Boottime, flags)?;
            Ok(Self { timer: pipe::Receiver::from_owned_fd_unchecked(timer)?, set: None })
        }

        /// Waits until `deadline`, or forever without one. After a cancellation, only the new deadline counts.
        pub async fn until(&mut self, deadline: Option<Instant>) {
            if let Err(error) = self.wait(deadline).await {
                log::error!("cannot set a system timer: {error}; using the timers of the runtime instead");
                self.set = None;
                super::sleep_until(deadline).await;
            }
        }

        async fn wait(&mut self, deadline: Option<Instant>) -> io::Result<()> {
            if self.set != deadline {
                self.arm(deadline)?;
            }
            loop {
                // The buffer is larger than the data, so that the runtime sees that nothing is left.
                let _size = self.timer.read(&mut [0; 2 * size_of::<u64>()]).await?;
                self.set = None;
                if deadline.is_none_or(|at| clock::now() >= at) {
                    return Ok(());
                }
                self.arm(deadline)?;
            }
        }

        /// Sets the timer for the next check of the clock.
        fn arm(&mut self, deadline: Option<Instant>) -> io::Result<()> {
            let value = deadline.map_or(NEVER, |at| timespec(slew_safe_wait(at.since(clock::now()))));
            let times = Itimerspec { it_interval: NEVER, it_value: value };
            timerfd_settime(&self.timer, TimerfdTimerFlags::empty(), &times)?;
            self.set = deadline;
            Ok(())
        }
    }

    pub(crate) fn timespec(span: Duration) -> Timespec {
        // Zero would mean never.
        let ns = if span.is_zero() { 1 } else { span.subsec_nanos().into() };
        Timespec { tv_sec: span.as_secs().try_into().unwrap_or(i64::MAX), tv_nsec: ns }
    }
}

#[cfg(not(target_os = "linux"))]
mod system {
    use super::{Instant, io};

    /// One alarm of this process.
    #[derive(Debug)]
    pub struct Alarm;

    impl Alarm {
        /// Creates an alarm.
        ///
        /// # Errors
        /// Never fails.
        pub const fn new() -> io::Result<Self> {
            Ok(Self)
        }

        /// Waits until `deadline`, or forever without one. After a cancellation, only the new deadline counts.
        pub async fn until(&mut self, deadline: Option<Instant>) {
            super::sleep_until(deadline).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn run<T>(work: impl Future<Output = T>) -> T {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(work)
    }

    #[test]
    fn alarm_never_wakes_before_its_deadline() {
        run(async {
            let mut alarm = Alarm::new().unwrap();
            for ms in [0, 1, 20] {
                let deadline = clock::now() + Duration::from_millis(ms);
                alarm.until(Some(deadline)).await;
                assert!(clock::now() >= deadline);
            }
            // A deadline that has long passed, twice.
            for _ in 0..2 {
                alarm.until(Some(Instant::from_nanos(0))).await;
            }
        });
    }

    #[test]
    fn only_the_last_deadline_counts() {
        run(async {
            let mut alarm = Alarm::new().unwrap();
            let (soon, later) = (clock::now() + Duration::from_millis(5), clock::now() + Duration::from_millis(60));
            tokio::select! {
                biased;
                () = alarm.until(Some(soon)) => panic!("it was not its time"),
                () = std::future::ready(()) => {}
            }
            // Let the first deadline pass while nothing waits for it.
            while clock::now() <= soon {}
            alarm.until(Some(later)).await;
            assert!(clock::now() >= later);
            let never = alarm.until(None);
            assert!(tokio::time::timeout(Duration::from_millis(30), never).await.is_err());
        });
    }
}
