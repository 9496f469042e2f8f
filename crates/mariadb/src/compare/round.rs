//! The work on the catalog that goes with each test commit. The primary names its changed tables before the commit. A
//! standby compares them and its own before it confirms the commit.

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use hastmon_part::job::Job;
use hastmon_part::store::channel::Channel;
use hastmon_sys::program::now;
use hastmon_sys::sync::lock;

use super::catalog::Catalog;
use super::change::{Cause, Change, Extent, Place};
use super::table_name::TableFile;
use super::{Comparison, Progress, Reading, SERVICE, changed, definition, doubt, journal, unlogged};
use crate::client::{Error, Session};
use crate::instance::Instance;
use crate::proof::row::time_of_day;
use crate::record::Damage;

/// How long a test commit waits for the scan of the files. A longer wait would count as a commit that hangs.
const SCAN_WAIT: Duration = Duration::from_secs(1);
/// A standby reads large tables for this long, and then looks for further changes.
const READ_TIME: Duration = Duration::from_secs(1);
/// The time in each round for the checksums of columns. With many tables, they take several rounds.
const COLUMNS_TIME: Duration = Duration::from_millis(100);

/// The catalog, once it is loaded.
#[derive(Clone, Default)]
pub(crate) struct Rounds(Arc<Mutex<Option<Catalog>>>);

/// The node with which a standby compares.
pub(crate) struct Peer {
    pub(crate) channel: Channel,
    pub(crate) node: String,
}

pub(crate) enum Compared {
    Equal,
    /// All definitions and first rows are equal, but large tables are still being read.
    Unfinished,
    Different(Damage),
}

/// The name of a table that differs, and the reason for its comparison.
type Difference = (String, Change);

impl Rounds {
    fn with<T>(&self, instance: &Instance, work: impl FnOnce(&mut Catalog) -> Result<T, String>) -> Result<T, String> {
        let mut slot = lock(&self.0);
        let catalog = match &mut *slot {
            Some(catalog) => catalog,
            none => none.insert(Catalog::load(instance)?),
        };
        let result = work(catalog);
        catalog.save(instance).and(result)
    }

    /// The last entry that this primary has written into the journal. Zero while the catalog is in use.
    pub(crate) fn last_named(&self) -> u64 {
        self.0.try_lock().map_or(0, |slot| slot.as_ref().map_or(0, |catalog| catalog.journal_written))
    }

    /// Finds the primary's changed tables, and writes them into the journal if the session `is_logged`. Returns false if a
    /// lock has prevented that.
    pub(crate) fn name_changes(
        &self,
        instance: &Instance,
        session: &mut Session,
        is_logged: bool,
        is_moving: bool,
    ) -> Result<bool, Error> {
        // A slow scan is left running. Its result is written in a later round, before the next scan can delay it again.
        let Ok(mut slot) = self.0.try_lock() else { return Ok(true) };
        if is_logged
            && let Some(catalog) = slot.as_mut()
            && !journal::write(instance, session, catalog)?
        {
            return Ok(false);
        }
        drop(slot);
        let (rounds, owned) = (self.clone(), instance.clone());
        let scan = Job::start(move || {
            rounds.with(&owned, |catalog| {
                catalog.set_moving(is_moving);
                catalog.scan(&owned)?;
                catalog.note_lost_counts(&owned)
            })
        });
        match scan.result(SCAN_WAIT) {
            None => return Ok(true),
            // The server may still commit, as on a full disk, and the next round tries again.
            Some(Err(why)) => eprintln!("cannot update the list of tables: {why}"),
            Some(Ok(())) => {}
        }
        let mut slot = lock(&self.0);
        let Some(catalog) = slot.as_mut() else { return Ok(true) };
        unlogged::note(instance, session, catalog, Place::FormerPrimary)?;
        if is_logged { journal::write(instance, session, catalog) } else { Ok(true) }
    }

    /// Compares a standby's pending tables with the primary's.
    pub(crate) fn compare(
        &self,
        instance: &Instance,
        session: &mut Session,
        primary: &Peer,
        progress: &Weak<Mutex<Progress>>,
    ) -> Result<Compared, String> {
        self.with(instance, |catalog| {
            let (record, began) = (instance.record()?, time_of_day());
            journal::read(instance, session, catalog)?;
            unlogged::note(instance, session, catalog, Place::Standby)?;
            catalog.scan(instance)?;
            // A crashed copy joins first. Only test commits can tell a difference in a busy table from a waiting commit.
            if !record.has_crashed {
                catalog.note_lost_counts(instance)?;
            }
            catalog.save(instance)?;
            let had_work = !catalog.pending.is_empty();
            if had_work {
                let stream = primary.channel.connect(&primary.node, SERVICE).map_err(|error| error.to_string())?;
                let mut comparison = Comparison::new(instance, session, &stream.socket, progress)?;
                comparison.is_doubt_enough = record.has_crashed;
                let mut difference = sample_all(&mut comparison, catalog)?;
                if difference.is_none() {
                    difference = read_some(&mut comparison, catalog)?;
                }
                if let Some((name, mut change)) = difference {
                    // A clone would also replace the rows that an administrator has written to any other table here.
                    unlogged::note(instance, session, catalog, Place::Standby)?;
                    if catalog.pending.values().any(Change::may_have_own_rows) {
                        change.place = Place::Standby;
                    }
                    return Ok(Compared::Different(change.damage(&name)));
                }
                // A large table has outlasted the round.
                if catalog.pending.values().any(|change| change.cursor.is_some() && change.is_doubtful()) {
                    comparison.note_doubt()?;
                }
            }
            let is_finished = catalog.pending.is_empty();
            if record.has_crashed && !catalog.has_doubt_after_crash() {
                changed::update_record(instance, record.id, |record| record.has_crashed = false)?;
            }
            if is_finished && (had_work || record.compared_until.is_none() || record.doubt.is_some()) {
                changed::update_record(instance, record.id, |record| {
                    (record.compared_until, record.doubt) = (Some(began), None);
                })?;
            }
            note_columns(instance, session, catalog)?;
            Ok(if is_finished { Compared::Equal } else { Compared::Unfinished })
        })
    }
}

