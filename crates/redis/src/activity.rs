//! Tells a server that works on a slow command from one that is frozen. Neither answers.

use std::time::Duration;

use hastmon_sys::proc;
use hastmon_sys::proc_stat::StatLine;
use rustix::process::Pid;

use super::instance::HUNG_AFTER;

/// The use of the processor by the server's main thread, which runs all commands. Other threads and a background save
/// continue while that thread is stuck, so they do not count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Usage {
    ticks: u64,
    /// The number of waits. A save to a slow disk needs hardly any ticks, but wakes up for each write.
    waits: u64,
}

impl Usage {
    /// Returns `None` without the /proc of Linux.
    pub(super) fn of(main: Pid) -> Option<Self> {
        let stat = proc::text(main, &format!("task/{main}/stat"));
        let ticks = StatLine::parse(stat.as_bytes())?.ticks()?;
        Some(Self { ticks, waits: proc::sleeps(main)? })
    }
}

/// The samples since the server has stopped answering.
#[derive(Default)]
pub(super) struct Activity {
    last: Option<(Duration, Usage)>,
    /// The server is known to have run after this time.
    ran_after: Option<Duration>,
}

impl Activity {
    /// Records a sample, and returns whether the server may have run within [`HUNG_AFTER`].
    pub(super) fn observe(&mut self, now: Duration, usage: Option<Usage>) -> bool {
        if let Some(usage) = usage {
            // One sample cannot show a freeze.
            let Some((at, before)) = self.last.replace((now, usage)) else { return true };
            if before != usage {
                self.ran_after = Some(at);
                return true;
            }
        }
        self.ran_after.is_some_and(|at| now < at + HUNG_AFTER)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first second at which the server counts as frozen, with one sample a second.
    fn frozen_at(usage: impl Fn(u64) -> Option<Usage>) -> Option<u64> {
        let mut activity = Activity::default();
        (0..100).find(|second| !activity.observe(Duration::from_secs(*second), usage(*second)))
    }

    #[test]
    fn server_works_only_while_it_computes_or_wakes_up() {
        assert_eq!(frozen_at(|second| Some(Usage { ticks: second, waits: 0 })), None);
        assert_eq!(frozen_at(|second| Some(Usage { ticks: 0, waits: second / 2 + second.min(1) })), None);
        assert_eq!(frozen_at(|second| Some(Usage { ticks: second.min(20), waits: 0 })), Some(24));
        assert_eq!(frozen_at(|_| Some(Usage { ticks: 7, waits: 7 })), Some(1));
        assert_eq!(frozen_at(|_| None), Some(0));
    }
}
