//! Records that a standby may have other rows than its primary, which keeps it from taking over by itself.

use super::catalog::{Catalog, Entry};
use super::change::{Cause, Extent, Place};
use super::table_name::{Names, TableFile};
use super::{changed, definition, journal};
use crate::client::{Error, Session};
use crate::instance::Instance;
use crate::record::Record;

/// Records the doubt about the table with this name in SQL, unless there is one already.
pub(super) fn note(instance: &Instance, record: &Record, table: &str) -> Result<(), String> {
    if record.doubt.is_some() {
        return Ok(());
    }
    let why = format!("{table} may differ from the primary's, and its comparison has not ended");
    // A promotion may have come in between.
    changed::update_record(instance, record.id, |record| record.doubt = (!record.has_served_last).then_some(why))
}

/// Whether a table has gained a column whose values each server chooses itself. All columns of a new table count.
pub(super) fn has_new_chosen_column(
    session: &mut Session,
    entry: Option<&Entry>,
    file: &TableFile,
) -> Result<bool, Error> {
    let known = entry.and_then(|entry| entry.chosen.clone()).unwrap_or_default();
    Ok(!definition::chosen_columns(session, file)?.is_subset(&known))
}

/// Before a promotion, looks for the changes that no comparison has reached: rows that were not logged, and rewritten
/// tables with new values that each server chooses itself. Any other change of a table is equal on both copies.
pub(crate) fn survey(instance: &Instance, session: &mut Session) -> Result<(), String> {
    let (record, mut catalog) = (instance.record()?, Catalog::load(instance)?);
    if record.has_served_last {
        return Ok(());
    }
    journal::read(instance, session, &mut catalog)?;
    catalog.scan(instance)?;
    for (name, change) in catalog.pending.iter().filter(|(_, change)| change.place != Place::FormerPrimary) {
        let (file, known) = (TableFile::named(name), catalog.tables.get(name).filter(|entry| entry.columns.is_some()));
        let is_rewritten = change.cause == Cause::Structure && change.extent >= Extent::Rebuilt && known.is_some();
        if change.cause == Cause::Unlogged || (is_rewritten && has_new_chosen_column(session, known, &file)?) {
            return note(instance, &record, &Names::read(session, &file)?.shown(&file));
        }
    }
    Ok(())
}
