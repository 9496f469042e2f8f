//! Finds a program whose record is missing, because /run was emptied or hidden by another mount while it ran. This
//! scans all processes of the host, so resources that search at the same time share one result.

use std::io;
use std::path::Path;

use super::ProcessEntry;

/// The environment variable that holds the record's path in a program and all its descendants.
pub(super) const RECORD_VARIABLE: &str = "HASTMON_RECORD";

/// The live processes of the program with this record path and control group.
///
/// # Errors
/// If the control group or the process table cannot be read.
#[cfg(target_os = "linux")]
pub(super) fn members(record: &Path, group: &str) -> io::Result<Vec<ProcessEntry>> {
    use super::table;
    use hastmon_sys::control_group;

    let near = control_group::path_below_own(group).map_or(Ok(Vec::new()), |group| control_group::all_in(&group))?;
    let near: Vec<ProcessEntry> = near.into_iter().filter_map(table::find).collect();
    if !near.is_empty() {
        return Ok(near);
    }
    // The program may have been started by a hastmon in another control group, for example one run from a shell.
    let all = record.ancestors().nth(2).map_or_else(search::all, search::shared)?;
    let own = all.into_iter().filter(|found| found.record == record).map(|found| found.entry);
    // The process may have exited since the scan.
    Ok(own.filter(|entry| table::find(entry.process).as_ref() == Some(entry)).collect())
}

/// Always empty: this system shows neither control groups nor the environment of a process.
#[cfg(not(target_os = "linux"))]
pub(super) fn members(_record: &Path, _group: &str) -> io::Result<Vec<ProcessEntry>> {
    Ok(Vec::new())
}

/// The process scan, and the cache file through which later searches reuse its result.
#[cfg(target_os = "linux")]
mod search {
    use std::fmt::Write as _;
    use std::fs::{self, File};
    use std::io::{self, Read as _, Seek as _, Write as _};
    use std::path::{Path, PathBuf};
    use std::time::Duration;

    use rustix::fs::{FlockOperation, flock};
    use rustix::process::Pid;

    use super::{ProcessEntry, RECORD_VARIABLE};
    use crate::process::table;
    use hastmon_sys::program::now;

    /// How long a scan result is reused. Starting a thousand resources takes a minute, and a scan of their host up to a
    /// second.
    const CACHE_LIFETIME: Duration = Duration::from_secs(10);

    /// A process that belongs to a program.
    pub(super) struct FoundProcess {
        pub(super) record: PathBuf,
        pub(super) entry: ProcessEntry,
    }

    /// All live processes of all hastmon programs.
    pub(super) fn all() -> io::Result<Vec<FoundProcess>> {
        // Skip other PID namespaces: a container may run its own hastmon with the same names.
        let own = hastmon_sys::proc::link("self", "ns/pid");
        let found = |entry: ProcessEntry| {
            let record = table::variable(entry.process, RECORD_VARIABLE)?.into();
            (hastmon_sys::proc::link(entry.process, "ns/pid") == own).then_some(FoundProcess { record, entry })
        };
        Ok(table::all()?.into_iter().filter_map(found).collect())
    }

    /// Like `all`, but reuses a recent result of any process. A caller that arrives during a scan waits for it.
    pub(super) fn shared(directory: &Path) -> io::Result<Vec<FoundProcess>> {
        let Ok(mut file) = open(directory) else { return all() };
        let mut text = String::new();
        // An unreadable cache is treated like an expired one.
        let _ = file.read_to_string(&mut text);
        let began = now();
        if let Some(found) = parse(&text, began) {
            return Ok(found);
        }
        let found = all()?;
        // If the cache cannot be written, the next caller scans again.
        let _ = file
            .set_len(0)
            .and_then(|()| file.rewind())
            .and_then(|()| file.write_all(to_text(&found, began).as_bytes()));
        Ok(found)
    }

    fn open(directory: &Path) -> io::Result<File> {
        fs::create_dir_all(directory)?;
        let file =
            File::options().create(true).truncate(false).read(true).write(true).open(directory.join("programs"))?;
        flock(&file, FlockOperation::LockExclusive)?;
        Ok(file)
    }

    /// One process per line, then the start time of the scan. That comes last, so its presence shows that the list is
    /// complete.
    fn to_text(all: &[FoundProcess], start_time: Duration) -> String {
        let mut text = String::new();
        for FoundProcess { record, entry: ProcessEntry { process, session, start_time } } in all {
            // Writing to a string cannot fail.
            let _ = writeln!(text, "{process} {session} {start_time} {}", record.display());
        }
        let _ = writeln!(text, "{}", start_time.as_millis());
        text
    }

    fn parse(text: &str, now: Duration) -> Option<Vec<FoundProcess>> {
        let (processes, start_time) = text.strip_suffix('\n')?.rsplit_once('\n').unwrap_or(("", text.trim_end()));
        let age = now.checked_sub(Duration::from_millis(start_time.parse().ok()?))?;
        let found = |line: &str| {
            let mut words = line.splitn(4, ' ');
            let process = Pid::from_raw(words.next()?.parse().ok()?)?;
            let (session, start_time) = (words.next()?.parse().ok()?, words.next()?.to_owned());
            Some(FoundProcess { record: words.next()?.into(), entry: ProcessEntry { process, session, start_time } })
        };
        // Skip unparsable lines: a real record path has no line breaks, but another process may set the variable to
        // anything.
        (age < CACHE_LIFETIME).then(|| processes.lines().filter_map(found).collect())
    }

    #[cfg(test)]
    mod tests {
        use super::*;

        #[test]
        fn cached_scan_is_used_only_while_fresh_and_complete() {
            let entry = ProcessEntry { process: Pid::from_raw(7).unwrap(), session: 5, start_time: "99".to_owned() };
            let found = FoundProcess { record: "/run/hastmon/resource-a b/process@a".into(), entry: entry.clone() };
            let searched = Duration::from_secs(1000);
            let text = to_text(&[found], searched);
            let read = |text: &str, later: Duration| {
                parse(text, searched + later)
                    .map(|all| all.into_iter().map(|found| (found.record, found.entry)).collect())
            };
            let expected = vec![(PathBuf::from("/run/hastmon/resource-a b/process@a"), entry)];
            assert_eq!(read(&text, CACHE_LIFETIME / 2), Some(expected));
            assert_eq!(read(&text, CACHE_LIFETIME), None::<Vec<_>>);
            assert_eq!(read(&to_text(&[], searched), Duration::ZERO), Some(Vec::new()));
            assert_eq!((0..text.len()).find(|end| read(&text[..*end], Duration::ZERO).is_some()), None);
            assert!(parse(&text, searched - Duration::from_millis(1)).is_none(), "it is of another boot");
        }
    }
}
