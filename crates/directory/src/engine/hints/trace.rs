//! Listens to the writes that a disk completes, through a private instance of the kernel's tracing.
//!
//! The kernel reports a write before it wakes the writer, whether that was buffered, mapped, direct or asynchronous.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read as _};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::time::Duration;

use hastmon_sys::files;
use hastmon_sys::program::now;
use rustix::fs::OFlags;
use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsmount, fsopen};

use crate::engine::dir::Dir;
use crate::engine::random;

/// The unit of the tracepoints, whatever the disk's own sectors are.
const SECTOR: u64 = 512;
/// A write that has not been completed after this time was probably completed unseen.
const MAX_WRITE_TIME: Duration = Duration::from_secs(120);
/// An instance's name is this, the time of its creation since the boot, and a random number.
const PREFIX: &str = "hastmon-";
/// An instance is in use within this time, and the kernel then refuses to remove it.
const START_TIME: Duration = Duration::from_secs(60);

pub(super) fn in_sysfs((major, minor): (u32, u32)) -> PathBuf {
    format!("/sys/dev/block/{major}:{minor}").into()
}

/// The event with which XFS begins to give a file the blocks of another. No other trusted file system has reflinks.
const REFLINK: &str = "xfs_reflink_remap_range";

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Event {
    /// These bytes of the file system were written.
    Write(Range<u64>),
    /// These bytes of the file with this inode number get other blocks. They may be the ones that it had at the last look,
    /// and then its extents do not show that it had other content in between.
    Reflink { inode: u64, range: Range<u64> },
}

/// Reads a text such as `dev 7:0 bytecount 0x1000 ino 0x83 … pos 0x0 -> ino 0x84 … pos 0x2000`.
fn read_reflink(text: &str) -> Option<Event> {
    let number = |text: &str, name: &str| {
        let word = text.split(' ').skip_while(|word| *word != name).nth(1)?;
        u64::from_str_radix(word.strip_prefix("0x")?, 16).ok()
    };
    let (source, target) = text.split_once(" -> ")?;
    let start = number(target, "pos")?;
    Some(Event::Reflink {
        inode: number(target, "ino")?,
        range: start..start.saturating_add(number(source, "bytecount")?),
    })
}

/// Turns the lines of the trace into events. No I/O.
#[derive(Default)]
struct Events {
    /// The sector of the disk at which the file system's partition begins.
    first_sector: u64,
    /// The submitted writes of a stacked device by their last sector: the first one, their number, and the time. LVM
    /// splits a write that spans two of its segments, and reports only the completion of the last part.
    submitted: BTreeMap<u64, (u64, u32, Duration)>,
}

impl Events {
    /// Reads a line such as `block_rq_complete: 8,0 WS () 2048 + 8 be,0,4 [0]`, or one about a reflink. `None` for any
    /// other line, such as the one about lost events.
    fn read(&mut self, line: &str, time: Duration) -> Option<Event> {
        if let Some(text) = line.strip_prefix(REFLINK) {
            return read_reflink(text);
        }
        let (before, after) = line.split_once(" + ")?;
        let mut start: u64 = before.rsplit(' ').next()?.parse().ok()?;
        let end = start.saturating_add(after.split(' ').next()?.parse().ok()?);
        match before.split_once(':')?.0 {
            "block_rq_complete" => {}
            "block_bio_queue" => {
                let (first, count, _) = self.submitted.entry(end).or_insert((start, 0, time));
                (*first, *count) = (start.min(*first), *count + 1);
                return Some(Event::Write(0..0));
            }
            "block_bio_complete" => {
                if let Some((first, count, _)) = self.submitted.remove(&end) {
                    start = start.min(first);
                    self.submitted.extend((count > 1).then(|| (end, (first, count - 1, time))));
                }
            }
            _ => return None,
        }
        let offset = |sector: u64| sector.saturating_sub(self.first_sector).saturating_mul(SECTOR);
        Some(Event::Write(offset(start)..offset(end)))
    }
}

/// A directory in tracefs, which is removed when this is dropped.
struct Instance {
    parent: Dir,
    name: String,
}

impl Instance {
    /// Also removes the instances that killed helpers have left.
    fn create() -> io::Result<Self> {
        // This mount is attached nowhere, so it is the same whether the host has mounted tracefs or not.
        let context = fsopen("tracefs", FsOpenFlags::FSOPEN_CLOEXEC)?;
        fsconfig_create(&context)?;
        let top = Dir::new(fsmount(context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())?.into());
        let parent = top.enter(b"instances")?;
        for name in parent.names()?.map_while(Result::ok).filter_map(|name| String::from_utf8(name).ok()) {
            let created = name.strip_prefix(PREFIX).and_then(|rest| rest.split('-').next()?.parse().ok());
            if created.is_some_and(|seconds| now() > Duration::from_secs(seconds).saturating_add(START_TIME)) {
                let _ = parent.remove_empty(name.as_bytes());
            }
        }
        let name = format!("{PREFIX}{}-{:x}", now().as_secs(), random());
        parent.make(name.as_bytes())?;
        Ok(Self { parent, name })
    }

    fn path(&self, file: &str) -> PathBuf {
        self.parent.path(self.name.as_bytes()).join(file)
    }
}

impl Drop for Instance {
    fn drop(&mut self) {
        let _ = self.parent.remove_empty(self.name.as_bytes());
    }
}

