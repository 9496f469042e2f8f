//! Prepares the queries that a lasting session repeats. Planning them costs the server more than running them.

use std::sync::atomic::{AtomicU64, Ordering};

use super::{Connection, QueryError, Row, only_row};

/// Each attempt takes new names, because the server keeps a prepared statement even if its first run fails.
static NEXT_NAME: AtomicU64 = AtomicU64::new(0);

impl Connection {
    /// Like [`query`](Self::query), for one of a few fixed texts. A semicolon at the end of a line separates statements.
    /// They are prepared with SQL, because the session of a WAL sender lacks the extended protocol.
    pub(crate) fn routine(&mut self, sql: &str) -> Result<Vec<Row>, QueryError> {
        if let Some(call) = self.prepared.get(sql).cloned() {
            return self.query(&call);
        }
        let (mut first, mut call) = (String::new(), String::new());
        for statement in sql.split(";\n").map(str::trim) {
            let mut run = format!("{statement};");
            if !statement.starts_with("SET ") {
                let name = format!("hastmon_{}", NEXT_NAME.fetch_add(1, Ordering::Relaxed));
                first += &format!("PREPARE {name} AS {run}");
                run = format!("EXECUTE {name};");
            }
            first += &run;
            call += &run;
        }
        let rows = self.query(&first)?;
        self.prepared.insert(sql.to_owned(), call);
        Ok(rows)
    }

    /// Like [`row`](Self::row), for a [`routine`](Self::routine) query.
    pub(crate) fn routine_row<const N: usize>(&mut self, sql: &str) -> Result<[String; N], QueryError> {
        only_row(self.routine(sql)?, sql)
    }
}
