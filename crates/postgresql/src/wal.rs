//! Positions, timelines and file names of the write-ahead log (WAL).

use hastmon_replica::Position;

/// The size of a WAL page.
pub(super) const PAGE_BYTES: u64 = 8192;
/// The offset of a page's own position in its header.
pub(super) const PAGE_ADDRESS_AT: u64 = 8;
/// How much WAL is compared. Each record has a checksum and the position of the one before it.
const COMPARED_BYTES: u64 = 8192;

/// Parses a log sequence number such as `1/6B3A2F8`.
pub(super) fn parse_lsn(text: &str) -> Option<u64> {
    let (high, low) = text.split_once('/')?;
    let half = |text| u32::from_str_radix(text, 16).ok().map(u64::from);
    Some(half(high)? << 32 | half(low)?)
}

/// The timeline in the name of a WAL segment or a history file.
pub(super) fn timeline_of(file: &str) -> Option<u64> {
    u64::from_str_radix(file.get(..8)?, 16).ok()
}

/// The name of the segment of this timeline that holds `offset`. The size must not be 0.
pub(super) fn segment_name(timeline: u64, offset: u64, segment_size: u64) -> String {
    format!("{timeline:08X}{:08X}{:08X}", offset >> 32, (offset & 0xFFFF_FFFF) / segment_size)
}

/// The offset at which the segment with this name begins.
pub(super) fn segment_start(file: &str, segment_size: u64) -> Option<u64> {
    let number = u64::from_str_radix(file.get(8..).filter(|rest| rest.len() == 16)?, 16).ok()?;
    (number >> 32 << 32).checked_add((number & 0xFFFF_FFFF).checked_mul(segment_size)?)
}

/// The part of the log that was written on one timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Span {
    pub(super) timeline: u64,
    pub(super) begin: u64,
    pub(super) end: u64,
}

impl Span {
    /// The start and length of the last bytes, within one segment. They tell two logs apart.
    pub(super) fn window(self, segment_size: u64) -> (u64, u64) {
        let segment = self.end.saturating_sub(1) / segment_size * segment_size;
        let first = segment.max(self.begin).min(self.end);
        let length = (self.end - first).min(COMPARED_BYTES);
        // A segment that was closed early ends in zeros.
        (if self.end - segment == segment_size { first } else { self.end - length }, length)
    }
}

/// The timelines that lead to a position, oldest first.
#[derive(Debug)]
pub(super) struct History(Vec<Span>);

impl History {
    /// Parses the history file of the timeline of `last`.
    pub(super) fn parse(text: &str, last: Position) -> Self {
        let switches = text.lines().filter_map(|line| {
            let mut words = line.split_whitespace();
            Some((words.next()?.parse().ok()?, parse_lsn(words.next()?)?))
        });
        let span =
            |begin: &mut u64, (timeline, end)| Some(Span { timeline, begin: std::mem::replace(begin, end), end });
        Self(switches.chain([(last.generation, last.offset)]).scan(0, span).collect())
    }

    pub(super) fn spans(&self) -> &[Span] {
        &self.0
    }

    /// The last span that both histories contain, judged by numbers only.
    pub(super) fn last_shared(&self, other: &Self) -> Option<Span> {
        let pairs = self.0.iter().zip(&other.0);
        let (ours, theirs) = pairs.take_while(|(a, b)| (a.timeline, a.begin) == (b.timeline, b.begin)).last()?;
        Some(Span { end: ours.end.min(theirs.end), ..*ours })
    }

    /// Whether a later timeline begins at this position.
    pub(super) fn forks_at(&self, at: Position) -> bool {
        self.0.iter().rev().skip(1).any(|span| (span.timeline, span.end) == (at.generation, at.offset))
    }

    /// The segment file that holds `offset`. A timeline's first segment starts with a copy of its parent's log.
    pub(super) fn segment_file(&self, offset: u64, segment_size: u64) -> Option<String> {
        let segment = offset.checked_div(segment_size)?;
        let span = self.0.iter().rfind(|span| span.begin / segment_size <= segment)?;
        Some(segment_name(span.timeline, offset, segment_size))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn history(text: &str, generation: u64, offset: u64) -> History {
        History::parse(text, Position { generation, offset })
    }

    #[test]
    fn shared_log_ends_at_the_earlier_fork() {
        let primary = history("1\t0/500\tno recovery target specified\n\n2\t0/900\tx\n", 3, 0x1000);
        let shared = |other: History| other.last_shared(&primary).map(|span| (span.timeline, span.end));
        assert_eq!(shared(history("", 1, 0x400)), Some((1, 0x400)));
        assert_eq!(shared(history("", 1, 0x600)), Some((1, 0x500)));
        assert_eq!(shared(history("1\t0/500\tx", 2, 0xA00)), Some((2, 0x900)));
        assert_eq!(shared(history("1\t0/480\tx", 2, 0x800)), Some((1, 0x480)));
    }

    #[test]
    fn segment_of_a_fork_belongs_to_the_new_timeline() {
        let history = history("1\t1/2000100\tx", 2, u64::MAX);
        assert_eq!(history.segment_file(0x1_0200_0000, 1 << 24).unwrap(), "000000020000000100000002");
        assert_eq!(history.segment_file(0x1_01FF_FFFF, 1 << 24).unwrap(), "000000010000000100000001");
        assert_eq!(history.segment_file(1, 0), None);
    }
}
