//! Finds the processes that use a file system on Linux, through /proc and without touching a disk.

use std::fs;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use hastmon_sys::proc;
use rustix::fs::{AtFlags, CWD, FileType, Mode, OFlags, StatxFlags, open, statx};
use rustix::process::{Pid, getpid};

/// The ancestors of a process are followed this far. The bound only matters if process ids are reused during the walk.
const MOST_ANCESTORS: usize = 64;

/// Where a file is that a process holds.
pub(super) struct HeldFile {
    /// The id of the mount through which it was opened.
    pub(super) mount: u64,
    /// The numbers of its disk, unless the file system refuses to answer.
    pub(super) disk: Option<(u32, u32)>,
    /// The numbers of the block device that the file stands for, if it is one.
    pub(super) device: Option<(u32, u32)>,
}

impl HeldFile {
    /// Follows a link such as /proc/1234/cwd.
    fn behind(link: &Path) -> Option<Self> {
        let found = statx(CWD, link, AtFlags::STATX_DONT_SYNC, StatxFlags::MNT_ID | StatxFlags::TYPE).ok();
        let disk = found.map(|found| (found.stx_dev_major, found.stx_dev_minor));
        let known = found.filter(|found| found.stx_mask & StatxFlags::MNT_ID.bits() != 0);
        let device = found.filter(|found| FileType::from_raw_mode(found.stx_mode.into()) == FileType::BlockDevice);
        let device = device.map(|found| (found.stx_rdev_major, found.stx_rdev_minor));
        Some(Self { mount: known.map(|found| found.stx_mnt_id).or_else(|| mount_id(link))?, disk, device })
    }
}

/// The mount id of a file for which statx(2) has none: before Linux 5.8, and on XFS that has been shut down.
fn mount_id(link: &Path) -> Option<u64> {
    let file = open(link, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).ok()?;
    let info = proc::text("self", &format!("fdinfo/{}", file.as_raw_fd()));
    info.lines().find_map(|line| line.strip_prefix("mnt_id:"))?.trim().parse().ok()
}

/// One matching file of a process: its working or root directory, its program, or an open or mapped file.
fn held(process: Pid, matches: impl Fn(&HeldFile) -> bool) -> Option<PathBuf> {
    let own = ["cwd", "root", "exe"].map(|name| proc::path(process, name));
    let mapped = fs::read_dir(proc::path(process, "map_files")).into_iter().flatten().flatten();
    let open = proc::descriptors(process).map(|(_, link)| link);
    let mut all = own.into_iter().chain(open).chain(mapped.map(|entry| entry.path()));
    all.find(|link| HeldFile::behind(link).is_some_and(|file| matches(&file))).and_then(|link| fs::read_link(link).ok())
}

/// Names each process that holds a matching file, with one such file. It takes some 40 ms on a host with many
/// processes.
pub(super) fn describe(matches: impl Fn(&HeldFile) -> bool) -> Vec<String> {
    let with_path =
        |process| Some(format!("process {} has {}", proc::name(process), held(process, &matches)?.display()));
    processes().filter_map(with_path).collect()
}

/// The processes that hold a matching file, except process 1, hastmon's own processes and the ancestors of this one.
pub(super) fn to_end(matches: impl Fn(&HeldFile) -> bool) -> Vec<(Pid, String)> {
    let parent = |pid: &Pid| Pid::from_raw(proc::stat(pid).ok()??.parent);
    let ancestors: Vec<Pid> = std::iter::successors(Some(getpid()), parent).take(MOST_ANCESTORS).collect();
    let others = processes().filter(|pid| !pid.is_init() && !ancestors.contains(pid));
    let is_user = |pid: &Pid| held(*pid, &matches).is_some() && !is_hastmon(*pid);
    others.filter(is_user).map(|pid| (pid, proc::name(pid))).collect()
}

/// Whether a process runs this program, or another version of it.
fn is_hastmon(process: Pid) -> bool {
    let identity = |program: PathBuf| fs::metadata(program).ok().map(|file| (file.dev(), file.ino()));
    proc::text(process, "comm").trim_end() == "hastmon"
        || identity(proc::path(process, "exe")).is_some_and(|other| Some(other) == identity(proc::path("self", "exe")))
}

/// A `mount` or `umount` of this directory that has not returned. A killed one stays in the kernel until its write-back
/// is done, which is the only trace of a network file system at that time.
pub(super) fn unfinished_command(directory: &Path) -> Option<String> {
    let ours = proc::link("self", "ns/mnt");
    let works_on_it = |process: &Pid| {
        let command = proc::text(process, "comm");
        // Helpers have names such as umount.nfs. FUSE servers keep the name of their mount helper, so those are left
        // out.
        if !matches!(command.trim_end().split_once('.'), Some(("umount", _)))
            && !["mount\n", "umount\n"].contains(&&*command)
        {
            return false;
        }
        let line = fs::read(proc::path(process, "cmdline")).unwrap_or_default();
        let mut words = line.split(|byte| *byte == 0).map(|word| Path::new(std::ffi::OsStr::from_bytes(word)));
        words.any(|word| word == directory) && proc::link(process, "ns/mnt") == ours
    };
    processes().find(works_on_it).map(proc::name)
}

pub(super) fn processes() -> impl Iterator<Item = Pid> {
    proc::all().into_iter().flatten().flatten()
}
