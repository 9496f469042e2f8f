//! The replicated table in which a primary names the tables that have changed there. A standby has no other sign of a
//! change that has bypassed the binary log. The log also brings the names to a standby that was away.

use std::collections::BTreeMap;

use super::catalog::Catalog;
use super::change::{Cause, Change, Extent, Place};
use super::unlogged::{growth, read_tables};
use crate::client::{Error, LOCK_TIMEOUT, Session, quote};
use crate::instance::Instance;
use crate::proof::row::time_of_day;

/// `noted_at` is a time in microseconds since 1970 that grows with each entry.
pub(crate) const CREATE: &str = "CREATE TABLE IF NOT EXISTS hastmon.changes (noted_at BIGINT UNSIGNED PRIMARY KEY, \
    node TEXT NOT NULL, name TEXT NOT NULL, details MEDIUMTEXT NOT NULL) ENGINE=InnoDB CHARSET=utf8mb4";
/// Entries are kept for 30 days. A standby that was away for longer is cloned, unless the binary log is kept as long.
const KEPT_MICROSECONDS: u64 = 30 * 86_400 * 1_000_000;
/// A busy administrator causes many entries that name only a count of rows. They are kept for an hour.
const COUNTS_KEPT_MICROSECONDS: u64 = 3600 * 1_000_000;
/// The most entries that precede one test commit, which must stay quick.
const MAX_ENTRIES: usize = 2000;

fn exists(instance: &Instance) -> Result<bool, String> {
    instance.line.act(|data| data.join("hastmon/changes.frm").try_exists())
}

fn read_last(session: &mut Session) -> Result<u64, Error> {
    Ok(session.row("SELECT SQL_NO_CACHE MAX(noted_at) AS last FROM hastmon.changes")?.number("last"))
}

/// The last entry, or zero.
pub(crate) fn last(instance: &Instance, session: &mut Session) -> Result<u64, Error> {
    if exists(instance)? { read_last(session) } else { Ok(0) }
}

/// Moves the primary's pending tables into the journal. Returns false if a lock has prevented that.
pub(super) fn write(instance: &Instance, session: &mut Session, catalog: &mut Catalog) -> Result<bool, Error> {
    if catalog.pending.is_empty() {
        return Ok(true);
    }
    let first = time_of_day().max(read_last(session)?.saturating_add(1));
    let (mut names, mut rows) = (Vec::new(), Vec::new());
    for (offset, (name, change)) in (0..).zip(catalog.pending.iter().take(MAX_ENTRIES)) {
        let details = serde_json::to_string(change).map_err(|error| error.to_string())?;
        let texts = [&instance.node, name, &details].map(|text| quote(text)).join(", ");
        rows.push(format!("({}, {texts})", first.saturating_add(offset)));
        names.push(name.clone());
    }
    let expired = first.saturating_sub(KEPT_MICROSECONDS);
    let old_counts =
        [2, 1].map(|times| first.saturating_sub(COUNTS_KEPT_MICROSECONDS * times).to_string()).join(" AND ");
    for statement in [
        format!(
            "DELETE FROM hastmon.changes WHERE noted_at BETWEEN {old_counts} AND details LIKE '%FirstRows%PartlyLogged%rows%'"
        ),
        format!("DELETE FROM hastmon.changes WHERE noted_at < {expired} ORDER BY noted_at LIMIT {MAX_ENTRIES}"),
        format!("INSERT INTO hastmon.changes VALUES {}", rows.join(", ")),
    ] {
        if session.fails_with(LOCK_TIMEOUT, &statement)? {
            return Ok(false);
        }
    }
    names.iter().for_each(|name| catalog.settle(name));
    catalog.journal_written = first.saturating_add(names.len() as u64 - 1);
    Ok(true)
}

/// Adds the new entries to a standby's pending tables.
pub(super) fn read(instance: &Instance, session: &mut Session, catalog: &mut Catalog) -> Result<(), Error> {
    if !exists(instance)? {
        return Ok(());
    }
    let (after, mut now) = (catalog.journal_read, None);
    for row in
        session.rows(&format!("SELECT SQL_NO_CACHE * FROM hastmon.changes WHERE noted_at > {after} ORDER BY 1"))?
    {
        // An entry of a later release may be unreadable.
        let mut change: Change = serde_json::from_str(row.text("details"))
            .unwrap_or_else(|_| Change { extent: Extent::AllRows, ..Change::default() });
        change.place = if row.text("node") == instance.node { Place::FormerPrimary } else { Place::Primary };
        if let Some(rows) = change.rows.take()
            && change.place == Place::Primary
            && !catalog.has_lost_counts
        {
            // The oldest counts are from before the primary began to count these rows.
            let ([oldest, ..], _) = &catalog.counts;
            let count = |counts: &BTreeMap<String, u64>| counts.get(row.text("name")).copied().unwrap_or_default();
            let now = match &mut now {
                Some(now) => now,
                none => none.insert(read_tables(session)?),
            };
            if growth(count(oldest), count(now)) < rows {
                (change.extent, change.cause) = (Extent::AllRows, change.cause.max(Cause::Unlogged));
            }
        }
        catalog.note(row.text("name"), &change);
        catalog.journal_read = row.number("noted_at");
    }
    Ok(())
}
