//! Finds the tables whose rows may have changed without the binary log.
//!
//! With `userstat`, the server counts the changed rows of each table, and for each account its changed rows and the bytes
//! that it has logged. Only an administrator can turn the log off. If one has changed rows and has logged nothing, then any
//! table that has changed meanwhile may be affected. A rollback or a temporary table looks the same, so a comparison decides.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::catalog::{ACCOUNTS, Catalog};
use super::change::{Cause, Change, Extent, Place};
use crate::mariadb::accounts::CHECK_USER;
use crate::mariadb::client::{Error, Session, quote};
use crate::mariadb::instance::{Instance, Mark};

/// The bits of `SUPER` and `BINLOG ADMIN` in `mysql.global_priv`.
const MAY_SKIP_LOG: u64 = 1 << 15 | 1 << 36;
/// An administrator that has written in this many readings in a row is an application. Its tables are not sampled each time.
const STEADY_READINGS: u8 = 5;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Account {
    rows: u64,
    bytes: u64,
}

/// The counters at the last reading. They begin at zero with each launch.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Counters {
    accounts: BTreeMap<String, Account>,
    tables: BTreeMap<String, u64>,
    /// The readings in a row in which an administrator has written.
    streak: u8,
}

/// `FLUSH` sets a counter back to zero, and so does the removal of its table.
const fn growth(before: u64, now: u64) -> u64 {
    if now < before { now } else { now - before }
}

impl Counters {
    fn work_since(&self, before: &Self, user: &str) -> Account {
        let [old, new] = [before, self].map(|counters| counters.accounts.get(user).copied().unwrap_or_default());
        Account { rows: growth(old.rows, new.rows), bytes: growth(old.bytes, new.bytes) }
    }

    /// The tables to compare, if these administrators have changed rows since `before`.
    fn suspects(&self, before: &Self, administrators: &[String]) -> BTreeMap<&str, Extent> {
        let work = administrators.iter().map(|user| self.work_since(before, user));
        let unlogged = work.filter(|work| work.bytes == 0).map(|work| work.rows).fold(0, u64::saturating_add);
        if administrators.is_empty() || (unlogged == 0 && before.streak >= STEADY_READINGS) {
            return BTreeMap::new();
        }
        let (mut changed, mut system_rows) = (Vec::new(), 0_u64);
        for (name, count) in &self.tables {
            let rows = growth(before.tables.get(name).copied().unwrap_or_default(), *count);
            if rows > 0 && name.starts_with(ACCOUNTS) {
                system_rows = system_rows.saturating_add(rows);
                changed.push(ACCOUNTS);
            } else if rows > 0 {
                changed.push(name);
            }
        }
        // Logged work can hide an unlogged change of the same account. Reading every table for that would cost too much.
        let extent = if unlogged > system_rows { Extent::AllRows } else { Extent::FirstRows };
        changed.into_iter().map(|name| (name, extent)).collect()
    }
}

fn read_accounts(instance: &Instance, session: &mut Session) -> Result<BTreeMap<String, Account>, Error> {
    let rows = session.rows(&format!(
        "SELECT user, rows_inserted + rows_updated + rows_deleted AS changed, binlog_bytes_written AS bytes \
         FROM information_schema.user_statistics WHERE user NOT IN ({}, '{CHECK_USER}') AND user NOT LIKE '#%'",
        quote(instance.line.user())
    ))?;
    let mut accounts = BTreeMap::new();
    for row in rows {
        accounts
            .insert(row.text("user").to_owned(), Account { rows: row.number("changed"), bytes: row.number("bytes") });
    }
    Ok(accounts)
}

fn read_tables(session: &mut Session) -> Result<BTreeMap<String, u64>, Error> {
    let rows = session.rows(
        "SELECT CONCAT(BINARY CONVERT(table_schema USING filename), '/', BINARY CONVERT(table_name USING filename)) AS name, \
         rows_changed FROM information_schema.table_statistics WHERE rows_changed > 0 AND table_schema NOT IN ('hastmon', 'sys') \
         AND (table_schema, table_name) <> ('mysql', 'gtid_slave_pos')",
    )?;
    Ok(rows.iter().map(|row| (row.text("name").to_owned(), row.number("rows_changed"))).collect())
}

