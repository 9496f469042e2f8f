//! Asks the kernel which files the processes of this host have open or mapped for writing.
//!
//! Files are identified by their inodes. A process in a container, or with a name outside the tree, knows other paths.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use hastmon_part::job::Job;
use hastmon_sys::proc;
use rustix::fs::OFlags;
use rustix::process::getpid;
use xxhash_rust::xxh3::xxh3_64;

use super::dir::Stat;
use super::index::short_mix;
use super::key::Key;
use super::roots::Access;

/// The search for a program that changes a standby's file considers this many other files of its directory.
const MAX_NEIGHBOURS: usize = 1000;
/// The search for such a program is given up after this time, because reading /proc can block.
const SEARCH_TIME: Duration = Duration::from_secs(2);

/// The way in which a process can write to a file. Each one leaves fewer traces than the one before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum WriteMode {
    /// An ordinary descriptor. Its writes are notified, unless the name through which it was opened is not in the tree.
    /// A read-only shared mapping of such a descriptor counts too, because mprotect(2) can make it writable for a moment.
    Descriptor,
    /// A descriptor with `O_DIRECT`, as programs use it for asynchronous I/O. Those writes are not notified.
    Direct,
    /// A shared mapping. No write is notified, and only the first one to a clean page changes the file's time.
    Mapping,
}

/// Files by their [`Entry::inode`](super::index::Entry::inode).
pub(super) type Written = BTreeMap<u32, WriteMode>;

/// The device numbers of the trees' file systems.
pub(super) type Disks = BTreeSet<(u32, u32)>;

pub(super) fn disks_of(access: &mut Access) -> Disks {
    let roots = access.roots.clone();
    roots.0.iter().filter_map(|root| Some(access.stat(&root.key).ok()??.device())).collect()
}

/// The files that each process can write to, by its ID. The number beside them is a hash of /proc/PID/stat, which
/// changes when the process has run.
#[derive(Default)]
pub(super) struct Writers(BTreeMap<i32, (u64, Written)>);

impl Writers {
    /// Lists the files on `disks` again. A process that has not run since this list was made keeps its files.
    pub(super) fn refreshed(mut self, disks: &Disks) -> Self {
        let mut all = BTreeMap::new();
        for process in proc::all().into_iter().flatten().flatten().map(|process| process.as_raw_nonzero().get()) {
            let Ok(Some(line)) = proc::read(process, "stat") else { continue };
            let activity = xxh3_64(&line);
            let files = match self.0.remove(&process) {
                Some((earlier, files)) if earlier == activity => files,
                _ => files_of(process, disks),
            };
            all.insert(process, (activity, files));
        }
        Self(all)
    }

    /// The files of all processes. If a file is open in several ways, it gets the one that leaves the fewest traces.
    pub(super) fn files(&self) -> Written {
        let mut all = Written::new();
        for (inode, mode) in self.0.values().flat_map(|(_, files)| files) {
            all.entry(*inode).and_modify(|known| *known = (*known).max(*mode)).or_insert(*mode);
        }
        all
    }

    /// The processes that can write to one of these files.
    pub(super) fn processes_of(&self, inodes: &[u32]) -> BTreeSet<i32> {
        let writing = self.0.iter().filter(|(_, (_, files))| inodes.iter().any(|inode| files.contains_key(inode)));
        writing.map(|(process, _)| *process).collect()
    }
}

/// A process that has ended, or that hastmon may not inspect, has no files.
fn files_of(process: i32, disks: &Disks) -> Written {
    let inode_of =
        |stat: Stat| (stat.kind().is_file() && disks.contains(&stat.device())).then(|| short_mix(&[stat.inode()]));
    let mut files = Written::new();
    for (number, link) in proc::descriptors(process) {
        if let Some(inode) = Stat::cached(&link).ok().and_then(inode_of)
            && let Some(mode) = descriptor_mode(&proc::text(process, &format!("fdinfo/{number}")))
        {
            files.entry(inode).and_modify(|known| *known = mode.max(*known)).or_insert(mode);
        }
    }
    for Mapping { start, end, path, is_writable } in proc::text(process, "maps").lines().filter_map(shared_mapping) {
        let link = proc::path(process, &format!("map_files/{start:x}-{end:x}"));
        // The link's own permissions show whether the file was opened for writing.
        if !is_writable && !link.symlink_metadata().is_ok_and(|link| !link.permissions().readonly()) {
            continue;
        }
        // Following a link in `map_files` needs CAP_SYS_ADMIN. Without that, the mapping's path is looked up below the
        // process's root directory.
        let stat = Stat::cached(&link).or_else(|_| Stat::cached(&proc::path(process, &format!("root{path}"))));
        if let Some(inode) = stat.ok().and_then(inode_of) {
            let mode = if is_writable { WriteMode::Mapping } else { WriteMode::Descriptor };
            files.entry(inode).and_modify(|known| *known = mode.max(*known)).or_insert(mode);
        }
    }
    files
}

