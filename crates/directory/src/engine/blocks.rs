//! Finds the blocks in which two files differ, by a hash of each block. Holes stay holes.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::time::Duration;

use hastmon_sys::program::now;
use rustix::fs::{FallocateFlags, SeekFrom, fallocate, seek};
use rustix::io::Errno;
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::index::mix;

/// The smallest block has the size of a page in most databases and file systems.
const MIN_BLOCK: u64 = 4096;
/// A block must fit in memory. With [`MAX_BLOCKS`], this allows files of 64 TB.
const MAX_BLOCK: u64 = 64 << 20;
/// The hashes of one file take at most 16 MB. Files above 2 GB have larger blocks.
const MAX_BLOCKS: u64 = 1 << 20;
/// One read covers this much, or one block. It stays in the processor's cache while it is hashed.
pub(super) const MIN_CHUNK: u64 = 64 << 10;
/// The size of one of the two halves of a [`Cache`]. The cache can exceed both by the hashes of one file.
const CACHE_BYTES: usize = 16 << 20;
/// The same for tracked files. It is enough for 256 GB of a server's tables, or for 32 files of any size.
const TRACKED_CACHE_BYTES: usize = 256 << 20;
/// The hashes and hints of a file are kept for at least this long after its last change, which covers a nightly job.
pub(super) const KEPT_TIME: Duration = Duration::from_hours(25);
/// Direct I/O needs this alignment of offsets, lengths and memory.
const ALIGNMENT: usize = 4096;

type Hash = u128;
/// The hash of a block that the standby does not have. No real block has it, so such a block is always sent.
const ABSENT: Hash = 0;

/// Converts a number of bytes into a length in memory.
fn length(bytes: u64) -> io::Result<usize> {
    usize::try_from(bytes).map_err(io::Error::other)
}

/// The ranges within `range` in which the file has data, and no hole.
pub(super) fn extents(file: &File, range: Range<u64>) -> io::Result<Vec<Range<u64>>> {
    let (mut all, mut end) = (Vec::new(), range.start);
    while end < range.end {
        let start = match seek(file, SeekFrom::Data(end)) {
            Ok(start) if start < range.end => start,
            Ok(_) | Err(Errno::NXIO) => break,
            Err(error) => return Err(error.into()),
        };
        end = match seek(file, SeekFrom::Hole(start)) {
            Ok(hole) => hole.clamp(start + 1, range.end),
            // The file has become shorter.
            Err(Errno::NXIO) => break,
            Err(error) => return Err(error.into()),
        };
        all.push(start..end);
    }
    Ok(all)
}

/// A piece of a file in memory: one or more consecutive blocks.
#[derive(Default)]
pub(super) struct Chunk {
    range: Range<u64>,
    /// The ranges of the file that have data. If the chunk is one hole, `bytes` is not used.
    extents: Vec<Range<u64>>,
    bytes: Vec<u8>,
    /// The chunk begins at this index of `bytes`, which is aligned. There is room to round its end up, too.
    start: usize,
}

impl Chunk {
    fn reset(&mut self, range: Range<u64>, extents: Vec<Range<u64>>) -> io::Result<()> {
        (self.range, self.extents) = (range, extents);
        if self.has_holes() {
            self.bytes.clear();
        }
        if !self.extents.is_empty() {
            self.bytes.resize(length(self.range.end - self.range.start)? + 2 * ALIGNMENT, 0);
            self.start = self.bytes.as_ptr().addr().wrapping_neg() % ALIGNMENT;
        }
        Ok(())
    }

    fn has_holes(&self) -> bool {
        self.extents.as_slice() != std::slice::from_ref(&self.range)
    }

    /// Converts a range of the file into the matching range of `bytes`.
    fn within(&self, place: &Range<u64>) -> io::Result<Range<usize>> {
        Ok(self.start + length(place.start - self.range.start)?..self.start + length(place.end - self.range.start)?)
    }

