//! Reads parts of one file, and sends the blocks that do not match the standby's hashes.

use std::fs::File;
use std::io;
use std::ops::Range;

use rustix::fs::{OFlags, fcntl_setfl};
use rustix::io::Errno;

use super::output::Output;
use super::write_pattern::{Changes, MARGIN_CHUNKS};
use crate::engine::blocks::{Chunk, Hashes};
use crate::engine::dir::Stat;
use crate::engine::hints::{Hints, Ranges};
use crate::engine::wire::{Frame, Header};

/// A transfer checks after this many reads, which is a megabyte in a large file, whether its file still exists.
const CHECKED_CHUNKS: usize = 16;

/// The frames of one file.
pub(super) struct Transfer<'a, 'b> {
    output: &'a mut Output<'b>,
    chunk: &'a mut Chunk,
    file: &'a File,
    header: &'a Header,
    hashes: &'a mut Hashes,
    /// The size of the standby's content.
    old_size: u64,
    /// The reading begins at this offset and wraps around. The chunks that the writer of a log changes next are so read
    /// before it gets there.
    pub(super) first: u64,
    changes: Changes,
    /// If the file is tracked: its hints, its status, and the reader.
    hints: Option<(&'a Hints, Stat, u64)>,
}

impl<'a, 'b> Transfer<'a, 'b> {
    pub(super) fn begin(
        output: &'a mut Output<'b>,
        chunk: &'a mut Chunk,
        file: &'a File,
        header: &'a Header,
        hashes: &'a mut Hashes,
        (hints, reader): (&'a Hints, u64),
    ) -> io::Result<Self> {
        let hints = if header.is_tracked { Some((hints, Stat::of(file)?, reader)) } else { None };
        let old_size = hashes.size();
        hashes.resize(header.size)?;
        output.frame(&Frame::File(header.clone()))?;
        let changes = Changes::new(hashes.chunk_bytes(), old_size - old_size % hashes.block());
        Ok(Self { output, chunk, file, header, hashes, old_size, first: 0, changes, hints })
    }

    /// Reads the blocks that `written` touches, and those that a change of size affects. The chunks in `except` are left
    /// out, and returned as far as they were due. It ends early, with [`Errno::NOENT`], if the file is gone.
    ///
    /// `is_direct`: the writer bypasses the page cache. The kernel reports its write before it drops the outdated page,
    /// so hinted blocks must come from the disk.
    pub(super) fn ranges(
        &mut self,
        written: &Ranges,
        except: &Ranges,
        is_direct: bool,
        is_gone: &mut dyn FnMut() -> bool,
    ) -> io::Result<Ranges> {
        let (block, step, size) = (self.hashes.block(), self.hashes.chunk_bytes(), self.header.size);
        let resized = (size != self.old_size).then(|| self.old_size.min(size)..u64::MAX);
        let (mut due, mut skipped) = (Ranges::default(), Ranges::default());
        for range in written.iter().chain(resized) {
            due.add(range.start - range.start % block..range.end.min(size).next_multiple_of(block).min(size));
        }
        let pieces = || {
            due.iter().flat_map(|range| {
                let numbers = range.start / step..range.end.div_ceil(step);
                numbers.map(move |number| range.start.max(number * step)..range.end.min((number + 1) * step))
            })
        };
        // A whole file is read with the kernel's read-ahead. A write during that leaves a hint for the next round.
        let bypasses_cache = is_direct && !written.covers(&(0..size));
        if bypasses_cache {
            fcntl_setfl(self.file, OFlags::DIRECT)?;
        }
        let first = self.first;
        let ordered = pieces().skip_while(|it| it.end <= first).chain(pieces().take_while(|it| it.end <= first));
        for (count, piece) in ordered.enumerate() {
            if (count + 1).is_multiple_of(CHECKED_CHUNKS) && is_gone() {
                return Err(Errno::NOENT.into());
            }
            if except.overlaps(&piece) { skipped.add(piece) } else { _ = self.read(piece)? }
        }
        if bypasses_cache {
            fcntl_setfl(self.file, OFlags::empty())?;
        }
        Ok(skipped)
    }

    /// Reads whole blocks. Returns whether any has changed.
    fn read(&mut self, range: Range<u64>) -> io::Result<bool> {
        self.chunk.read(self.file, range, self.header.allocated < self.header.size)?;
        let runs = self.hashes.update(self.chunk)?;
        for run in &runs {
            let places = self.chunk.extents_in(run);
            self.output.frame(&Frame::Run(run.clone(), places.clone()))?;
            self.chunk.send(&places, &mut self.output.buffer)?;
            self.changes.add(run);
        }
        if let Some((hints, stat, reader)) = &self.hints {
            hints.note_read(stat, *reader, self.chunk);
        }
        Ok(!runs.is_empty())
    }

    /// Reads the places at which a log changes: its start, the position `tail`, and all beyond its old size. Returns the
    /// chunks that it has read.
    pub(super) fn ends(&mut self, tail: u64) -> io::Result<Ranges> {
        let (mut read, old_end) = (Ranges::default(), self.old_size / self.hashes.chunk_bytes());
        for start in [0, tail.saturating_sub(1) / self.hashes.chunk_bytes()] {
            let (mut number, mut until) = (start, start + MARGIN_CHUNKS);
            while number <= until && number < old_end {
                let chunk = self.hashes.chunk(number);
                if !read.overlaps(&chunk) && self.read(chunk.clone())? {
                    until = number + MARGIN_CHUNKS;
                }
                read.add(chunk);
                number += 1;
            }
        }
        for number in old_end..self.hashes.chunks() {
            self.read(self.hashes.chunk(number))?;
            read.add(self.hashes.chunk(number));
        }
        Ok(read)
    }

    /// Ends the file. Returns the result with the changes.
    pub(super) fn finish<T>(self, result: io::Result<T>) -> io::Result<(T, Changes)> {
        self.output.frame(&if result.is_ok() { Frame::Done(Some(self.hashes.digest())) } else { Frame::Unreadable })?;
        Ok((result?, self.changes))
    }
}