pub(super) struct Trace {
    pipe: File,
    /// The files that must read 1, or else an administrator has switched the events off.
    switches: Vec<File>,
    /// Closing this file stops the tracing and frees its memory, also when the helper is killed.
    _free_buffer: File,
    events: Events,
    /// This is dropped last, because the kernel removes no instance that has open files.
    _instance: Instance,
}

impl Trace {
    /// Begins to listen to the device with this major and minor number.
    pub(super) fn start(device: (u32, u32), is_xfs: bool) -> io::Result<Self> {
        let (mut disk, mut events) = (in_sysfs(device), Events::default());
        if disk.join("partition").exists() {
            events.first_sector = fs::read_to_string(disk.join("start"))?.trim().parse().map_err(io::Error::other)?;
            disk.push("..");
        }
        let numbers = fs::read_to_string(disk.join("dev"))?;
        let numbers = numbers.trim().split(':').map(str::parse::<u32>).collect::<Result<Vec<_>, _>>();
        let Ok(&[major, minor]) = numbers.as_deref() else { return Err(ErrorKind::InvalidData.into()) };
        let writes = format!("dev == {} && !(rwbs ~ \"R*\")", major << 20 | minor);
        let with_data = format!("{writes} && nr_sector > 0");
        // A stacked device has no queue of requests, and the sectors of its members say nothing about its own.
        let mut filters = if disk.join("mq").exists() {
            vec![("block", "block_rq_complete", with_data)]
        } else {
            vec![("block", "block_bio_complete", writes), ("block", "block_bio_queue", with_data)]
        };
        if is_xfs {
            filters.push(("xfs", REFLINK, format!("dev == {}", device.0 << 20 | device.1)));
        }
        let instance = Instance::create()?;
        let pipe = files::open(&instance.path("trace_pipe"), OFlags::RDONLY)?;
        let free_buffer = files::open(&instance.path("free_buffer"), OFlags::WRONLY)?;
        // Recording the names of processes would add a probe to each switch between tasks.
        for option in ["disable_on_free", "nocontext-info", "norecord-cmd", "overwrite", "nofields"] {
            // Older kernels lack the last option. The proof shows whether the lines have the expected form.
            let _ = fs::write(instance.path("trace_options"), option);
        }
        let mut switches = vec![File::open(instance.path("tracing_on"))?];
        for (group, event, filter) in filters {
            fs::write(instance.path(&format!("events/{group}/{event}/filter")), filter)?;
            let switch = instance.path(&format!("events/{group}/{event}/enable"));
            fs::write(&switch, "1")?;
            switches.push(File::open(switch)?);
        }
        Ok(Self { pipe, switches, _free_buffer: free_buffer, events, _instance: instance })
    }

    /// The events since the last call. `None` if some may be missing.
    pub(super) fn events(&mut self) -> Option<Vec<Event>> {
        let (mut text, mut buffer, time) = (Vec::new(), [0; 16 << 10], now());
        loop {
            match self.pipe.read(&mut buffer) {
                Ok(size) if size > 0 => text.extend_from_slice(buffer.get(..size)?),
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                _ => return None,
            }
        }
        let is_on = |switch: &File| {
            let mut digit = [0];
            switch.read_exact_at(&mut digit, 0).is_ok() && digit == *b"1"
        };
        let events = String::from_utf8_lossy(&text).lines().map(|line| self.events.read(line, time)).collect();
        let is_overdue = self.events.submitted.values().any(|(_, _, since)| time > *since + MAX_WRITE_TIME);
        if self.switches.iter().all(is_on) && !is_overdue { events } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_give_the_bytes_of_the_partition_and_lost_events_give_nothing() {
        let mut events = Events { first_sector: 2048, ..Events::default() };
        let mut read = |line| events.read(line, Duration::ZERO);
        assert_eq!(read("block_rq_complete: 8,0 WS () 2056 + 8 be,0,4 [0]"), Some(Event::Write(4096..8192)));
        assert_eq!(read("block_rq_complete: 8,0 W () 8 + 8 [-5]"), Some(Event::Write(0..0)));
        assert_eq!(read("CPU:1 [LOST 4711 EVENTS]"), None);
    }

    #[test]
    fn reflink_gives_the_range_of_its_target() {
        let line = "xfs_reflink_remap_range: dev 7:0 bytecount 0x1000 ino 0x83 isize 0x9000 disize 0x9000 pos 0x0 \
                    -> ino 0x84 isize 0x0 disize 0x0 pos 0x2000";
        let read = |line: &str| Events::default().read(line, Duration::ZERO);
        assert_eq!(read(line), Some(Event::Reflink { inode: 0x84, range: 0x2000..0x3000 }));
        // Linux before 5.15 has other names. The files are then read whole.
        assert_eq!(read(&line.replace("pos", "offset")), None);
    }

    #[test]
    fn write_that_was_split_is_complete_as_a_whole() {
        let mut events = Events::default();
        for line in ["block_bio_queue: 253,1 WS 8 + 24 [a + b]", "block_bio_queue: 253,1 WS 24 + 8 [c]"] {
            assert_eq!(events.read(line, Duration::ZERO), Some(Event::Write(0..0)));
        }
        for start in [4096, 4096, 12_288] {
            assert_eq!(
                events.read("block_bio_complete: 253,1 WS 24 + 8 [0]", Duration::ZERO),
                Some(Event::Write(start..16_384))
            );
        }
    }
}