    fn bytes_at(&self, place: &Range<u64>) -> io::Result<&[u8]> {
        Ok(self.bytes.get(self.within(place)?).ok_or(ErrorKind::InvalidData)?)
    }

    fn bytes_at_mut(&mut self, place: &Range<u64>) -> io::Result<&mut [u8]> {
        let within = self.within(place)?;
        Ok(self.bytes.get_mut(within).ok_or(ErrorKind::InvalidData)?)
    }

    /// Reads `range` of a file. If the file has become shorter, the rest reads as zeros. That is harmless, because the
    /// truncation is notified and the file is read again.
    pub(super) fn read(&mut self, file: &File, range: Range<u64>, is_sparse: bool) -> io::Result<()> {
        let places = if is_sparse { extents(file, range.clone())? } else { vec![range.clone()] };
        self.reset(range, places.clone())?;
        for place in places {
            let end =
                if place.end == self.range.end { place.end.next_multiple_of(ALIGNMENT as u64) } else { place.end };
            let mut at = place.start;
            while at < place.end {
                let rest = self.bytes_at_mut(&(at..end))?;
                match file.read_at(rest, at)? {
                    0 => {
                        rest.fill(0);
                        break;
                    }
                    count => at += count as u64,
                }
            }
        }
        Ok(())
    }

    /// The ranges within `run` that have data, and are no holes.
    pub(super) fn extents_in(&self, run: &Range<u64>) -> Vec<Range<u64>> {
        let clipped = self.extents.iter().map(|place| place.start.max(run.start)..place.end.min(run.end));
        clipped.filter(|place| !place.is_empty()).collect()
    }

    pub(super) fn range(&self) -> Range<u64> {
        self.range.clone()
    }

    /// Whether any byte of `run` is not zero.
    pub(super) fn has_data_in(&self, run: &Range<u64>) -> bool {
        let is_zero = |bytes: &[u8]| bytes.chunks(ALIGNMENT).all(|page| [0; ALIGNMENT].starts_with(page));
        self.extents_in(run).iter().any(|place| !self.bytes_at(place).is_ok_and(is_zero))
    }

    pub(super) fn send(&self, places: &[Range<u64>], to: &mut impl Write) -> io::Result<()> {
        places.iter().try_for_each(|place| to.write_all(self.bytes_at(place)?))
    }

    /// Reads the data that [`send`](Self::send) has written. The ranges come from a peer, so they are checked first.
    pub(super) fn receive(&mut self, run: Range<u64>, places: &[Range<u64>], from: &mut impl Read) -> io::Result<()> {
        let is_inside =
            |place: &Range<u64>| run.start <= place.start && place.start < place.end && place.end <= run.end;
        if run.is_empty() || run.end - run.start > MAX_BLOCK || !places.iter().all(is_inside) {
            return Err(ErrorKind::InvalidData.into());
        }
        self.reset(run, places.to_vec())?;
        places.iter().try_for_each(|place| from.read_exact(self.bytes_at_mut(place)?))
    }

    /// Writes the chunk to its position in `file`, and punches its holes. `old_size` is the file's earlier size: beyond
    /// it there is no old data, so no hole needs to be punched.
    pub(super) fn write(&self, file: &File, old_size: u64) -> io::Result<()> {
        if self.has_holes() && self.range.start < old_size {
            let (how, bytes) =
                (FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, self.range.end - self.range.start);
            match fallocate(file, how, self.range.start, bytes) {
                Err(Errno::OPNOTSUPP) => file.write_all_at(&vec![0; length(bytes)?], self.range.start)?,
                other => other?,
            }
        }
        self.extents.iter().try_for_each(|place| file.write_all_at(self.bytes_at(place)?, place.start))
    }
}

/// Copies the bytes and holes in `range` from one file to the same range of another. `old_size` is the earlier size of
/// `to`.
pub(super) fn copy(from: &File, to: &File, range: Range<u64>, old_size: u64) -> io::Result<()> {
    /// The bytes of one read and write: enough for few system calls, and little memory.
    const STEP: u64 = 1 << 20;
    let (mut chunk, mut at) = (Chunk::default(), range.start);
    while at < range.end {
        let end = at.saturating_add(STEP).min(range.end);
        chunk.read(from, at..end, true)?;
        chunk.write(to, old_size)?;
        at = end;
    }
    Ok(())
}

