//! Decides whether a copy can stream from the primary, or needs a rewind or a new clone. No I/O.
//!
//! Timeline numbers are not enough. Two nodes that were promoted without seeing each other use the same number, and
//! neither PostgreSQL nor `pg_rewind` notices that. So the last WAL that both should share is compared too.

use hastmon_replica::{Act, Position, Relation};

use super::wal::{History, Span};

/// How a copy is made to match the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Method {
    Rewind,
    Clone,
}

impl Method {
    pub(super) const fn act(self) -> Act {
        match self {
            Self::Rewind => Act::Rewind,
            Self::Clone => Act::Clone,
        }
    }
}

/// A rebuild, and its reason.
pub(super) type Need = (Method, &'static str);

/// The end of this copy's WAL.
#[derive(Clone, Copy, Debug)]
pub(super) struct End {
    pub(super) position: Position,
    /// The server has replayed all its WAL. Otherwise there may be more after `position`.
    pub(super) is_exact: bool,
    /// This copy wrote it as a primary.
    pub(super) is_own: bool,
}

/// The last WAL that both copies should share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SharedWal {
    Equal,
    Different,
    RemovedHere,
    RemovedOnPrimary,
}

/// The facts about two copies that share a timeline by its number.
pub(super) struct Logs<'a> {
    pub(super) end: End,
    pub(super) primary: &'a History,
    pub(super) shared: Span,
    pub(super) wal: SharedWal,
    /// The standby has fetched the history of an abandoned timeline, and would wait for its WAL for ever.
    pub(super) awaits_other_timeline: bool,
}

pub(super) const CONFLICT: Need = (Method::Clone, "its timeline conflicts with the primary's");

/// How the copy relates to the primary, and the rebuild that it needs.
pub(super) fn judge(logs: &Logs<'_>) -> (Relation, Option<Need>) {
    const DIVERGED: &str = "it has WAL that the primary lacks";
    let Logs { end, primary, shared, wal, awaits_other_timeline } = *logs;
    let at = |offset| Position { generation: shared.timeline, offset };
    let is_prefix = at(shared.end) == end.position;
    let is_current = primary.spans().last().is_some_and(|last| last.timeline == end.position.generation);
    // A timeline that goes on after the end of its own writer had a second writer.
    let is_overtaken = is_prefix && end.is_own && end.is_exact && !primary.forks_at(end.position);
    if wal == SharedWal::Different || (wal != SharedWal::Equal && is_overtaken) {
        return (Relation::Diverged(at(shared.begin)), Some(CONFLICT));
    }
    let is_contained = is_prefix && (end.is_exact || (is_current && !end.is_own));
    let need = match wal {
        SharedWal::RemovedOnPrimary => Some((Method::Clone, "the primary no longer has the WAL that it needs")),
        _ if is_prefix => awaits_other_timeline.then_some(CONFLICT),
        _ if is_current => Some(CONFLICT),
        SharedWal::RemovedHere => Some((Method::Clone, DIVERGED)),
        _ => Some((Method::Rewind, DIVERGED)),
    };
    (if is_contained { Relation::Behind } else { Relation::Diverged(at(shared.end)) }, need)
}

#[cfg(test)]
mod tests {
    use super::Method::{Clone, Rewind};
    use super::SharedWal::{Different, Equal, RemovedHere, RemovedOnPrimary};
    use super::*;

    #[test]
    fn copy_is_contained_only_with_evidence() {
        let at = |generation, offset| Position { generation, offset };
        let primary = History::parse("1 0/50", at(2, 0x90));
        let standby = |generation, offset| End { position: at(generation, offset), is_exact: true, is_own: false };
        let writer = |generation, offset| End { is_own: true, ..standby(generation, offset) };
        let down = |end| End { is_exact: false, ..end };
        for (case, history, end, wal, fork, method) in [
            ("lagging", "", standby(1, 0x40), Equal, None, None),
            ("switchover", "", writer(1, 0x50), Equal, None, None),
            ("cold backup", "", writer(1, 0x40), Equal, None, None),
            ("lost slot", "", standby(1, 0x40), RemovedOnPrimary, None, Some(Clone)),
            ("old switchover", "", writer(1, 0x50), RemovedOnPrimary, None, Some(Clone)),
            ("failover", "", writer(1, 0x60), Equal, Some(at(1, 0x50)), Some(Rewind)),
            ("long diverged", "", writer(1, 0x60), RemovedHere, Some(at(1, 0x50)), Some(Clone)),
            ("test copy", "1 0/30", writer(7, 0x900), Equal, Some(at(1, 0x30)), Some(Rewind)),
            ("same number", "1 0/30", writer(2, 0x60), Equal, Some(at(1, 0x30)), Some(Clone)),
            ("same fork", "1 0/50", writer(2, 0x60), Different, Some(at(2, 0x50)), Some(Clone)),
            ("old cp -a", "", writer(1, 0x40), RemovedOnPrimary, Some(at(1, 0)), Some(Clone)),
            ("shortened primary", "1 0/50", standby(2, 0xA0), Equal, Some(at(2, 0x90)), Some(Clone)),
            ("crashed writer", "", down(writer(1, 0x40)), Equal, Some(at(1, 0x40)), None),
            ("crashed standby", "1 0/50", down(standby(2, 0x60)), Equal, None, None),
        ] {
            let shared = History::parse(history, end.position).last_shared(&primary).unwrap();
            let (relation, need) = judge(&Logs { end, primary: &primary, shared, wal, awaits_other_timeline: false });
            let expected = (fork.map_or(Relation::Behind, Relation::Diverged), method);
            assert_eq!((relation, need.map(|need| need.0)), expected, "{case}");
        }
    }
}
