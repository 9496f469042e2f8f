//! Finds the tables whose rows may have changed without the binary log.
//!
//! With `userstat`, the server counts the changed rows of each table, and for each account its changed rows and the bytes
//! that it has logged. Only an administrator can turn the log off. If one has changed rows and has logged nothing, then any
//! table that has changed meanwhile may be affected. A rollback looks the same, so a comparison decides. If it has logged
//! something, then the standby checks that it has changed as many rows of each table.
//!
//! An account's rows are counted at the end of each statement, its bytes at the commit, and a table's rows when the session
//! releases the table. An account's rows also include *void* writes: those to temporary tables, and those that fail.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hastmon_sys::program::sleep;
use serde::{Deserialize, Serialize};

use super::catalog::Catalog;
use super::change::{Cause, Change, Extent, Place};
use super::table_name::ACCOUNTS;
use crate::accounts::CHECK_USER;
use crate::client::{Error, LOCK_TIMEOUT, Session, identifier, quote};
use crate::instance::{Instance, Mark};
use crate::proof::row::read_row;
use crate::risks::users_with;

/// The bits of `SUPER` and `BINLOG ADMIN` in `mysql.global_priv`.
const MAY_SKIP_LOG: u64 = 1 << 15 | 1 << 36;
/// The rows that one rollback is assumed to undo. They are counted, but never reach a standby.
const ROWS_PER_ROLLBACK: u64 = 10;
/// Void writes can only be counted between the writes of clients. A reading tries that this often, with this pause.
const VOID_ATTEMPTS: u32 = 8;
const VOID_PAUSE: Duration = Duration::from_millis(5);
/// A few void writes of other clients could match an administrator's rows by chance. After up to this many, the number
/// is not used for that many readings, which is a minute.
const FEW_VOID_WRITES: u64 = 1000;
const DISTRUSTED_READINGS: u8 = 20;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Account {
    rows: u64,
    bytes: u64,
    rollbacks: u64,
    /// The part of `rows` in open transactions. They are not logged yet, and a comparison would not see them.
    open: u64,
}

/// The counters at the last reading. They begin at zero with each launch.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Counters {
    accounts: BTreeMap<String, Account>,
    tables: BTreeMap<String, u64>,
    /// The tables that the open transactions of administrators may have changed.
    uncommitted: BTreeSet<String>,
    /// The void writes of all sessions, unless the server was too busy.
    void: Option<u64>,
    /// The further readings in which `void` tells nothing about administrators.
    distrust: u8,
    /// The rows that each table has had changed since the reading before.
    changed: BTreeMap<String, u64>,
}

/// `FLUSH` sets a counter back to zero, and so does the removal of its table.
pub(super) const fn growth(before: u64, now: u64) -> u64 {
    if now < before { now } else { now - before }
}

impl Counters {
    fn account(&self, user: &str) -> Account {
        self.accounts.get(user).copied().unwrap_or_default()
    }

    /// Its `rows` are those of the transactions that have ended.
    fn work_since(&self, before: &Self, user: &str) -> Account {
        let (old, new) = (before.account(user), self.account(user));
        let rows = growth(old.rows, new.rows).saturating_add(old.open).saturating_sub(new.open);
        Account {
            rows,
            bytes: growth(old.bytes, new.bytes),
            rollbacks: growth(old.rollbacks, new.rollbacks),
            open: new.open,
        }
    }

    fn unlogged_rows(&self, before: &Self, administrators: &[String]) -> u64 {
        let work = administrators.iter().map(|user| self.work_since(before, user));
        work.filter(|work| work.bytes == 0).map(|work| work.rows).fold(0, u64::saturating_add)
    }

    fn void_since(&self, before: &Self) -> Option<u64> {
        Some(self.void?.wrapping_sub(before.void?))
    }

    fn distrust_after(&self, before: &Self, unlogged: u64) -> u8 {
        match self.void_since(before).map(|void| void.saturating_sub(unlogged)) {
            None => before.distrust,
            Some(1..=FEW_VOID_WRITES) => DISTRUSTED_READINGS,
            Some(_) => before.distrust.saturating_sub(1),
        }
    }

