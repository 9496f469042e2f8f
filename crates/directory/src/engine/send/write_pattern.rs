//! Learns from the changes of a file whether it is written in sequence, like a log. No I/O.
//!
//! A large log leaves no gap in which it could be read whole. Only its ends are read before a moment, and the rest
//! afterwards. That is sound only for such a file: in any other, a block can change and change back meanwhile.

use std::ops::Range;

/// A round reads this many chunks beyond the last change in a log. Some programs reserve space beforehand, and so
/// append in the middle of the file.
pub(super) const MARGIN_CHUNKS: u64 = 2;
/// A file counts as a log once its `trust` has reached the first value. A write out of sequence sets `trust` to the
/// second, so that the file is read whole for a long time.
const TRUSTED: i8 = 2;
const DISTRUSTED: i8 = -20;
/// A log changes at its start, at its last change, and at its end. More places need not be remembered.
const MAX_SPANS: usize = 8;

/// The changes that one reading has found.
pub(super) struct Changes {
    /// The size of a chunk.
    chunk: u64,
    /// The start of the file's last block before this reading.
    old_end: u64,
    spans: Vec<Range<u64>>,
}

impl Changes {
    pub(super) const fn new(chunk: u64, old_end: u64) -> Self {
        Self { chunk, old_end, spans: Vec::new() }
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    const fn reach(&self) -> u64 {
        (MARGIN_CHUNKS + 1) * self.chunk
    }

    pub(super) fn add(&mut self, run: &Range<u64>) {
        let (reach, count) = (self.reach(), self.spans.len());
        match self.spans.last_mut() {
            Some(span) if (span.end..span.end + reach).contains(&run.start) => span.end = run.end,
            _ if count < MAX_SPANS => self.spans.push(run.clone()),
            _ => {}
        }
    }
}

/// The way in which a file has been written so far.
#[derive(Clone, Copy, Default)]
pub(super) struct WritePattern {
    /// The offset at which the next write is expected.
    pub(super) tail: u64,
    /// Rises with each reading that has found the file advanced in sequence, and drops to [`DISTRUSTED`] at a change
    /// elsewhere.
    trust: i8,
    /// Some change was within the old content, and not appended.
    has_overwritten: bool,
}

impl WritePattern {
    /// The pattern after the first reading. Its changes may have gathered over a long time, so they show only where the
    /// last one is.
    pub(super) fn begin(changes: &Changes) -> Self {
        Self { tail: changes.spans.last().map_or(0, |span| span.end), ..Self::default() }
    }

    /// Whether the file is written from its start to its end, perhaps again and again, and otherwise only in its header.
    pub(super) const fn is_sequential(self) -> bool {
        self.trust >= TRUSTED
    }

    pub(super) const fn only_grows(self) -> bool {
        self.is_sequential() && !self.has_overwritten
    }

    /// The pattern after a further reading has found `changes`.
    pub(super) fn after(mut self, changes: &Changes) -> Self {
        let (old_tail, mut restart) = (self.tail, None);
        let near_tail = old_tail.saturating_sub(changes.chunk)..old_tail + changes.reach();
        let mut is_random = changes.spans.len() >= MAX_SPANS;
        for span in &changes.spans {
            self.has_overwritten |= span.start < changes.old_end;
            if near_tail.contains(&span.start) || span.start >= changes.old_end {
                self.tail = self.tail.max(span.end);
            } else if span.start < changes.reach() {
                restart = Some(span.end).filter(|end| *end > changes.chunk);
            } else {
                (is_random, self.tail) = (true, span.end);
            }
        }
        if is_random {
            self.trust = DISTRUSTED;
        } else if self.tail > old_tail {
            self.trust = (self.trust + 1).min(TRUSTED);
        }
        Self { tail: restart.unwrap_or(self.tail), ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHUNK: u64 = 64;
    const SIZE: u64 = 100_000;

    /// Each reading is the places of its changes, each 8 bytes long, in a file that ended at `old_end`.
    fn after(readings: &[(u64, &[u64])]) -> WritePattern {
        let mut pattern = None;
        for (old_end, places) in readings {
            let mut changes = Changes::new(CHUNK, *old_end);
            places.iter().for_each(|at| changes.add(&(*at..at + 8)));
            pattern =
                Some(pattern.map_or_else(|| WritePattern::begin(&changes), |old: WritePattern| old.after(&changes)));
        }
        pattern.unwrap()
    }

    #[test]
    fn logs_are_sequential_also_in_reserved_space_and_after_a_restart() {
        assert!(after(&[(5000, &[5000]), (5008, &[5008]), (5016, &[5016])]).only_grows());
        let reserved =
            [(SIZE, &[5000][..]), (SIZE, &[0, 5008]), (SIZE, &[5016]), (SIZE, &[5024, 0, 100]), (SIZE, &[200])];
        for count in 3..=reserved.len() {
            let pattern = after(&reserved[..count]);
            assert!(pattern.is_sequential() && !pattern.only_grows(), "{count}");
        }
        assert_eq!(after(&reserved).tail, 208);
    }

    #[test]
    fn stores_are_not_sequential() {
        assert!(!after(&[(SIZE, &[0, 5000][..]); 50]).is_sequential());
        assert!(!after(&[(SIZE, &[0][..]); 50]).is_sequential());
        let mut growing: Vec<(u64, &[u64])> =
            vec![(5000, &[5000]), (5008, &[5008]), (5016, &[5016]), (5024, &[900, 5024])];
        growing.extend([(5032, &[5032][..]), (5040, &[5040]), (5048, &[5048])]);
        assert!(!after(&growing).is_sequential());
    }
}