const fn reason(change: &Change) -> &'static str {
    match change.cause {
        Cause::Structure => "has changed",
        Cause::Unlogged | Cause::PartlyLogged => "may have been changed without the binary log",
        Cause::Crash => "may have lost a change in a crash",
    }
}

/// Compares the definition and the first rows of each pending table. Only those whose further rows may differ stay pending.
fn sample_all(comparison: &mut Comparison<'_>, catalog: &mut Catalog) -> Result<Option<Difference>, String> {
    let names: Vec<String> = catalog.pending.keys().cloned().collect();
    for name in names {
        let Some(change) = catalog.pending.get_mut(&name).filter(|change| !change.is_sampled) else { continue };
        let file = TableFile::named(&name);
        let shown = comparison.begin(&file, reason(change))?;
        let has_rows = !file.table.is_empty();
        // A table whose definition has changed has another cause.
        let may_be_redefined = !has_rows || change.cause != Cause::PartlyLogged;
        let mut differs = may_be_redefined && comparison.definition_differs(&file, &shown)?;
        differs = differs || (has_rows && comparison.first_rows_differ(&file, None)?);
        for partition in &change.partitions {
            differs = differs || comparison.first_rows_differ(&file, Some(partition))?;
        }
        if differs {
            return Ok(Some((shown, change.clone())));
        }
        if has_rows && change.extent == Extent::Rebuilt {
            let known = catalog.tables.get(&name).and_then(|entry| entry.columns);
            let has_same_columns = known == Some(definition::of_columns(comparison.session, &file)?);
            change.extent = if has_same_columns { Extent::FirstRows } else { Extent::AllRows };
        }
        if has_rows && change.extent == Extent::AllRows && change.cause == Cause::Structure {
            change.has_chosen_values =
                doubt::has_new_chosen_column(comparison.session, catalog.tables.get(&name), &file)?;
        }
        change.is_sampled = true;
        if !has_rows || change.extent == Extent::FirstRows {
            catalog.settle(&name);
        }
    }
    Ok(None)
}

/// Goes on with the tables that are read whole. Those that keep a crashed copy from joining come first, and then those that
/// keep it from taking over.
fn read_some(comparison: &mut Comparison<'_>, catalog: &mut Catalog) -> Result<Option<Difference>, String> {
    let deadline = now() + READ_TIME;
    let mut names: Vec<String> = catalog.pending.keys().cloned().collect();
    names.sort_by_key(|name| {
        catalog.pending.get(name).map(|change| (change.cause != Cause::Crash, !change.is_doubtful()))
    });
    for name in names {
        let Some(change) = catalog.pending.get_mut(&name) else { continue };
        let file = TableFile::named(&name);
        let shown = comparison.begin(&file, reason(change))?;
        match comparison.read_on(&file, change.cursor.clone(), deadline)? {
            Reading::Different => return Ok(Some((shown, change.clone()))),
            Reading::Paused(cursor) => change.cursor = Some(cursor),
            Reading::Equal if change.needs_second_pass => (change.cursor, change.needs_second_pass) = (None, false),
            Reading::Equal => catalog.settle(&name),
        }
        if now() >= deadline {
            break;
        }
    }
    Ok(None)
}

/// Records the columns of tables that need no comparison, so that a later rebuild with the same columns needs none either.
fn note_columns(instance: &Instance, session: &mut Session, catalog: &mut Catalog) -> Result<(), Error> {
    let deadline = now() + COLUMNS_TIME;
    let is_table = |name: &str| !name.ends_with('/');
    let unknown = catalog.tables.iter().filter(|(name, entry)| entry.chosen.is_none() && is_table(name));
    let names: Vec<String> = unknown.map(|(name, _)| name.clone()).collect();
    for name in names {
        if catalog.pending.contains_key(&name) {
            continue;
        }
        let file = TableFile::named(&name);
        let (columns, chosen) = (definition::of_columns(session, &file)?, definition::chosen_columns(session, &file)?);
        if catalog.is_current(instance, &name)
            && let Some(entry) = catalog.tables.get_mut(&name)
        {
            (entry.columns, entry.chosen, catalog.is_unsaved) = (Some(columns), Some(chosen), true);
        }
        if now() >= deadline {
            break;
        }
    }
    Ok(())
}
