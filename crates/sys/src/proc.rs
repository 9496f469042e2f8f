//! Reads information about Linux processes from /proc (proc(5)).

use std::fmt::Display;
use std::{fs, io};

use rustix::io::Errno;
use rustix::process::Pid;

use crate::proc_stat::StatLine;

/// The fields of `/proc/PID/stat` that hastmon uses.
#[derive(Debug)]
pub struct Stat {
    /// The main thread has exited and has not been reaped yet. Other threads may still run.
    pub is_zombie: bool,
    /// The parent's PID.
    pub parent: i32,
    /// The process group id.
    pub group: i32,
    /// The session id; 0 if the session leader is outside of this container.
    pub session: i32,
    /// The number of threads.
    pub threads: u32,
    /// The start time, in hundredths of a second since boot.
    pub start_time: String,
}

/// The PIDs of all processes, in directory order.
///
/// # Errors
/// If /proc cannot be read.
pub fn all() -> io::Result<impl Iterator<Item = io::Result<Pid>>> {
    let number = |process: fs::DirEntry| Pid::from_raw(process.file_name().to_str()?.parse().ok()?);
    Ok(fs::read_dir("/proc")?.filter_map(move |process| process.map(number).transpose()))
}

/// Reads a /proc file of a process, given by PID or as `self`. `None` if the process has exited or access is denied.
///
/// # Errors
/// If memory or file descriptors have run out.
pub fn read(process: impl Display, file: &str) -> io::Result<Option<Vec<u8>>> {
    let is_shortage =
        |error: &io::Error| matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM));
    match fs::read(format!("/proc/{process}/{file}")) {
        Ok(text) => Ok(Some(text)),
        Err(error) if is_shortage(&error) => Err(error),
        Err(_) => Ok(None),
    }
}

/// Reads and parses `/proc/PID/stat`.
///
/// # Errors
/// As for [`read`].
pub fn stat(process: impl Display) -> io::Result<Option<Stat>> {
    Ok(read(process, "stat")?.and_then(|text| Stat::parse(&text)))
}

/// The PID and name of a process: `4711 (nginx)`.
pub fn name(process: impl Display) -> String {
    let name = fs::read_to_string(format!("/proc/{process}/comm")).unwrap_or_default();
    format!("{process} ({})", name.trim_end())
}

/// A bit mask from this thread's status file, such as `CapEff`.
#[must_use]
pub fn bits(name: &str) -> Option<u64> {
    let status = fs::read_to_string("/proc/thread-self/status").ok()?;
    let bits = status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
    u64::from_str_radix(bits.trim(), 16).ok()
}

impl Stat {
    fn parse(text: &[u8]) -> Option<Self> {
        let line = StatLine::parse(text)?;
        Some(Self {
            is_zombie: line.is_zombie(),
            parent: line.field(4)?,
            group: line.field(5)?,
            session: line.field(6)?,
            threads: line.field(20)?,
            start_time: line.field(22)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stat_is_parsed_whatever_the_process_name() {
        let text = b"12 (a) Z 7 \xff) S 1 34 56 0 -1 0 0 0 0 0 0 0 0 0 20 0 2 0 789 0";
        let stat = Stat::parse(text).unwrap();
        assert_eq!((stat.is_zombie, stat.parent, stat.group, stat.session), (false, 1, 34, 56));
        assert_eq!((stat.threads, stat.start_time.as_str()), (2, "789"));
        assert!(Stat::parse(b"12 (a) S 1").is_none());
    }
}
