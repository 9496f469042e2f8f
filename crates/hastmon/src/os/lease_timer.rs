//! The end of the permit of a worker: a timer of the system that the worker waits for, and that its main daemon alone moves on with
//! each renewal. So a thousand workers sleep while their leases are renewed, and each wakes in time when that ends, whatever has become of the daemon.
//! Decides nothing.
//!
//! The timer carries the end of the lease, too, as the interval at which it would ring again: nobody waits for that, and it is read at once with no
//! other process. Where the system has no such timers, the daemon tells the worker instead.

pub use self::system::{LeaseTimer, create, move_on};

#[cfg(target_os = "linux")]
mod system {
    use std::io;
    use std::os::fd::{AsFd, OwnedFd};

    use hastmon_core::lease::FOR_EVER;
    use hastmon_core::time::{Duration, Instant, look_after};
    use rustix::time::{
        Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_gettime,
        timerfd_settime,
    };
    use tokio::io::AsyncReadExt;
    use tokio::net::unix::pipe;

    use crate::os::alarm::timespec;
    use crate::os::clock;

    /// A timer for two processes.
    ///
    /// # Errors
    /// The system has no more descriptors.
    pub fn create() -> io::Result<OwnedFd> {
        Ok(timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK)?)
    }

    /// The lease runs until `end`, and the timer rings a little before.
    ///
    /// # Errors
    /// The system refuses; the timer is as before.
    pub fn move_on(timer: impl AsFd, end: Instant) -> io::Result<()> {
        let value = timespec(look_after(end.since(clock::now())));
        let end = Duration::from_nanos(end.as_nanos());
        timerfd_settime(
            timer,
            TimerfdTimerFlags::empty(),
            &Itimerspec { it_interval: timespec(end), it_value: value },
        )?;
        Ok(())
    }

    /// The end of the worker.
    #[derive(Debug)]
    pub struct LeaseTimer(pipe::Receiver);

    impl LeaseTimer {
        /// # Errors
        /// The descriptor cannot be watched.
        pub fn new(timer: OwnedFd) -> io::Result<Self> {
            // The runtime has no safe name for a timer: its pipe waits until there is something to read, and reads it.
            Ok(Self(pipe::Receiver::from_owned_fd_unchecked(timer)?))
        }

        /// Until when the lease runs, by the last word.
        pub fn end(&self) -> Option<Instant> {
            let Timespec { tv_sec, tv_nsec } = timerfd_gettime(&self.0).ok()?.it_interval;
            let span = Duration::new(tv_sec.try_into().ok()?, tv_nsec.try_into().ok()?);
            match i64::try_from(span.as_nanos()).ok()? {
                0 => None,
                // The most that the kernel keeps.
                i64::MAX => Some(FOR_EVER),
                ns => Some(Instant::from_nanos(ns.unsigned_abs())),
            }
        }

        /// Waits until it rings. It may ring early: clocks are slewed.
        ///
        /// # Errors
        /// It cannot be read.
        pub async fn rings(&mut self) -> io::Result<()> {
            self.0.read(&mut [0; 2 * size_of::<u64>()]).await.map(drop)
        }
    }
}

#[cfg(not(target_os = "linux"))]
mod system {
    use std::io;
    use std::os::fd::{AsFd, OwnedFd};

    use hastmon_core::time::Instant;

    /// There are none.
    ///
    /// # Errors
    /// Always.
    pub fn create() -> io::Result<OwnedFd> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// # Errors
    /// Always.
    pub fn move_on(_: impl AsFd, _: Instant) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// There are none.
    #[derive(Debug)]
    pub enum LeaseTimer {}

    impl LeaseTimer {
        /// # Errors
        /// Always.
        pub fn new(_: OwnedFd) -> io::Result<Self> {
            Err(io::ErrorKind::Unsupported.into())
        }

        /// Of none.
        pub const fn end(&self) -> Option<Instant> {
            match *self {}
        }

        /// # Errors
        /// None.
        pub async fn rings(&mut self) -> io::Result<()> {
            match *self {}
        }
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::time::Duration;

    use hastmon_core::lease::FOR_EVER;

    use super::*;
    use crate::os::clock;

    #[test]
    fn who_waits_sleeps_as_long_as_somebody_else_moves_it_on_and_knows_the_end_then() {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            let theirs = create().unwrap();
            let mut ours = LeaseTimer::new(theirs.try_clone().unwrap()).unwrap();
            assert_eq!(ours.end(), None);
            let ms = Duration::from_millis;
            let began = clock::now();
            move_on(&theirs, FOR_EVER).unwrap();
            assert_eq!(ours.end(), Some(FOR_EVER));
            move_on(&theirs, began + ms(30)).unwrap();
            // Nobody looks at the clock in between.
            move_on(&theirs, began + Duration::from_nanos(400_000_007)).unwrap();
            ours.rings().await.unwrap();
            assert!(clock::now().since(began) >= ms(200));
            assert_eq!(ours.end(), Some(began + Duration::from_nanos(400_000_007)));
        });
    }
}
