//! The replicated log, and the record of which writes clients were told are safe.

use std::collections::BTreeMap;

use hastmon_replica::{Branch, MAX_BRANCHES, Position};

/// The writes that one promotion added to a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Segment {
    /// Identifies the promotion. The generation cannot: as in PostgreSQL, two promotions may choose the same one.
    promotion: u64,
    pub(crate) end: Position,
}

/// The content of a copy. Each write takes one byte.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Log(Vec<Segment>);

impl Log {
    /// The log of a database that was just created.
    pub(crate) fn new(database: u64) -> Self {
        Self(vec![Segment { promotion: database, end: Position { generation: 1, offset: 1 } }])
    }

    /// The log of a new database whose positions have no generation, like those of MariaDB.
    pub(crate) fn without_generations() -> Self {
        Self(vec![Segment { promotion: 0, end: Position { generation: 0, offset: 1 } }])
    }

    pub(crate) fn database(&self) -> u64 {
        self.0[0].promotion
    }

    /// Each segment, with the offset at which the one before it ends.
    fn segments(&self) -> impl Iterator<Item = (u64, &Segment)> {
        std::iter::once(0).chain(self.0.iter().map(|segment| segment.end.offset)).zip(&self.0)
    }

    pub(crate) fn branches(&self) -> Vec<Branch> {
        let recent = self.segments().skip(self.0.len().saturating_sub(MAX_BRANCHES));
        recent.map(|(begin, of)| Branch { generation: of.end.generation, begin, id: Some(of.promotion) }).collect()
    }

    pub(crate) fn tip(&self) -> Segment {
        *self.0.last().unwrap()
    }

    /// Begins the next generation with a record that no client has written.
    pub(crate) fn promote(&mut self, promotion: u64) {
        let Position { generation, offset } = self.tip().end;
        let generation = if generation == 0 { 0 } else { generation + 1 };
        self.0.push(Segment { promotion, end: Position { generation, offset: offset + 1 } });
    }

    pub(crate) fn append(&mut self) {
        self.0.last_mut().unwrap().end.offset += 1;
    }

    /// The number of clients' writes after an offset. The first record of a segment is its promotion.
    pub(crate) fn writes_after(&self, after: u64) -> u64 {
        self.segments().map(|(begin, segment)| segment.end.offset.saturating_sub(after.max(begin + 1))).sum()
    }

    /// Whether this log has everything of the log that ends in `tip`.
    pub(crate) fn has(&self, tip: Segment) -> bool {
        self.0.iter().rev().any(|own| own.promotion == tip.promotion && own.end >= tip.end)
    }
}

/// The last acknowledged write of each promotion.
#[derive(Debug, Default)]
pub(crate) struct Acknowledged(BTreeMap<u64, Segment>);

impl Acknowledged {
    /// Records that the primary with `log` has acknowledged its writes up to `offset`.
    pub(crate) fn record(&mut self, log: &Log, offset: u64) {
        let Segment { promotion, end } = log.tip();
        self.0.insert(promotion, Segment { promotion, end: Position { offset, ..end } });
    }

    /// An acknowledged write that `log` lacks.
    pub(crate) fn missing_from(&self, log: &Log) -> Option<Position> {
        self.0.values().find(|write| !log.has(**write)).map(|write| write.end)
    }

    /// An acknowledged write that `log` has and `other` lacks.
    pub(crate) fn only_in(&self, log: &Log, other: Option<&Log>) -> Option<Position> {
        log.segments().find_map(|(begin, own)| {
            let write = Segment { end: self.0.get(&own.promotion)?.end.min(own.end), ..*own };
            (write.end.offset > begin + 1 && !other.is_some_and(|other| other.has(write))).then_some(write.end)
        })
    }

    /// Removes and returns the writes that `log` lacks, so that one loss is reported once.
    pub(crate) fn take_missing(&mut self, log: &Log) -> Self {
        let (kept, missing) = self.0.iter().partition(|(_, write)| log.has(**write));
        self.0 = kept;
        Self(missing)
    }

    pub(crate) fn add(&mut self, other: Self) {
        self.0.extend(other.0);
    }
}

#[test]
fn longer_log_of_another_promotion_lacks_the_acknowledged_write() {
    let (mut first, mut second, mut acknowledged) = (Log::new(0), Log::new(0), Acknowledged::default());
    first.promote(1);
    first.append();
    acknowledged.record(&first, 3);
    second.promote(2);
    (0..5).for_each(|_| second.append());
    assert_eq!(acknowledged.missing_from(&first), None);
    assert_eq!(acknowledged.missing_from(&second), Some(Position { generation: 2, offset: 3 }));
}
