//! Makes a disk of a host refuse writes, while the host keeps running.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;

use crate::waiting::Repeater;

/// More than a host's disk has. Blocks that are only reserved take no memory.
const FILLER_BYTES: u64 = 2 << 30;
const REFILL_INTERVAL: Duration = Duration::from_millis(25);
const LOOP_DEVICE_MAJOR: u32 = 7;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sickness {
    Full,
    /// Every call fails with an I/O error, until the next boot.
    Failing,
    /// Every change waits.
    Hung,
}

/// A sickness in progress. Dropping it frees or thaws the disk, which must precede a power loss.
pub enum SickDisk {
    /// The repetition takes the blocks that are freed meanwhile.
    Full {
        _filler: Repeater,
    },
    Failing,
    /// The process thaws the disk when its input ends, even if the test is killed.
    Hung(Child),
}

impl SickDisk {
    /// `disk` must be the mount point of a test host's own disk.
    pub fn begin(disk: &Path, sickness: Sickness) -> Self {
        let device = disk.metadata().unwrap().dev();
        assert!(rustix::fs::major(device) == LOOP_DEVICE_MAJOR && device != Path::new("/").metadata().unwrap().dev());
        let run = |line: &str| {
            let status = Command::new("sh").args(["-c", line]).current_dir(disk).status().unwrap();
            assert!(status.success(), "{line} in {}", disk.display());
        };
        match sickness {
            Sickness::Full => {
                let filler = tempfile::tempfile_in(disk).unwrap();
                let fill =
                    move || assert_eq!(fallocate(&filler, FallocateFlags::empty(), 0, FILLER_BYTES), Err(Errno::NOSPC));
                fill();
                Self::Full { _filler: Repeater::start(REFILL_INTERVAL, fill) }
            }
            Sickness::Failing => {
                run("xfs_io -x -c shutdown .");
                Self::Failing
            }
            Sickness::Hung => {
                let mut command = Command::new("setsid");
                command.args(["sh", "-c", "timeout 300 cat; fsfreeze -u ."]).current_dir(disk);
                let guard = command.stdin(Stdio::piped()).spawn().unwrap();
                run("fsfreeze -f .");
                Self::Hung(guard)
            }
        }
    }
}

impl Drop for SickDisk {
    fn drop(&mut self) {
        if let Self::Hung(guard) = self {
            let _ = guard.wait();
        }
    }
}
