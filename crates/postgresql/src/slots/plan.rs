//! Decides how one slot on a standby comes to mirror the primary's. No I/O.

use serde::Deserialize;

/// A user's replication slot.
#[derive(Clone, Debug, Default, Deserialize)]
pub(super) struct Slot {
    pub(super) name: String,
    /// `None` for a physical slot.
    pub(super) database: Option<String>,
    /// The plugin and the options.
    kind: String,
    /// The oldest WAL that it keeps.
    restart: Option<u64>,
    /// The position of a logical slot's consumer.
    confirmed: Option<u64>,
    is_active: bool,
    is_lost: bool,
    holds_rows: bool,
    /// PostgreSQL mirrors it, if the standby has `sync_replication_slots`.
    pub(super) has_failover: bool,
    /// PostgreSQL has made this mirror, and changes no other.
    pub(super) is_synced: bool,
}

impl Slot {
    /// The position of the consumer.
    pub(super) fn position(&self) -> Option<u64> {
        self.confirmed.or(self.restart)
    }
}

/// The WAL that the standby has.
#[derive(Clone, Copy)]
pub(super) struct Log {
    pub(super) oldest: u64,
    pub(super) replayed: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Keep,
    Drop,
    Create {
        reserves_wal: bool,
    },
    /// A newly created logical slot would silently skip all unread changes, so the primary's file is copied.
    Copy,
    Advance(u64),
    /// The consumer needs WAL that the standby no longer has.
    AwaitConsumer,
    AwaitReplay,
    /// PostgreSQL has yet to make a usable mirror.
    AwaitServer,
}

/// Like [`next`], for a slot that PostgreSQL mirrors. It gives up on all slots while the standby has one of the same name
/// that it has not made, as a former primary does.
pub(super) fn next_for_server(source: &Slot, mirror: Option<&Slot>) -> Change {
    match mirror {
        Some(mirror) if !mirror.is_synced => Change::Drop,
        _ if source.is_lost || source.confirmed.is_none() => Change::Keep,
        Some(mirror) if !mirror.is_lost => Change::Keep,
        _ => Change::AwaitServer,
    }
}

/// `source` is the primary's slot. A slot that the primary never had belongs to the standby and is not passed here.
pub(super) fn next(source: Option<&Slot>, mirror: Option<&Slot>, log: Log) -> Change {
    let lacks_wal = |slot: &Slot| slot.restart.is_some_and(|restart| restart < log.oldest);
    let position = Slot::position;
    match (source.filter(|source| !source.is_lost), mirror) {
        (None, None) => Change::Keep,
        (_, Some(mirror)) if mirror.is_active => Change::Keep,
        (None, Some(_)) => Change::Drop,
        (Some(source), None) => match (&source.database, source.confirmed) {
            (None, _) => Change::Create { reserves_wal: source.restart.is_some() },
            // The slot is still being created.
            (_, None) => Change::Keep,
            _ if lacks_wal(source) => Change::AwaitConsumer,
            (_, Some(confirmed)) if confirmed > log.replayed => Change::AwaitReplay,
            _ => Change::Copy,
        },
        (Some(source), Some(mirror)) => {
            let is_other = (&source.database, &source.kind, source.restart.is_some())
                != (&mirror.database, &mirror.kind, mirror.restart.is_some());
            // Nothing advances the xmin of a former primary's physical slot, which would hold back vacuum for ever.
            let is_useless = if mirror.database.is_some() { lacks_wal(mirror) } else { mirror.holds_rows };
            match position(source).map(|at| at.min(log.replayed)) {
                _ if is_other || is_useless || mirror.is_lost => Change::Drop,
                Some(target) if Some(target) > position(mirror) => Change::Advance(target),
                _ if source.database.is_none() && lacks_wal(source) => Change::AwaitConsumer,
                _ => Change::Keep,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Change::{Advance, AwaitConsumer, AwaitReplay, Copy, Create, Drop, Keep};
    use super::*;

    #[test]
    fn mirror_never_passes_the_consumer_and_never_outlives_its_source() {
        let physical = |at| Some(Slot { restart: Some(at), ..Slot::default() });
        let logical = |at| Some(Slot { database: Some("shop".into()), confirmed: Some(at), ..physical(at - 5)? });
        let with = |slot: Option<Slot>, change: fn(&mut Slot)| {
            let mut slot = slot?;
            change(&mut slot);
            Some(slot)
        };
        for (case, source, mirror, change) in [
            ("new physical", physical(150), None, Create { reserves_wal: true }),
            ("never used", Some(Slot::default()), None, Create { reserves_wal: false }),
            ("first used", physical(150), Some(Slot::default()), Drop),
            ("new logical", logical(150), None, Copy),
            ("being created", with(logical(150), |it| it.confirmed = None), None, Keep),
            ("older than the clone", logical(102), None, AwaitConsumer),
            ("physical, older than the clone", physical(50), physical(150), AwaitConsumer),
            ("newer than replay", logical(250), None, AwaitReplay),
            ("consumer has read", logical(160), logical(150), Advance(160)),
            ("consumer is ahead", logical(250), logical(150), Advance(200)),
            ("former primary", logical(150), logical(160), Keep),
            ("dropped", None, logical(150), Drop),
            ("lost there", with(logical(150), |it| it.is_lost = true), logical(150), Drop),
            ("lost here", logical(150), with(logical(150), |it| it.is_lost = true), Drop),
            ("WAL removed here", logical(150), logical(90), Drop),
            ("other plugin", with(logical(150), |it| it.kind.push('x')), logical(150), Drop),
            ("old xmin", physical(150), with(physical(150), |it| it.holds_rows = true), Drop),
            ("in use here", None, with(physical(150), |it| it.is_active = true), Keep),
        ] {
            assert_eq!(next(source.as_ref(), mirror.as_ref(), Log { oldest: 100, replayed: 200 }), change, "{case}");
        }
    }
}