/// Reads a file of /proc/PID/fdinfo. `None` for a descriptor that cannot write.
fn descriptor_mode(info: &str) -> Option<WriteMode> {
    let flags = info.lines().find_map(|line| line.strip_prefix("flags:"))?;
    let flags = OFlags::from_bits_retain(u32::from_str_radix(flags.trim(), 8).ok()?);
    let mode = if flags.contains(OFlags::DIRECT) { WriteMode::Direct } else { WriteMode::Descriptor };
    flags.intersects(OFlags::WRONLY | OFlags::RDWR).then_some(mode)
}

/// A file that a process has mapped with `MAP_SHARED`.
#[derive(Debug, PartialEq, Eq)]
struct Mapping<'a> {
    start: u64,
    end: u64,
    path: &'a str,
    is_writable: bool,
}

/// Reads a line of /proc/PID/maps. `None` unless it is a shared mapping of a file.
fn shared_mapping(line: &str) -> Option<Mapping<'_>> {
    let (range, rest) = line.split_once(' ')?;
    let [_, write, _, b's', ..] = rest.as_bytes() else { return None };
    let (start, end) = range.split_once('-')?;
    let (start, end) = (u64::from_str_radix(start, 16).ok()?, u64::from_str_radix(end, 16).ok()?);
    Some(Mapping { start, end, path: rest.get(rest.find('/')?..)?, is_writable: *write == b'w' })
}

/// The error for a file that has changed on the standby while it was being installed. It names the programs that have
/// this file open for writing, or else any replicated file beside it.
pub(super) fn changed_meanwhile(access: &mut Access, key: &Key) -> io::Error {
    let (parent, disks) = (key.parent(), disks_of(access));
    let names = access.directory(&parent).and_then(|dir| dir.names()).into_iter().flatten().map_while(Result::ok);
    let mut beside: Vec<Key> = names.take(MAX_NEIGHBOURS).map(|name| parent.join(&name)).collect();
    beside.retain(|other| access.roots.includes(other, false));
    let mut inode_of = |key: &Key| Some(short_mix(&[access.stat(key).ok()??.inode()]));
    let (own, others) = (Vec::from_iter(inode_of(key)), Vec::from_iter(beside.iter().filter_map(inode_of)));
    let search = Job::start(move || {
        let mut writers = Writers::default().refreshed(&disks);
        writers.0.remove(&getpid().as_raw_nonzero().get());
        let process = [own, others].iter().find_map(|inodes| writers.processes_of(inodes).pop_first());
        Ok(process.and_then(|process| Some((process, proc::read(process, "comm").ok()??))))
    });
    io::Error::other(match search.result(SEARCH_TIME) {
        Some(Ok(Some((process, name)))) => format!(
            "a program on the standby is changing it, probably {} (pid {process}). Stop that program there",
            String::from_utf8_lossy(&name).trim().replace(char::is_control, "?")
        ),
        _ => "a program on the standby is changing it, but does not keep it open. Look for cron jobs and timers there"
            .to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_shared_mappings_and_writing_descriptors_count() {
        let line = |access| format!("0040f000-00410000 {access} 00000000 fe:00 4711      /srv/my data/db");
        let mapping = |is_writable| Mapping { start: 0x40_f000, end: 0x41_0000, path: "/srv/my data/db", is_writable };
        assert_eq!(shared_mapping(&line("rw-s")), Some(mapping(true)));
        assert_eq!(shared_mapping(&line("r--s")), Some(mapping(false)));
        assert_eq!(shared_mapping(&line("rw-p")), None);
        let mode = |flags: OFlags| descriptor_mode(&format!("pos:\t0\nflags:\t0{:o}\n", flags.bits()));
        assert_eq!(mode(OFlags::WRONLY | OFlags::APPEND), Some(WriteMode::Descriptor));
        assert_eq!(mode(OFlags::RDWR | OFlags::DIRECT), Some(WriteMode::Direct));
        assert_eq!(mode(OFlags::RDONLY | OFlags::DIRECT), None);
    }
}
