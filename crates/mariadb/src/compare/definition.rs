//! Sums up the definition of a table, a view or a database, or all accounts and routines.
//!
//! The outline is the same in all versions of MariaDB. The details are compared only between equal versions.

use std::collections::BTreeSet;

use sha2::{Digest as _, Sha256};

use super::table_name::{Names, TableFile};
use crate::client::{Error, Row, Session, quote};
use crate::risks::SYSTEM_DATABASES;

pub(super) const OUTLINE: u64 = 0;
pub(super) const DETAILS: u64 = 1;
/// Selects the accounts that are the same on all nodes. hastmon, the package or the administrator of a host set the others.
const SHARED_ACCOUNTS: &str = "User NOT LIKE 'hastmon%' AND NOT (Host = 'localhost' \
    AND User IN ('root', 'mariadb.sys', 'debian-sys-maint', SUBSTRING_INDEX(CURRENT_USER(), '@', 1)))";

/// The order of the queries counts, but not that of their rows.
fn checksum(session: &mut Session, queries: &[String]) -> Result<u64, Error> {
    let mut hash = Sha256::new();
    for query in queries {
        let line = |row: &Row| row.0.values().map(|value| format!("{value}\0")).collect::<Vec<_>>().concat();
        let mut lines: Vec<String> = session.rows(query)?.iter().map(line).collect();
        lines.sort();
        hash.update(lines.join("\n") + "\n\n");
    }
    Ok(hash.finalize().first_chunk().copied().map_or(0, u64::from_be_bytes))
}

/// The checksum of all that decides the values of a table's rows when the server rewrites them.
pub(super) fn of_columns(session: &mut Session, file: &TableFile) -> Result<u64, Error> {
    let this = Names::read(session, file)?.condition();
    checksum(session, &[columns(&this)])
}

/// The name and default of each column whose values the server chooses itself, because it numbers the rows or calls a
/// function. A replica gets the primary's time.
pub(super) fn chosen_columns(session: &mut Session, file: &TableFile) -> Result<BTreeSet<String>, Error> {
    let query = columns(&Names::read(session, file)?.condition())
        + " AND (extra LIKE '%auto_increment%' OR column_default LIKE '%(%' AND column_default NOT LIKE 'current_timestamp%')";
    Ok(session
        .rows(&query)?
        .iter()
        .map(|row| format!("{} {}", row.text("column_name"), row.text("column_default")))
        .collect())
}

fn columns(this: &str) -> String {
    format!(
        "SELECT column_name, column_type, collation_name, is_nullable, column_default, extra, generation_expression \
         FROM information_schema.columns WHERE {this}"
    )
}

/// The outline and the details, which are empty for something that does not exist. `None` for a locked or damaged table.
pub(super) fn read(session: &mut Session, file: &TableFile) -> Result<Option<Vec<(u64, u64)>>, Error> {
    let names = Names::read(session, file)?;
    let (outline, details) = if file.is_accounts() {
        of_accounts()
    } else if file.table.is_empty() {
        let from = format!("FROM information_schema.schemata WHERE schema_name = {}", quote(&names.database));
        (vec![format!("SELECT default_collation_name {from}")], Vec::new())
    } else {
        let this = names.condition();
        let kind = format!("SELECT table_type AS kind, engine FROM information_schema.tables WHERE {this}");
        match session.rows(&kind)?.first() {
            None => return Ok(Some(Vec::new())),
            Some(view) if view.text("kind") == "VIEW" => {
                (vec![kind], vec![format!("SELECT view_definition FROM information_schema.views WHERE {this}")])
            }
            Some(table) if table.text("engine") == "NULL" => return Ok(None),
            Some(_) => of_table(&names, kind),
        }
    };
    Ok(Some(vec![(OUTLINE, checksum(session, &outline)?), (DETAILS, checksum(session, &details)?)]))
}

fn of_table(names: &Names, kind: String) -> (Vec<String>, Vec<String>) {
    let this = names.condition();
    let select = |what: &str, view: &str| format!("SELECT {what} FROM information_schema.{view} WHERE {this}");
    let outline =
        vec![kind, select("ordinal_position, column_name, data_type, collation_name, is_nullable", "columns")];
    let details = vec![
        columns(&this),
        select("index_name, non_unique, seq_in_index, column_name, sub_part", "statistics"),
        select("column_name, referenced_table_name, referenced_column_name", "key_column_usage"),
        select("partition_name, subpartition_name, partition_description", "partitions"),
        format!(
            "SELECT trigger_name, event_manipulation, action_timing, action_statement FROM information_schema.triggers \
             WHERE event_object_schema = {} AND event_object_table = {}",
            quote(&names.database),
            quote(&names.table)
        ),
    ];
    (outline, details)
}

/// Times, salted passwords and the status of events differ between equal copies, and are left out.
fn of_accounts() -> (Vec<String>, Vec<String>) {
    let accounts = |what: &str, table: &str| format!("SELECT {what} FROM mysql.{table} WHERE {SHARED_ACCOUNTS}");
    let programs = |what: &str, table: &str| {
        format!("SELECT db, name, {what} FROM mysql.{table} WHERE db NOT IN ({SYSTEM_DATABASES})")
    };
    let outline = vec![
        accounts("User, Host", "global_priv"),
        accounts("User, Host, Db, Select_priv, Insert_priv, Update_priv, Delete_priv", "db"),
        programs("type, MD5(body)", "proc"),
        programs("MD5(body)", "event"),
    ];
    let details = vec![
        accounts(
            "User, Host, JSON_VALUE(Priv, '$.access') AS access, JSON_VALUE(Priv, '$.account_locked') AS is_locked, \
             JSON_VALUE(Priv, '$.default_role') AS role, IF(JSON_VALUE(Priv, '$.plugin') = 'mysql_native_password', \
             MD5(JSON_VALUE(Priv, '$.authentication_string')), '') AS password",
            "global_priv",
        ),
        accounts("*", "db"),
        accounts("User, Host, Db, Table_name, Table_priv", "tables_priv"),
        accounts("User, Host, Db, Table_name, Column_name, Column_priv", "columns_priv"),
        // A replica grants a new routine to its definer, even if the primary has not.
        accounts("User, Host, Db, Routine_name, Routine_type, Proc_priv", "procs_priv AS granted")
            + " AND NOT EXISTS (SELECT 1 FROM mysql.proc WHERE proc.db = granted.Db AND proc.name = granted.Routine_name \
               AND BINARY proc.definer = BINARY CONCAT(granted.User, '@', granted.Host))",
        accounts("User, Host, Role, Admin_option", "roles_mapping"),
        programs("type, MD5(param_list), MD5(returns), definer, security_type", "proc"),
        programs("interval_value, interval_field", "event"),
    ];
    (outline, details)
}

/// Whether a statement is dropping tables. They vanish one by one, but the binary log gets the statement only at its end.
pub(super) fn is_dropping(session: &mut Session) -> Result<bool, Error> {
    let query = "SELECT 1 FROM information_schema.processlist WHERE time > 0 AND id <> CONNECTION_ID() \
        AND info RLIKE '(?i)(DROP|REPLACE)[[:space:]]+(TABLE|DATABASE|SCHEMA)'";
    Ok(!session.rows(query)?.is_empty())
}
