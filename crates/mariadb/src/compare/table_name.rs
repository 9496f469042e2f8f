//! The name of a table, as a file and in SQL.

use serde::{Deserialize, Serialize};

use crate::client::{Error, Session, identifier, quote};

/// The name that stands for all accounts, routines and events.
pub(super) const ACCOUNTS: &str = "mysql/";

/// The names of a table's directory and file, in MariaDB's encoding for file names.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct TableFile {
    pub(crate) database: String,
    pub(crate) table: String,
}

impl TableFile {
    /// `name` is one of the catalog.
    pub(super) fn named(name: &str) -> Self {
        let (database, table) = name.split_once('/').unwrap_or((name, ""));
        Self { database: database.to_owned(), table: table.to_owned() }
    }

    pub(super) fn is_accounts(&self) -> bool {
        ACCOUNTS.strip_suffix('/') == Some(&self.database)
    }
}

/// The names of a table and its database in SQL.
pub(super) struct Names {
    pub(super) database: String,
    pub(super) table: String,
}

pub(super) fn decode(name: &str) -> String {
    // The server appends `@@@` to the names that Windows reserves, such as `aux`.
    format!("CONVERT(CONVERT(BINARY {} USING filename) USING utf8mb4)", quote(name.trim_end_matches("@@@")))
}

impl Names {
    pub(super) fn read(session: &mut Session, file: &TableFile) -> Result<Self, Error> {
        let row = session.row(&format!("SELECT {} AS db, {} AS name", decode(&file.database), decode(&file.table)))?;
        Ok(Self { database: row.text("db").to_owned(), table: row.text("name").to_owned() })
    }

    /// Selects the table in `information_schema`, so that the server opens no other.
    pub(super) fn condition(&self) -> String {
        format!("table_schema = {} AND table_name = {}", quote(&self.database), quote(&self.table))
    }

    /// The name of `file` for messages.
    pub(super) fn shown(&self, file: &TableFile) -> String {
        if file.is_accounts() {
            "the list of accounts and routines".to_owned()
        } else if file.table.is_empty() {
            format!("the database {}", identifier(&self.database))
        } else {
            self.quoted()
        }
    }

    pub(super) fn quoted(&self) -> String {
        format!("{}.{}", identifier(&self.database), identifier(&self.table))
    }
}
