//! Makes a disk of a host refuse writes, while the host keeps running.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;

use crate::cluster::machine::shell;
use crate::waiting::Repeater;

/// More than a host's disk has. Blocks that are only reserved take no memory.
const FILLER_BYTES: u64 = 1 << 40;
const REFILL_INTERVAL: Duration = Duration::from_millis(25);
/// More than a disk has in free blocks that still have their place in its pool.
const PROBE_BYTES: u64 = 64 << 20;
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

/// The file system below a host's disks is full, until this is dropped.
pub struct FullPool {
    pool: PathBuf,
    filler: Option<Repeater>,
}

impl FullPool {
    /// `image` is the file in `pool` that is mounted at `disk`.
    pub(crate) fn begin(pool: &Path, image: &str, disk: &Path) -> Self {
        // The journal gets all its blocks first, so that writes of data fail before the whole file system does.
        shell(&format!(
            "set -- $(debugfs -c -R 'blocks <8>' '{image}'); fallocate -o $(($1 * 4))K -l $(($# * 4))K '{image}'
             cd '{}'; mount -o remount,size=$(($(df --output=used . | tail -n 1) + 32768))k .",
            pool.display()
        ));
        let mut filler = tempfile::tempfile_in(pool).unwrap();
        let mut fill = move || assert!(io::copy(&mut io::repeat(0), &mut filler).is_err());
        fill();
        let full = Self { pool: pool.to_owned(), filler: Some(Repeater::start(REFILL_INTERVAL, fill)) };
        let mut probe: File = tempfile::tempfile_in(disk).unwrap();
        let written = io::copy(&mut io::repeat(1).take(PROBE_BYTES), &mut probe).and_then(|_| probe.sync_all());
        assert!(written.is_err(), "{} still takes writes", disk.display());
        full
    }
}

impl Drop for FullPool {
    fn drop(&mut self) {
        self.filler = None;
        let _ = Command::new("mount").args(["-o", "remount,size=50%"]).arg(&self.pool).status();
    }
}

impl Drop for SickDisk {
    fn drop(&mut self) {
        if let Self::Hung(guard) = self {
            let _ = guard.wait();
        }
    }
}
