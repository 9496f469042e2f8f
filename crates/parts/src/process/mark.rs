//! What belongs to a program where there are no control groups: all that it starts inherits two marks. One is a variable. But a server that sets its title
//! writes over its environment, and that of another user's process may not be read in a container. So the other one is the limit on file locks, which
//! Linux shows to everybody and has not enforced since 2.4.

use super::{Entry, table};

/// The variable.
pub(super) const MARK: &str = "HASTMON_PROCESS";

/// What the variable has: no other process has had that number and that beginning.
pub(super) fn variable(main: &Entry) -> String {
    format!("{}-{}", main.process, main.began)
}

#[cfg(target_os = "linux")]
pub(super) use limit::{has, set};

#[cfg(target_os = "linux")]
mod limit {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

    use super::{Entry, MARK, table, variable};
    use crate::proc;

    /// Bits for the beginning, in hundredths of a second since the boot: 348 years.
    const BEGAN_BITS: u32 = 40;

    /// Beyond anything that a program could need.
    fn of(main: &Entry) -> Option<u64> {
        Some(u64::try_from(main.process.as_raw_pid()).ok()? << BEGAN_BITS | main.began.parse::<u64>().ok()?)
    }

    /// Marks this process, which is `main`.
    pub(in super::super) fn set(main: &Entry) {
        // Where an administrator has set a limit, the variable has to do.
        let _ = setrlimit(Resource::Locks, Rlimit { current: of(main), ..getrlimit(Resource::Locks) });
    }

    /// Whether a process has a mark of `main`.
    pub(in super::super) fn has(entry: &Entry, main: &Entry) -> bool {
        // Most processes of a host are older, and nothing need be read of them.
        let began = |entry: &Entry| entry.began.parse::<u64>().ok();
        let limit = || {
            let text = String::from_utf8(proc::read(entry.process, "limits").ok()??).ok()?;
            text.split_once("Max file locks")?.1.split_whitespace().next()?.parse::<u64>().ok()
        };
        began(entry) >= began(main)
            && (limit().is_some_and(|limit| Some(limit) == of(main))
                || table::variable(entry.process, MARK) == Some(variable(main)))
    }
}

#[cfg(not(target_os = "linux"))]
pub(super) const fn set(_: &Entry) {}

#[cfg(not(target_os = "linux"))]
pub(super) fn has(entry: &Entry, main: &Entry) -> bool {
    table::variable(entry.process, MARK) == Some(variable(main))
}
