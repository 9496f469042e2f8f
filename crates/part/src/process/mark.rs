//! Identifies a program's descendants where there are no control groups, by two marks that they inherit. One is an
//! environment variable. But a server that sets its title overwrites its environment, and in a container another user's
//! environment may be unreadable. So the second mark is the limit on file locks, which Linux shows to everybody and has
//! not enforced since 2.4.

use super::{ProcessEntry, table};

/// The environment variable that marks a program's processes.
pub(super) const MARK_VARIABLE: &str = "HASTMON_PROCESS";

/// The variable's value: the main process's PID and start time, which are unique together.
pub(super) fn variable(main: &ProcessEntry) -> String {
    format!("{}-{}", main.process, main.start_time)
}

#[cfg(target_os = "linux")]
pub(super) use limit::{has, set};

#[cfg(target_os = "linux")]
mod limit {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

    use super::{MARK_VARIABLE, ProcessEntry, table, variable};
    use hastmon_sys::proc;

    /// The bits for the start time, in hundredths of a second since boot: enough for 348 years.
    const START_TIME_BITS: u32 = 40;

    /// The limit value that encodes `main`. It is far higher than any program needs.
    fn limit_value(main: &ProcessEntry) -> Option<u64> {
        Some(u64::try_from(main.process.as_raw_pid()).ok()? << START_TIME_BITS | main.start_time.parse::<u64>().ok()?)
    }

    /// Marks this process, which is `main`.
    pub(in super::super) fn set(main: &ProcessEntry) {
        // This fails if an administrator has set a hard limit. Then only the variable marks the program.
        let _ = setrlimit(Resource::Locks, Rlimit { current: limit_value(main), ..getrlimit(Resource::Locks) });
    }

    /// Whether a process has a mark of `main`.
    pub(in super::super) fn has(entry: &ProcessEntry, main: &ProcessEntry) -> bool {
        // Compare start times first: most processes are older than `main`, so nothing more has to be read for them.
        let began = |entry: &ProcessEntry| entry.start_time.parse::<u64>().ok();
        let limit = || {
            let text = String::from_utf8(proc::read(entry.process, "limits").ok()??).ok()?;
            text.split_once("Max file locks")?.1.split_whitespace().next()?.parse::<u64>().ok()
        };
        began(entry) >= began(main)
            && (limit().is_some_and(|limit| Some(limit) == limit_value(main))
                || table::variable(entry.process, MARK_VARIABLE) == Some(variable(main)))
    }
}

#[cfg(not(target_os = "linux"))]
pub(super) const fn set(_: &ProcessEntry) {}

#[cfg(not(target_os = "linux"))]
pub(super) fn has(entry: &ProcessEntry, main: &ProcessEntry) -> bool {
    table::variable(entry.process, MARK_VARIABLE) == Some(variable(main))
}
