//! Asks the kernel which files the processes of this host have open or mapped for writing.
//!
//! Files are identified by their inodes. A process in a container, or with a name outside the tree, knows other paths.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use hastmon_sys::proc;
use rustix::fs::OFlags;
use xxhash_rust::xxh3::xxh3_64;

use super::dir::Stat;
use super::index::short_mix;
use super::roots::Access;

/// The way in which a process can write to a file. Each one leaves fewer traces than the one before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum WriteMode {
    /// An ordinary descriptor. Its writes are notified, unless the name through which it was opened is not in the tree.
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
    let text_of = |file: &str| {
        String::from_utf8_lossy(&proc::read(process, file).ok().flatten().unwrap_or_default()).into_owned()
    };
    let mut files = Written::new();
    for link in fs::read_dir(format!("/proc/{process}/fd")).into_iter().flatten().flatten() {
        if let Some(inode) = Stat::cached(&link.path()).ok().and_then(inode_of)
            && let Some(mode) = descriptor_mode(&text_of(&format!("fdinfo/{}", link.file_name().display())))
        {
            files.entry(inode).and_modify(|known| *known = mode.max(*known)).or_insert(mode);
        }
    }
    for (start, end, path) in text_of("maps").lines().filter_map(writable_mapping) {
        // Following a link in `map_files` needs CAP_SYS_ADMIN. Without that, the mapping's path is looked up below the
        // process's root directory.
        let stat = Stat::cached(Path::new(&format!("/proc/{process}/map_files/{start:x}-{end:x}")))
            .or_else(|_| Stat::cached(Path::new(&format!("/proc/{process}/root{path}"))));
        files.extend(stat.ok().and_then(inode_of).map(|inode| (inode, WriteMode::Mapping)));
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

/// The addresses and the path in a line of /proc/PID/maps, if its mapping is shared and writable.
fn writable_mapping(line: &str) -> Option<(u64, u64, &str)> {
    let (range, rest) = line.split_once(' ')?;
    if !matches!(rest.as_bytes(), [_, b'w', _, b's', ..]) {
        return None;
    }
    let (start, end) = range.split_once('-')?;
    Some((u64::from_str_radix(start, 16).ok()?, u64::from_str_radix(end, 16).ok()?, rest.get(rest.find('/')?..)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_shared_writable_mappings_and_writing_descriptors_count() {
        let line = |access| format!("0040f000-00410000 {access} 00000000 fe:00 4711      /srv/my data/db");
        assert_eq!(writable_mapping(&line("rw-s")), Some((0x40_f000, 0x41_0000, "/srv/my data/db")));
        assert!(writable_mapping(&line("rw-p")).is_none() && writable_mapping(&line("r--s")).is_none());
        let mode = |flags: OFlags| descriptor_mode(&format!("pos:\t0\nflags:\t0{:o}\n", flags.bits()));
        assert_eq!(mode(OFlags::WRONLY | OFlags::APPEND), Some(WriteMode::Descriptor));
        assert_eq!(mode(OFlags::RDWR | OFlags::DIRECT), Some(WriteMode::Direct));
        assert_eq!(mode(OFlags::RDONLY | OFlags::DIRECT), None);
    }
}