/// The hashes of the blocks of one file.
pub(super) struct Hashes {
    /// Random and secret, so that no user can prepare two blocks with the same hash.
    seed: u64,
    block: u64,
    size: u64,
    all: Vec<Hash>,
    digest: Hash,
    /// The hash of a whole block of zeros, once it was needed.
    of_hole: Option<Hash>,
}

/// The number that one block adds to the file's digest. The digest is the sum of these, so it can be updated for a
/// changed block without reading the others.
fn share(index: usize, hash: Hash) -> Hash {
    hash.wrapping_mul(Hash::from(mix(&[index as u64]) | 1))
}

impl Hashes {
    /// Chooses the block size for a file. The file can double in size before it has too many blocks.
    pub(super) fn block_for(size: u64) -> u64 {
        size.div_ceil(MAX_BLOCKS / 2).next_power_of_two().clamp(MIN_BLOCK, MAX_BLOCK)
    }

    /// The hashes of an empty file.
    pub(super) fn new(seed: u64, block: u64) -> io::Result<Self> {
        if !block.is_power_of_two() || !(MIN_BLOCK..=MAX_BLOCK).contains(&block) {
            return Err(ErrorKind::InvalidData.into());
        }
        Ok(Self { seed, block, size: 0, all: Vec::new(), digest: 0, of_hole: None })
    }

    pub(super) const fn block(&self) -> u64 {
        self.block
    }

    pub(super) const fn size(&self) -> u64 {
        self.size
    }

    pub(super) const fn is_comparable_with(&self, other: &Self) -> bool {
        self.seed == other.seed && self.block == other.block
    }

    /// Identifies the whole content.
    pub(super) const fn digest(&self) -> u128 {
        self.digest
    }

    pub(super) const fn max_size(&self) -> u64 {
        self.block * MAX_BLOCKS
    }

    /// Changes the size of the file. New blocks, and a last block whose length changes, get a hash that matches no
    /// content.
    pub(super) fn resize(&mut self, size: u64) -> io::Result<()> {
        if size > self.max_size() {
            return Err(ErrorKind::FileTooLarge.into());
        }
        if size != self.size {
            let whole = length(size.min(self.size) / self.block)?;
            for (index, hash) in (whole..).zip(self.all.drain(whole..)) {
                self.digest = self.digest.wrapping_sub(share(index, hash));
            }
            self.all.resize(length(size.div_ceil(self.block))?, ABSENT);
            self.size = size;
        }
        Ok(())
    }

    /// The number of chunks in which the file is read.
    pub(super) fn chunks(&self) -> u64 {
        self.size.div_ceil(self.chunk_bytes())
    }

    pub(super) fn chunk_bytes(&self) -> u64 {
        self.block.max(MIN_CHUNK)
    }

    pub(super) fn chunk(&self, number: u64) -> Range<u64> {
        number * self.chunk_bytes()..self.size.min((number + 1) * self.chunk_bytes())
    }

    fn hash(&mut self, chunk: &Chunk, place: &Range<u64>) -> io::Result<Hash> {
        let bytes = place.end - place.start;
        match self.of_hole {
            _ if !chunk.extents.is_empty() => Ok(xxh3_128_with_seed(chunk.bytes_at(place)?, self.seed)),
            Some(hash) if bytes == self.block => Ok(hash),
            _ => {
                let hash = xxh3_128_with_seed(&vec![0; length(bytes)?], self.seed);
                self.of_hole = self.of_hole.or((bytes == self.block).then_some(hash));
                Ok(hash)
            }
        }
    }

    fn set(&mut self, index: usize, hash: Hash) -> io::Result<bool> {
        let old = std::mem::replace(self.all.get_mut(index).ok_or(ErrorKind::InvalidData)?, hash);
        self.digest = self.digest.wrapping_sub(share(index, old)).wrapping_add(share(index, hash));
        Ok(old != hash)
    }