    /// How much of the changed tables must be compared, if these administrators have changed rows since `before`.
    fn extent(&self, before: &Self, administrators: &[String], changed: &BTreeMap<String, u64>) -> Option<Extent> {
        let has_ended_work = administrators.iter().any(|user| self.work_since(before, user).rows > 0);
        let unlogged = self.unlogged_rows(before, administrators);
        if !has_ended_work {
            return None;
        }
        let system_rows = changed.get(ACCOUNTS).copied().unwrap_or_default();
        let is_void =
            self.void_since(before) == Some(unlogged) && before.distrust == 0 && before.uncommitted.is_empty();
        Some(if unlogged > system_rows && !is_void { Extent::AllRows } else { Extent::FirstRows })
    }

    /// The part of a table's changed rows that may be the administrators', and that a standby must have changed too.
    fn expected_rows(&self, before: &Self, administrators: &[String], changed: u64) -> u64 {
        let work = |user: &String| self.work_since(before, user);
        let undone = self.accounts.keys().map(work).map(|work| work.rollbacks * ROWS_PER_ROLLBACK + work.open);
        changed.saturating_sub(undone.sum()).min(administrators.iter().map(|user| work(user).rows).sum())
    }
}

/// The changed rows by the catalog's names.
fn changed_rows(before: &BTreeMap<String, u64>, now: &BTreeMap<String, u64>) -> BTreeMap<String, u64> {
    let mut changed = BTreeMap::new();
    for (name, count) in now {
        let rows = growth(before.get(name).copied().unwrap_or_default(), *count);
        if rows > 0 {
            let name = if name.starts_with(ACCOUNTS) { ACCOUNTS } else { name };
            let sum: &mut u64 = changed.entry(name.to_owned()).or_default();
            *sum = sum.saturating_add(rows);
        }
    }
    changed
}

/// An expression for a table's name in the catalog.
fn catalog_name(database: &str, table: &str) -> String {
    format!("CONCAT(BINARY CONVERT({database} USING filename), '/', BINARY CONVERT({table} USING filename))")
}

fn read_accounts(instance: &Instance, session: &mut Session) -> Result<BTreeMap<String, Account>, Error> {
    let rows = session.rows(&format!(
        "SELECT user, rows_inserted + rows_updated + rows_deleted AS changed, binlog_bytes_written AS bytes, rollback_transactions AS rollbacks \
         FROM information_schema.user_statistics WHERE user NOT IN ({}, '{CHECK_USER}') AND user NOT LIKE '#%'",
        quote(instance.line.user())
    ))?;
    let mut accounts = BTreeMap::new();
    for row in rows {
        let account = Account {
            rows: row.number("changed"),
            bytes: row.number("bytes"),
            rollbacks: row.number("rollbacks"),
            open: 0,
        };
        accounts.insert(row.text("user").to_owned(), account);
    }
    Ok(accounts)
}

pub(super) fn read_tables(session: &mut Session) -> Result<BTreeMap<String, u64>, Error> {
    let rows = session.rows(&format!(
        "SELECT {} AS name, rows_changed FROM information_schema.table_statistics WHERE rows_changed > 0 \
         AND table_schema NOT IN ('hastmon', 'sys') AND (table_schema, table_name) <> ('mysql', 'gtid_slave_pos')",
        catalog_name("table_schema", "table_name")
    ))?;
    Ok(rows.iter().map(|row| (row.text("name").to_owned(), row.number("rows_changed"))).collect())
}

/// The users that may turn the binary log off, also through a role.
fn read_administrators(session: &mut Session) -> Result<Vec<String>, Error> {
    session.column(&users_with(&format!("CAST(JSON_VALUE(Priv, '$.access') AS UNSIGNED) & {MAY_SKIP_LOG}")))
}

/// Completes the accounts with their open transactions.
fn read_open(
    instance: &Instance,
    session: &mut Session,
    (before, now): (&Counters, &mut Counters),
) -> Result<(), Error> {
    let open = session.rows(
        "SELECT user, SUM(trx_rows_modified) AS changed FROM information_schema.innodb_trx \
         JOIN information_schema.processlist ON id = trx_mysql_thread_id GROUP BY user",
    )?;
    let later = read_accounts(instance, session)?;
    for user in &Vec::from_iter(now.accounts.keys().cloned()) {
        let counted = now.work_since(before, user).rows;
        let Some(account) = now.accounts.get_mut(user) else { continue };
        // The account does not have the rows of a running statement yet.
        account.open = open.iter().find(|row| row.text("user") == user).map_or(0, |row| row.number("changed"));
        account.open = account.open.min(counted);
        // A transaction may have ended since the first query.
        if let Some(later) = later.get(user).filter(|later| later.rows == account.rows) {
            account.bytes = later.bytes;
        }
    }
    Ok(())
}