/// The users that may turn the binary log off, also through a role.
fn read_administrators(session: &mut Session) -> Result<Vec<String>, Error> {
    session.column(&format!(
        "WITH RECURSIVE admins AS (SELECT User FROM mysql.global_priv WHERE CAST(JSON_VALUE(Priv, '$.access') AS UNSIGNED) & {MAY_SKIP_LOG} \
         UNION SELECT granted.User FROM mysql.roles_mapping AS granted JOIN admins ON granted.Role = admins.User) SELECT User FROM admins"
    ))
}

/// Adds the suspected tables since the last call to the catalog's pending ones.
pub(super) fn note(
    instance: &Instance,
    session: &mut Session,
    catalog: &mut Catalog,
    place: Place,
) -> Result<(), Error> {
    let before: Counters = serde_json::from_str(&instance.read(Mark::Counters)).unwrap_or_default();
    let mut now = Counters { accounts: read_accounts(instance, session)?, tables: read_tables(session)?, streak: 0 };
    let mut writers: Vec<String> = now.accounts.keys().cloned().collect();
    writers.retain(|user| now.work_since(&before, user).rows > 0);
    if !writers.is_empty() {
        let administrators = read_administrators(session)?;
        writers.retain(|user| administrators.contains(user));
    }
    if !writers.is_empty() {
        // A transaction is logged at its end, and a comparison would not see its rows before.
        let open = session.column(
            "SELECT user FROM information_schema.innodb_trx JOIN information_schema.processlist ON id = trx_mysql_thread_id \
             WHERE trx_rows_modified > 0",
        )?;
        if writers.iter().any(|user| open.contains(user)) {
            return Ok(());
        }
        // One may have ended since the first query.
        for (user, later) in read_accounts(instance, session)? {
            if let Some(account) = now.accounts.get_mut(&user).filter(|account| account.rows == later.rows) {
                account.bytes = later.bytes;
            }
        }
        now.streak = before.streak.saturating_add(1);
    }
    for user in writers.iter().filter(|user| now.work_since(&before, user).bytes == 0) {
        eprintln!("the account {user:?} may have changed rows without the binary log, so the copies are compared");
    }
    for (name, extent) in now.suspects(&before, &writers) {
        let cause = if extent == Extent::AllRows { Cause::Unlogged } else { Cause::PartlyLogged };
        catalog.note(name, &Change::new(extent, cause, place));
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

    fn suspects(root: (u64, u64), tables: &[(&str, u64)], streak: u8) -> String {
        let counters = |(rows, bytes), tables: &[(&str, u64)]| Counters {
            accounts: [("root".to_owned(), Account { rows, bytes })].into(),
            tables: tables.iter().map(|(name, rows)| ((*name).to_owned(), *rows)).collect(),
            streak,
        };
        let before = counters((10, 500), &[("d/idle", 5), ("d/t", 5)]);
        format!("{:?}", counters(root, tables).suspects(&before, &["root".to_owned()]))
    }

    #[test]
    fn rows_without_logged_bytes_make_the_changed_tables_suspect() {
        let tables = [("d/idle", 5), ("d/t", 6)];
        assert_eq!(suspects((11, 500), &tables, STEADY_READINGS), r#"{"d/t": AllRows}"#);
        assert_eq!(suspects((1, 0), &[("d/t", 1)], 0), r#"{"d/t": AllRows}"#);
        assert_eq!(suspects((11, 700), &tables, 0), r#"{"d/t": FirstRows}"#);
        assert_eq!(suspects((11, 700), &tables, STEADY_READINGS), "{}");
    }

    #[test]
    fn unlogged_account_does_not_cause_busy_tables_to_be_read() {
        let tables = [("d/t", 900), ("mysql/global_priv", 1)];
        assert_eq!(suspects((11, 500), &tables, 0), r#"{"d/t": FirstRows, "mysql/": FirstRows}"#);
    }
}
