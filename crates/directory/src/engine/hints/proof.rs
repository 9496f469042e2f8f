//! Finds out whether the disk's writes show all changes of a file.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;

use fiemap::{Fiemap, FiemapExtentFlags, FiemapFlags};
use hastmon_sys::mounts;
use rustix::fs::{IFlags, Mode, OFlags, StatxAttributes, fstatfs, ioctl_getflags, openat};

use super::ranges::{Extent, Extents, Ranges};
use super::trace::{Event, Trace, in_sysfs};
use crate::engine::dir::{Dir, Stat};

/// The test write is large enough for a stacked device to split it.
const TEST_BYTES: u32 = 256 << 10;
/// The type of XFS in `statfs`.
const XFS: i128 = 0x5846_5342;

/// Why a large file is read whole.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error("it is on {0}, and not on ext4 or XFS")]
    FileSystem(String),
    #[error("ext4 writes its data to the journal first (data=journal or chattr +j)")]
    Journal,
    #[error("it uses DAX, or its file system has a realtime device")]
    OtherDevice,
    #[error("it is encrypted or stored inline by its file system")]
    Encoded,
    #[error("the kernel's tracing is not available ({0})")]
    NoTracing(String),
    #[error("a test write has failed ({0})")]
    Unwritable(String),
    #[error("the kernel has not reported a test write")]
    Unreported,
    #[error("its place on the disk is unknown ({0})")]
    Unknown(String),
    #[error("the kernel once failed to report a write on the primary's host. A replica rebuild of that host ends this")]
    Missed,
}

impl From<io::Error> for Refusal {
    fn from(error: io::Error) -> Self {
        Self::Unknown(error.to_string())
    }
}

/// Refuses a file whose data does not go straight to the addresses that FIEMAP gives.
pub(super) fn check_file(file: &File, stat: &Stat) -> Result<(), Refusal> {
    let mount = mounts::table()?.into_iter().find(|mount| mount.id == stat.0.stx_mnt_id);
    let mount = mount.ok_or_else(|| io::Error::from(io::ErrorKind::NotFound))?;
    match mount.kind.as_str() {
        "xfs" => {}
        "ext4" => {
            // The mount table leaves out the options that are the file system's own defaults.
            let device = in_sysfs(stat.device()).read_link()?;
            let path = format!("/proc/fs/ext4/{}/options", device.file_name().unwrap_or_default().display());
            if fs::read_to_string(path)?.contains("data=journal")
                || ioctl_getflags(file).map_err(io::Error::from)?.contains(IFlags::JOURNALING)
            {
                return Err(Refusal::Journal);
            }
        }
        _ => return Err(Refusal::FileSystem(mount.kind)),
    }
    if stat.0.stx_attributes.contains(StatxAttributes::DAX) || mount.options.contains("rtdev=") {
        return Err(Refusal::OtherDevice);
    }
    Ok(())
}

/// The file's written extents. Those that are only reserved read as zeros, or have their data in memory yet.
pub(super) fn extents_of(file: &File) -> Result<Vec<Extent>, Refusal> {
    use FiemapExtentFlags as Flags;
    let (mut all, mut end) = (Vec::new(), 0);
    for extent in Fiemap::new(file) {
        let extent = extent?;
        if extent.fe_flags.intersects(Flags::ENCODED | Flags::DATA_ENCRYPTED | Flags::NOT_ALIGNED) {
            return Err(Refusal::Encoded);
        }
        // The list is read in parts, between which two extents can merge.
        let range = extent.fe_logical.max(end)..extent.fe_logical.saturating_add(extent.fe_length);
        if !range.is_empty() && !extent.fe_flags.intersects(Flags::UNKNOWN | Flags::UNWRITTEN) {
            end = range.end;
            let disk = extent.fe_physical.saturating_add(range.start - extent.fe_logical);
            all.push(Extent { range, disk });
        }
    }
    Ok(all)
}

/// Listens to the disk of a private directory, once it has reported all of a write to a nameless file there.
pub(super) fn proven_trace(private: &Dir) -> Result<Trace, Refusal> {
    let is_xfs = i128::from(fstatfs(private).map_err(io::Error::from)?.f_type) == XFS;
    let mut trace =
        Trace::start(Stat::of(private)?.device(), is_xfs).map_err(|it| Refusal::NoTracing(it.to_string()))?;
    let unwritable = |error: io::Error| Refusal::Unwritable(error.to_string());
    let file = openat(private, ".", OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC, Mode::empty());
    let (file, mut extents, mut seen) =
        (File::from(file.map_err(|it| unwritable(it.into()))?), Extents::default(), Ranges::default());
    // The first write only gives the file its place.
    for byte in [1, 2] {
        extents.replace(extents_of(&file)?);
        trace.events().ok_or(Refusal::Unreported)?;
        file.write_all_at(&vec![byte; TEST_BYTES as usize], 0).map_err(unwritable)?;
        Fiemap::with_flags(&file, FiemapFlags::SYNC).next().transpose().map_err(unwritable)?;
    }
    for event in trace.events().ok_or(Refusal::Unreported)? {
        if let Event::Write(written) = event {
            seen.extend(extents.within(&written));
        }
    }
    if seen.covers(&(0..TEST_BYTES.into())) { Ok(trace) } else { Err(Refusal::Unreported) }
}
