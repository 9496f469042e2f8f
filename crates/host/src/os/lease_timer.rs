//! The lease timer: a system timer for the end of a worker's permit. The worker waits on it, and only the daemon
//! extends it, at each renewal. A thousand workers thus sleep while their leases are renewed, and each wakes in time
//! when its lease ends, whatever has happened to the daemon.
//!
//! The timer also stores the end of the lease, as its repeat interval. Nothing waits for that repeat, and the worker
//! can read the value without another process. On systems without such timers, the daemon sends messages instead.

pub use self::system::{LeaseTimer, create, extend};

#[cfg(target_os = "linux")]
mod system {
    use std::io;
    use std::os::fd::{AsFd, OwnedFd};

    use hastmon_core::lease::FOREVER;
    use hastmon_core::time::{Duration, Instant, slew_safe_wait};
    use rustix::time::{
        Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_gettime,
        timerfd_settime,
    };
    use tokio::io::AsyncReadExt;
    use tokio::net::unix::pipe;

    use crate::os::alarm::timespec;
    use crate::os::clock;

    /// Creates a timer that two processes can share.
    ///
    /// # Errors
    /// Fails if the system has no free descriptor.
    pub fn create() -> io::Result<OwnedFd> {
        Ok(timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK)?)
    }

    /// Sets the end of the lease. The timer fires slightly before `end`.
    ///
    /// # Errors
    /// Fails if the system refuses. The timer is then unchanged.
    pub fn extend(timer: impl AsFd, end: Instant) -> io::Result<()> {
        let value = timespec(slew_safe_wait(end.since(clock::now())));
        let end = Duration::from_nanos(end.as_nanos());
        timerfd_settime(
            timer,
            TimerfdTimerFlags::empty(),
            &Itimerspec { it_interval: timespec(end), it_value: value },
        )?;
        Ok(())
    }

    /// The worker's side of the timer.
    #[derive(Debug)]
    pub struct LeaseTimer(pipe::Receiver);

    impl LeaseTimer {
        /// Wraps a timer received from the daemon.
        ///
        /// # Errors
        /// Fails if the descriptor cannot be registered with the runtime.
        pub fn new(timer: OwnedFd) -> io::Result<Self> {
            // Wrap it as a pipe, because the runtime has no safe type for a timer.
            Ok(Self(pipe::Receiver::from_owned_fd_unchecked(timer)?))
        }

        /// The end of the lease, as last set by the daemon.
        pub fn end(&self) -> Option<Instant> {
            let Timespec { tv_sec, tv_nsec } = timerfd_gettime(&self.0).ok()?.it_interval;
            let span = Duration::new(tv_sec.try_into().ok()?, tv_nsec.try_into().ok()?);
            match i64::try_from(span.as_nanos()).ok()? {
                0 => None,
                // The largest value that the kernel stores.
                i64::MAX => Some(FOREVER),
                ns => Some(Instant::from_nanos(ns.unsigned_abs())),
            }
        }

        /// Waits until the timer fires. It may fire early, because clocks are slewed.
        ///
        /// # Errors
        /// Fails if the timer cannot be read.
        pub async fn expired(&mut self) -> io::Result<()> {
            self.0.read(&mut [0; 2 * size_of::<u64>()]).await.map(drop)
        }
    }
}

#[cfg(not(target_os = "linux"))]
mod system {
    use std::io;
    use std::os::fd::{AsFd, OwnedFd};

    use hastmon_core::time::Instant;

    /// This system has no such timers.
    ///
    /// # Errors
    /// Always fails.
    pub fn create() -> io::Result<OwnedFd> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// # Errors
    /// Always.
    pub fn extend(_: impl AsFd, _: Instant) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// An uninhabited type, because this system has no such timers.
    #[derive(Debug)]
    pub enum LeaseTimer {}

    impl LeaseTimer {
        /// # Errors
        /// Always.
        pub fn new(_: OwnedFd) -> io::Result<Self> {
            Err(io::ErrorKind::Unsupported.into())
        }

        /// Unreachable, because no timer can exist.
        pub const fn end(&self) -> Option<Instant> {
            match *self {}
        }

        /// # Errors
        /// None.
        pub async fn expired(&mut self) -> io::Result<()> {
            match *self {}
        }
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::time::Duration;

    use hastmon_core::lease::FOREVER;

    use super::*;
    use crate::os::clock;

    #[test]
    fn waiter_sleeps_while_the_timer_is_extended_and_then_knows_the_end() {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            let theirs = create().unwrap();
            let mut ours = LeaseTimer::new(theirs.try_clone().unwrap()).unwrap();
            assert_eq!(ours.end(), None);
            let ms = Duration::from_millis;
            let began = clock::now();
            extend(&theirs, FOREVER).unwrap();
            assert_eq!(ours.end(), Some(FOREVER));
            extend(&theirs, began + ms(30)).unwrap();
            // The timer is extended without the waiting side doing anything.
            extend(&theirs, began + Duration::from_nanos(400_000_007)).unwrap();
            ours.expired().await.unwrap();
            assert!(clock::now().since(began) >= ms(200));
            assert_eq!(ours.end(), Some(began + Duration::from_nanos(400_000_007)));
        });
    }
}