/// The tables that a session has locked for writing. Their counters lack its changes.
fn read_locked(session: &mut Session) -> Result<Vec<String>, Error> {
    let mut locked = Vec::new();
    for row in session.rows("SHOW OPEN TABLES WHERE In_use > 0 AND `Database` NOT IN ('hastmon', 'sys', 'mysql')")? {
        let (database, table) = (row.text("Database"), row.text("Table"));
        let probe = format!("DO (SELECT 1 FROM {}.{} LIMIT 0)", identifier(database), identifier(table));
        if session.fails_with(LOCK_TIMEOUT, &format!("SET STATEMENT lock_wait_timeout = 0 FOR {probe}"))? {
            locked
                .extend(session.column(&format!("SELECT {} AS name", catalog_name(&quote(database), &quote(table))))?);
        }
    }
    Ok(locked)
}

/// The writes that sessions have attempted, less those that tables have received. Only its growth has a meaning.
fn read_void(instance: &Instance, session: &mut Session) -> Result<Option<u64>, Error> {
    const RECEIVED: &str = "(SELECT IFNULL(SUM(rows_changed), 0) FROM information_schema.table_statistics)";
    let query = format!(
        "SET @received = {RECEIVED}; \
         SET @attempted = (SELECT SUM(CAST(variable_value AS UNSIGNED)) FROM information_schema.global_status \
         WHERE variable_name IN ('HANDLER_WRITE', 'HANDLER_UPDATE', 'HANDLER_DELETE')); \
         SET @writers = (SELECT COUNT(*) FROM information_schema.processlist WHERE command IN ('Query', 'Execute', 'Bulk_execute') \
         AND user <> {} AND IFNULL(info, '') NOT LIKE 'SELECT%'); \
         SELECT @received AS received, @attempted AS attempted, @writers = 0 AND @received = {RECEIVED} AS is_exact",
        quote(instance.line.user())
    );
    for _ in 0..VOID_ATTEMPTS {
        let row = session.row(&query)?;
        if row.is_on("is_exact") {
            return Ok(Some(row.number("attempted").wrapping_sub(row.number("received"))));
        }
        sleep(VOID_PAUSE);
    }
    Ok(None)
}

