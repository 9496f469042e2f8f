//! Reads, copies and compares the content of files. Holes stay holes.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Seek as _};
use std::os::unix::fs::FileExt as _;
use std::time::Duration;

use rustix::fs::{FileType, SeekFrom, readlinkat, seek};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::dir::{Dir, Stat};

/// Up to this many files are synced one by one. For more, syncing their whole file system is quicker.
pub(super) const FEW_FILES: usize = 32;
/// A file that has not changed for this long needs no sync, because the kernel has written it to the disk by then.
pub(super) const WRITEBACK_TIME: Duration = Duration::from_secs(120);
/// The size of one read or write: large enough for speed, and small enough for the processor's cache.
const CHUNK: u64 = 256 << 10;

pub(super) type Digest = [u8; 32];

fn buffer(length: u64) -> io::Result<Vec<u8>> {
    Ok(vec![0; usize::try_from(length).map_err(io::Error::other)?])
}

/// The size of a file, and its ranges that have data.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Layout {
    pub(super) size: u64,
    /// The start and the length of each range that has data.
    extents: Vec<(u64, u64)>,
}

impl Layout {
    pub(super) fn of(file: &File, stat: &Stat) -> io::Result<Self> {
        let (size, mut extents, mut end) = (stat.size(), Vec::new(), 0);
        if stat.allocated() == size {
            return Ok(Self { size, extents: vec![(0, size)] });
        }
        loop {
            let start = match seek(file, SeekFrom::Data(end)) {
                Ok(start) if start < size => start,
                Ok(_) | Err(Errno::NXIO) => return Ok(Self { size, extents }),
                Err(error) => return Err(error.into()),
            };
            end = seek(file, SeekFrom::Hole(start))?.clamp(start + 1, size);
            extents.push((start, end - start));
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.extents.iter().fold(0, |sum, (_, length)| sum.saturating_add(*length))
    }

    /// Writes the file's data, without its holes, to `to`. A file that has become shorter gives
    /// [`ErrorKind::UnexpectedEof`].
    pub(super) fn read(&self, mut file: &File, to: &mut impl io::Write) -> io::Result<()> {
        for &(start, length) in &self.extents {
            file.seek(io::SeekFrom::Start(start))?;
            if io::copy(&mut file.take(length), to)? < length {
                return Err(ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(())
    }

    /// Fills an empty file with the data from [`read`](Self::read).
    pub(super) fn write(&self, from: &mut dyn Read, file: &File) -> io::Result<()> {
        for &(mut at, mut left) in &self.extents {
            while left > 0 {
                let length = left.min(CHUNK);
                let mut chunk = buffer(length)?;
                from.read_exact(&mut chunk)?;
                file.write_all_at(&chunk, at)?;
                (at, left) = (at.saturating_add(length), left - length);
            }
        }
        if self.bytes() == self.size { Ok(()) } else { file.set_len(self.size) }
    }
}

/// Copies a file into an empty one while `goes_on` holds. Returns whether it has held until the end.
pub(super) fn copy(mut from: &File, mut to: &File, goes_on: &dyn Fn() -> bool) -> io::Result<bool> {
    /// The kernel copies this much in a few milliseconds.
    const STEP: usize = 4 << 20;
    let layout = Layout::of(from, &Stat::of(from)?)?;
    for &(start, length) in &layout.extents {
        for done in (0..length).step_by(STEP) {
            from.seek(io::SeekFrom::Start(start + done))?;
            to.seek(io::SeekFrom::Start(start + done))?;
            io::copy(&mut from.take((length - done).min(STEP as u64)), &mut to)?;
            if !goes_on() {
                return Ok(false);
            }
        }
    }
    to.set_len(layout.size).map(|()| goes_on())
}

/// The hash of the first `length` bytes.
pub(super) fn digest(file: &File, length: u64) -> io::Result<Digest> {
    let (mut hash, mut at) = (Sha256::new(), 0);
    while at < length {
        let mut chunk = buffer((length - at).min(CHUNK))?;
        file.read_exact_at(&mut chunk, at)?;
        hash.update(&chunk);
        at += CHUNK;
    }
    Ok(hash.finalize().into())
}

/// Hashes a name or a digest to 64 bits. The result is the same on all hosts and in all releases.
pub(super) fn number_of(bytes: &[u8]) -> u64 {
    Sha256::digest(bytes).first_chunk().copied().map_or(0, u64::from_be_bytes)
}

/// A hash of the content of any kind of file.
pub(super) fn fingerprint(dir: &Dir, name: &[u8], stat: &Stat) -> io::Result<u64> {
    Ok(match stat.kind() {
        FileType::RegularFile => number_of(&digest(&dir.read(name)?, stat.size())?),
        FileType::Symlink => number_of(readlinkat(dir, name, [])?.as_bytes()),
        other => other.as_raw_mode().into(),
    })
}

/// Whether two files of any kind have the same content. Each is given as its directory and its name.
pub(super) fn is_equal((dir, name): (&Dir, &[u8]), (other_dir, other_name): (&Dir, &[u8])) -> io::Result<bool> {
    let (Some(stat), Some(other)) = (dir.stat(name)?, other_dir.stat(other_name)?) else { return Ok(false) };
    if (stat.kind(), stat.size()) != (other.kind(), other.size()) {
        return Ok(false);
    }
    if !stat.kind().is_file() {
        return Ok(fingerprint(dir, name, &stat)? == fingerprint(other_dir, other_name, &other)?);
    }
    let (file, other_file, mut at) = (dir.read(name)?, other_dir.read(other_name)?, 0);
    while at < stat.size() {
        let length = (stat.size() - at).min(CHUNK);
        let (mut own, mut theirs) = (buffer(length)?, buffer(length)?);
        file.read_exact_at(&mut own, at)?;
        other_file.read_exact_at(&mut theirs, at)?;
        if own != theirs {
            return Ok(false);
        }
        at += length;
    }
    Ok(true)
}