    /// Stores the hashes of a chunk's blocks. Returns the ranges of the blocks whose hashes have changed.
    pub(super) fn update(&mut self, chunk: &Chunk) -> io::Result<Vec<Range<u64>>> {
        let (mut runs, mut at) = (Vec::<Range<u64>>::new(), chunk.range.start);
        while at < chunk.range.end {
            let place = at..chunk.range.end.min(at.saturating_add(self.block));
            let hash = self.hash(chunk, &place)?;
            if self.set(length(at / self.block)?, hash)? {
                match runs.last_mut() {
                    Some(run) if run.end == at => run.end = place.end,
                    _ => runs.push(place.clone()),
                }
            }
            at = place.end;
        }
        Ok(runs)
    }

    /// The blocks of a chunk that do not match their hashes. The chunk must have been read without regard to holes.
    pub(super) fn differences(&self, chunk: &Chunk) -> io::Result<Vec<Range<u64>>> {
        let mut different = Vec::new();
        for at in chunk.range.clone().step_by(length(self.block)?) {
            let place = at..chunk.range.end.min(at.saturating_add(self.block));
            if self.all.get(length(at / self.block)?) != Some(&xxh3_128_with_seed(chunk.bytes_at(&place)?, self.seed)) {
                different.push(place);
            }
        }
        Ok(different)
    }

    /// Hashes a whole file. It stops with an error when `goes_on` no longer holds.
    pub(super) fn read(
        &mut self,
        file: &File,
        size: u64,
        is_sparse: bool,
        goes_on: &dyn Fn() -> bool,
    ) -> io::Result<()> {
        let mut chunk = Chunk::default();
        self.resize(size.min(self.max_size()))?;
        for number in 0..self.chunks() {
            if !goes_on() {
                return Err(ErrorKind::ConnectionAborted.into());
            }
            chunk.read(file, self.chunk(number), is_sparse)?;
            self.update(&chunk)?;
        }
        Ok(())
    }

    pub(super) fn send(&self, to: &mut impl Write) -> io::Result<()> {
        self.all.iter().try_for_each(|hash| to.write_all(&hash.to_le_bytes()))
    }

    /// Reads the hashes that [`send`](Self::send) has written for a file of this size.
    pub(super) fn receive(&mut self, size: u64, from: &mut impl Read) -> io::Result<()> {
        self.resize(size)?;
        for index in 0..self.all.len() {
            let mut bytes = [0; size_of::<Hash>()];
            from.read_exact(&mut bytes)?;
            self.set(index, Hash::from_le_bytes(bytes))?;
        }
        Ok(())
    }
}

/// The block hashes of the most recently changed files, by each file's ID, each with a value that the caller chooses.
/// New entries go to `recent`. When that is full or old, it becomes `older`, whose entries are dropped.
pub(super) struct Cache<T> {
    recent: BTreeMap<u64, (Hashes, T)>,
    recent_bytes: usize,
    older: BTreeMap<u64, (Hashes, T)>,
    max_bytes: usize,
    began: Duration,
}

impl<T> Default for Cache<T> {
    fn default() -> Self {
        Self { recent: BTreeMap::new(), recent_bytes: 0, older: BTreeMap::new(), max_bytes: CACHE_BYTES, began: now() }
    }
}

impl<T> Cache<T> {
    pub(super) fn for_tracked_files() -> Self {
        Self { max_bytes: TRACKED_CACHE_BYTES, ..Self::default() }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, &Hashes, &T)> {
        self.recent.iter().chain(&self.older).map(|(id, (hashes, facts))| (*id, hashes, facts))
    }

    pub(super) fn into_entries(self) -> impl Iterator<Item = (u64, (Hashes, T))> {
        self.older.into_iter().chain(self.recent)
    }