/// Adds the suspected tables since the last call to the catalog's pending ones.
pub(super) fn note(
    instance: &Instance,
    session: &mut Session,
    catalog: &mut Catalog,
    place: Place,
) -> Result<(), Error> {
    let before: Counters = serde_json::from_str(&instance.read(Mark::Counters)).unwrap_or_default();
    // The tables are read before and after the accounts, so that a statement that ends meanwhile cannot hide its table.
    let mut now = Counters { tables: read_tables(session)?, ..Counters::default() };
    now.accounts = read_accounts(instance, session)?;
    if place == Place::Standby
        && let proof = read_row(session)?
        && proof != catalog.counts.1
    {
        catalog.counts.0.rotate_left(1);
        (catalog.counts.0[2], catalog.counts.1) = (now.tables.clone(), proof);
    }
    let mut writers: Vec<String> = now.accounts.keys().cloned().collect();
    writers.retain(|user| now.work_since(&before, user).rows > 0);
    if !writers.is_empty() {
        let administrators = read_administrators(session)?;
        writers.retain(|user| administrators.contains(user));
    }
    if !writers.is_empty() {
        read_open(instance, session, (&before, &mut now))?;
    }
    let unlogged = now.unlogged_rows(&before, &writers);
    let has_open = writers.iter().any(|user| now.account(user).open > 0);
    let locked = if unlogged > 0 { read_locked(session)? } else { Vec::new() };
    now.void = read_void(instance, session)?;
    now.distrust = now.distrust_after(&before, unlogged);
    if !writers.is_empty() {
        now.changed = changed_rows(&before.tables, &read_tables(session)?);
        let extent = now.extent(&before, &writers, &now.changed);
        let names: BTreeSet<String> = now.changed.keys().cloned().chain(before.uncommitted.iter().cloned()).collect();
        if extent == Some(Extent::AllRows) || !locked.is_empty() {
            writers.retain(|user| now.work_since(&before, user).bytes == 0);
            eprintln!(
                "the accounts {writers:?} may have changed rows without the binary log, so the copies are compared"
            );
        }
        let suspects = names.iter().filter_map(|name| Some((name, extent?)));
        for (name, extent) in suspects.chain(locked.iter().map(|name| (name, Extent::AllRows))) {
            let [earlier, changed] = [&before, &now].map(|it| it.changed.get(name).copied().unwrap_or_default());
            if extent == Extent::AllRows {
                catalog.note(name, &Change::new(extent, Cause::Unlogged, place));
            } else if unlogged > 0 || earlier == 0 || changed > earlier * 2 {
                // A table that changes steadily is left out, because its counts would not reveal a few missing rows.
                let rows = (name != ACCOUNTS).then(|| now.expected_rows(&before, &writers, changed));
                catalog.note(name, &Change { rows, ..Change::new(extent, Cause::PartlyLogged, place) });
            }
        }
        if has_open {
            now.uncommitted = names;
        }
    }
    if now != before {
        // With a full /run, the same tables are only compared again.
        let _ = instance.write(Mark::Counters, &serde_json::json!(now).to_string());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_of_3728bba6_keep_their_fields() {
        // Its `streak` is no longer used.
        let old = r#"{"accounts":{"root":{"rows":10,"bytes":500,"open":2}},"tables":{"shop/orders":7},
            "uncommitted":["shop/orders"],"void":5,"distrust":3}"#;
        hastmon_testing::golden::assert_kept(old, &serde_json::json!(serde_json::from_str::<Counters>(old).unwrap()));
    }

    fn root(rows: u64, bytes: u64, open: u64) -> Counters {
        Counters {
            accounts: [("root".to_owned(), Account { rows, bytes, open, rollbacks: 0 })].into(),
            ..Counters::default()
        }
    }

    fn extent(before: &Counters, now: &Counters) -> Option<Extent> {
        now.extent(before, &["root".to_owned()], &BTreeMap::new())
    }

    #[test]
    fn rows_without_logged_bytes_make_the_changed_tables_suspect() {
        let before = root(10, 500, 0);
        assert_eq!(extent(&before, &root(11, 500, 0)), Some(Extent::AllRows));
        assert_eq!(extent(&before, &root(1, 0, 0)), Some(Extent::AllRows));
        assert_eq!(extent(&before, &root(11, 700, 0)), Some(Extent::FirstRows));
    }

    #[test]
    fn standby_is_not_expected_to_have_rows_that_are_open_undone_or_of_other_accounts() {
        let expected = |app, changed| {
            let mut now = root(100, 700, 0);
            now.accounts.insert("app".to_owned(), app);
            now.expected_rows(&root(10, 500, 0), &["root".to_owned()], changed)
        };
        assert_eq!(expected(Account::default(), 500), 90);
        assert_eq!(expected(Account { rollbacks: 2, open: 5, ..Account::default() }, 90), 65);
    }

    #[test]
    fn rows_count_when_their_transaction_ends() {
        assert_eq!(extent(&root(10, 500, 0), &root(11, 500, 1)), None);
        assert_eq!(extent(&root(11, 500, 1), &root(12, 500, 1)), Some(Extent::AllRows));
        assert_eq!(extent(&root(11, 500, 1), &root(11, 500, 0)), Some(Extent::AllRows));
    }

    #[test]
    fn void_writes_must_explain_exactly_the_unlogged_rows() {
        let before = |distrust| Counters { void: Some(5), distrust, ..root(10, 500, 0) };
        let now = |void| Counters { void, ..root(12, 500, 0) };
        assert_eq!(extent(&before(0), &now(Some(7))), Some(Extent::FirstRows));
        for (distrust, void) in [(1, Some(7)), (0, Some(6)), (0, Some(8)), (0, None)] {
            assert_eq!(extent(&before(distrust), &now(void)), Some(Extent::AllRows));
        }
        let distrust = [Some(7), Some(8), None].map(|void| now(void).distrust_after(&before(3), 2));
        assert_eq!(distrust, [2, DISTRUSTED_READINGS, 3]);
    }

    #[test]
    fn unlogged_account_does_not_cause_busy_tables_to_be_read() {
        let tables = [("d/t".to_owned(), 900), ("mysql/global_priv".to_owned(), 1)].into();
        let changed = changed_rows(&BTreeMap::new(), &tables);
        assert_eq!(root(11, 500, 0).extent(&root(10, 500, 0), &["root".to_owned()], &changed), Some(Extent::FirstRows));
    }

    #[test]
    fn counters_of_9f09a7a0_keep_their_fields() {
        let old = r#"{"accounts":{"root":{"rows":10,"bytes":500,"rollbacks":1,"open":2}},"changed":{"shop/orders":7}}"#;
        hastmon_testing::golden::assert_kept(old, &serde_json::json!(serde_json::from_str::<Counters>(old).unwrap()));
    }
}
