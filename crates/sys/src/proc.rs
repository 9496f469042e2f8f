//! Reads information about Linux processes from /proc (proc(5)). A process is given by its PID, or as `self` or
//! `thread-self`. Names and paths may hold any bytes. On other systems, every process seems to have exited.

use std::fmt::Display;
use std::os::fd::RawFd;
use std::path::PathBuf;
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

/// The path of a file of a process, or of its directory if `file` is empty.
pub fn path(process: impl Display, file: &str) -> PathBuf {
    format!("/proc/{process}/{file}").into()
}

/// A path that leads to an open file of this process.
pub fn own_descriptor(descriptor: RawFd) -> PathBuf {
    path("self", &format!("fd/{descriptor}"))
}

/// Reads a file of a process. `None` if the process has exited or access is denied.
///
/// # Errors
/// If memory or file descriptors have run out.
pub fn read(process: impl Display, file: &str) -> io::Result<Option<Vec<u8>>> {
    let is_shortage =
        |error: &io::Error| matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM));
    match fs::read(path(process, file)) {
        Ok(text) => Ok(Some(text)),
        Err(error) if is_shortage(&error) => Err(error),
        Err(_) => Ok(None),
    }
}

/// A file of a process as text, with invalid bytes replaced. Empty if it cannot be read.
pub fn text(process: impl Display, file: &str) -> String {
    String::from_utf8_lossy(&fs::read(path(process, file)).unwrap_or_default()).into_owned()
}

/// The target of a link of a process, such as `cwd` or `ns/pid`.
pub fn link(process: impl Display, file: &str) -> Option<PathBuf> {
    fs::read_link(path(process, file)).ok()
}

/// The path of the program that a process runs, even if that file has been replaced.
pub fn program(process: impl Display) -> Option<String> {
    Some(link(process, "exe")?.to_string_lossy().trim_end_matches(" (deleted)").to_owned())
}

/// The open descriptors of a process, each with the path of its link. The links are not followed.
pub fn descriptors(process: impl Display) -> impl Iterator<Item = (RawFd, PathBuf)> {
    let entries = fs::read_dir(path(process, "fd")).into_iter().flatten().flatten();
    entries.filter_map(|entry| Some((entry.file_name().to_str()?.parse().ok()?, entry.path())))
}

/// The children of a process's main thread, oldest first. Some kernels list none.
pub fn children(process: impl Display) -> Vec<Pid> {
    let listed = text(&process, &format!("task/{process}/children"));
    listed.split_whitespace().filter_map(|number| Pid::from_raw(number.parse().ok()?)).collect()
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
    format!("{process} ({})", text(&process, "comm").trim_end())
}

/// The value of a field in the `status` file of a process, such as `Uid`.
pub fn status(process: impl Display, field: &str) -> Option<String> {
    let all = text(process, "status");
    Some(all.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'))?.trim().to_owned())
}

/// A bit mask from the `status` file, such as `CapEff`.
pub fn bits(process: impl Display, field: &str) -> Option<u64> {
    u64::from_str_radix(&status(process, field)?, 16).ok()
}

/// How often the main thread of a process has slept.
pub fn sleeps(process: impl Display) -> Option<u64> {
    status(process, "voluntary_ctxt_switches")?.parse().ok()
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

    #[cfg(target_os = "linux")]
    #[test]
    fn status_is_read_whatever_the_process_name() {
        let test = || {
            fs::write(path("thread-self", "comm"), b"caf\xe9").unwrap();
            assert_eq!(status("thread-self", "Tgid"), Some(std::process::id().to_string()));
            assert!(bits("thread-self", "SigIgn").is_some() && sleeps("thread-self").is_some());
            assert_eq!(status("thread-self", "Tg"), None);
        };
        std::thread::spawn(test).join().unwrap();
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn descriptors_are_listed_until_the_process_has_exited() {
        use std::process::{Command, Stdio};
        let mut child = Command::new("cat").stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
        let output = descriptors(child.id()).find(|(number, _)| *number == 1).unwrap().1;
        assert_eq!(output.read_link().unwrap(), PathBuf::from("/dev/null"));
        child.wait().unwrap();
        assert_eq!((descriptors(child.id()).count(), program(child.id())), (0, None));
    }

    #[test]
    fn stat_is_parsed_whatever_the_process_name() {
        let text = b"12 (a) Z 7 \xff) S 1 34 56 0 -1 0 0 0 0 0 0 0 0 0 20 0 2 0 789 0";
        let stat = Stat::parse(text).unwrap();
        assert_eq!((stat.is_zombie, stat.parent, stat.group, stat.session), (false, 1, 34, 56));
        assert_eq!((stat.threads, stat.start_time.as_str()), (2, "789"));
        assert!(Stat::parse(b"12 (a) S 1").is_none());
    }
}