    fn bytes_of(hashes: &Hashes) -> usize {
        /// The estimated memory of one entry besides its hashes: its node in the map, and its file name.
        const OVERHEAD: usize = 400;
        hashes.all.len() * size_of::<Hash>() + OVERHEAD
    }

    pub(super) fn take(&mut self, id: u64) -> Option<(Hashes, T)> {
        let Some(found) = self.recent.remove(&id) else { return self.older.remove(&id) };
        self.recent_bytes -= Self::bytes_of(&found.0);
        Some(found)
    }

    pub(super) fn put(&mut self, id: u64, hashes: Hashes, facts: T) {
        self.take(id);
        self.recent_bytes += Self::bytes_of(&hashes);
        self.recent.insert(id, (hashes, facts));
        if self.recent_bytes > self.max_bytes || now() > self.began + KEPT_TIME {
            (self.older, self.recent_bytes, self.began) = (std::mem::take(&mut self.recent), 0, now());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hashes_of(file: &File) -> Hashes {
        let mut hashes = Hashes::new(7, MIN_BLOCK).unwrap();
        hashes.read(file, file.metadata().unwrap().len(), true, &|| true).unwrap();
        hashes
    }

    /// Sends the changed runs as the primary does. Returns their length.
    fn patch(from: &File, to: &File, known: &mut Hashes) -> u64 {
        let (mut chunk, mut received, mut sent) = (Chunk::default(), Chunk::default(), 0);
        known.resize(from.metadata().unwrap().len()).unwrap();
        to.set_len(known.size()).unwrap();
        for number in 0..known.chunks() {
            chunk.read(from, known.chunk(number), true).unwrap();
            for run in known.update(&chunk).unwrap() {
                let (places, mut data) = (chunk.extents_in(&run), Vec::new());
                chunk.send(&places, &mut data).unwrap();
                received.receive(run, &places, &mut data.as_slice()).unwrap();
                received.write(to, known.size()).unwrap();
                sent += data.len() as u64;
            }
        }
        sent
    }

    #[test]
    fn changed_blocks_give_the_same_file_and_digest() {
        let ([from, to], mut known) =
            ([(); 2].map(|()| tempfile::tempfile().unwrap()), Hashes::new(7, MIN_BLOCK).unwrap());
        for step in 0..300 {
            let (at, bytes) = (mix(&[step, 1]) % 300_000, mix(&[step, 2]) % 9000 + 1);
            match step % 4 {
                0 => from.set_len(at).unwrap(),
                1 => fallocate(&from, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, at, bytes).unwrap(),
                _ => from.write_all_at(&vec![step.to_le_bytes()[0] | 1; length(bytes).unwrap()], at).unwrap(),
            }
            assert!(patch(&from, &to, &mut known) <= bytes + 3 * MIN_BLOCK, "step {step}");
            let [theirs, own] = [&from, &to].map(|file| {
                let mut all = vec![0; length(known.size()).unwrap()];
                file.read_exact_at(&mut all, 0).unwrap();
                all
            });
            assert!(theirs == own, "step {step}");
            assert_eq!(hashes_of(&to).digest(), known.digest(), "step {step}");
        }
    }

    #[test]
    fn digest_depends_on_the_order_of_blocks() {
        let [one, other] = [[1, 2], [2, 1]].map(|order| {
            let mut file = tempfile::tempfile().unwrap();
            order.iter().for_each(|byte| file.write_all(&[*byte; 4096]).unwrap());
            hashes_of(&file).digest()
        });
        assert_ne!(one, other);
    }

    #[test]
    fn sizes_from_a_peer_are_bounded() {
        assert!(Hashes::new(0, 5000).is_err() && Hashes::new(0, 1 << 40).is_err());
        assert!(Hashes::new(0, MIN_BLOCK).unwrap().resize(u64::MAX).is_err());
        for (run, place) in [(0..u64::MAX, 0..1), (8..16, 0..9), (8..16, 9..17)] {
            assert!(Chunk::default().receive(run, &[place], &mut io::repeat(0)).is_err());
        }
    }
}
