//! Sums up the rows in one range of a table. Each server builds the query from its own definition of the table.

use std::collections::BTreeMap;
use std::time::Duration;

use hastmon_sys::program::now;
use serde::{Deserialize, Serialize};

use super::definition;
use super::table_name::{Names, TableFile, decode};
use crate::client::{Error, Row, Session, identifier, quote};
use crate::gtid::History;
use crate::instance::{Instance, LONG_TIMEOUT};
use crate::proof::row::read_row;

/// The types whose text compares with a column in the order of its index. Those of the first list have no character set.
const BINARY_KEYS: [&str; 2] = ["binary", "varbinary"];
const TEXT_KEYS: &str =
    "tinyint smallint mediumint int bigint decimal char varchar date datetime timestamp time uuid inet4 inet6";

/// The values of a key's columns as text, in hexadecimal digits.
type Key = Vec<String>;

/// The place at which the reading of a table goes on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Cursor {
    /// The [`Table::key`] to which `after` belongs.
    pub(super) key: Vec<(String, String)>,
    pub(super) after: Key,
    /// The size of the next range.
    pub(super) rows: u64,
}

/// The rows whose key is above `after`, and at most `until`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Range {
    pub(super) file: TableFile,
    pub(super) after: Option<Key>,
    pub(super) until: Option<Key>,
    /// The rows are divided into this many groups by their checksum.
    pub(super) groups: u32,
    /// The request is for this partition only. The name is encoded like that of a file.
    pub(super) partition: Option<String>,
    /// The request is for the definition, in place of rows.
    pub(super) is_definition: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Digest {
    /// The sum of the rows' checksums in each group that has rows.
    pub(super) sums: BTreeMap<u64, u64>,
    /// The row of the test commits before the reading, and the server's position after it.
    pub(super) proof: u64,
    pub(super) position: History,
    /// The time of the query that has read the rows.
    pub(super) took: Duration,
    pub(super) version: String,
}

/// A session whose results do not depend on the server's defaults.
pub(crate) fn connect(instance: &Instance) -> Result<Session, Error> {
    let mut session = instance.connect(LONG_TIMEOUT)?;
    session.run("SET time_zone = '+00:00'; SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED")?;
    Ok(session)
}

/// `None` for the rows of a table that does not exist, and for the definition of one that is locked or damaged.
pub(super) fn read(session: &mut Session, range: &Range) -> Result<Option<Digest>, Error> {
    if !range.is_definition {
        return Table::read(session, range)?.map(|table| sum_up(session, &table, range)).transpose();
    }
    // Without further test commits, no difference becomes certain.
    let proof = if definition::is_dropping(session)? { 0 } else { read_row(session)? };
    let Some(sums) = definition::read(session, &range.file)? else { return Ok(None) };
    finish(session, Digest { sums: sums.into_iter().collect(), proof, ..Digest::default() }).map(Some)
}

fn finish(session: &mut Session, digest: Digest) -> Result<Digest, Error> {
    let row = session.row("SELECT @@gtid_binlog_pos AS position, @@version AS version")?;
    Ok(Digest { position: History::parse(row.text("position"))?, version: row.text("version").to_owned(), ..digest })
}

pub(super) fn sum_up(session: &mut Session, table: &Table, range: &Range) -> Result<Digest, Error> {
    let values: Vec<String> = table.columns.iter().map(|column| format!(", IFNULL(CRC32({column}), 'n')")).collect();
    let query = format!(
        "SELECT SQL_NO_CACHE crc % {} AS part, SUM(crc + 1) AS total FROM (SELECT CRC32(CONCAT_WS(',', ''{})) AS crc \
         FROM {} WHERE {} AND {}) AS sums GROUP BY 1 ORDER BY NULL",
        range.groups,
        values.concat(),
        table.source,
        table.condition(range.after.as_ref(), [">", ">"])?,
        table.condition(range.until.as_ref(), ["<", "<="])?,
    );
    let (proof, began) = (read_row(session)?, now());
    let sums = select(session, &query)?.iter().map(|row| (row.number("part"), row.number("total"))).collect();
    finish(session, Digest { sums, proof, took: now() - began, ..Digest::default() })
}

/// The client does not understand every identifier, so it gets the statement as a string.
fn select(session: &mut Session, query: &str) -> Result<Vec<Row>, Error> {
    session.rows(&format!("EXECUTE IMMEDIATE {}", quote(query)))
}

/// A table's definition, with all names quoted.
pub(super) struct Table {
    pub(super) name: String,
    /// The name, and the index that is to be used.
    source: String,
    /// The columns that the server does not compute.
    columns: Vec<String>,
    /// The columns that divide the table into ranges, each with the character set of its text. A table without such an
    /// index is one range.
    pub(super) key: Vec<(String, String)>,
}

impl Table {
    /// `None` also for a view, and for an engine that keeps no rows in the data directory.
    pub(super) fn read(session: &mut Session, range: &Range) -> Result<Option<Self>, Error> {
        let names = Names::read(session, &range.file)?;
        let (name, this) = (names.quoted(), names.condition());
        let found = session.row(&format!(
            "SELECT engine FROM information_schema.tables WHERE {this} AND table_type NOT IN ('VIEW', 'SEQUENCE')"
        ))?;
        match found.text("engine") {
            "InnoDB" | "Aria" | "MyISAM" | "CSV" | "ARCHIVE" => {}
            "NULL" => return Err(format!("{name} is locked or damaged").into()),
            _ => return Ok(None),
        }
        let columns = session.rows(&format!(
            "SELECT column_name AS name, data_type AS kind, character_set_name AS charset, is_nullable AS nullable \
             FROM information_schema.columns WHERE {this} AND is_generated = 'NEVER' ORDER BY ordinal_position"
        ))?;
        let indexes = session.rows(&format!(
            "SELECT index_name AS name, column_name AS part, sub_part IS NULL AND collation = 'A' AS is_ordered \
             FROM information_schema.statistics WHERE {this} AND index_type = 'BTREE' AND ignored = 'NO' \
             ORDER BY index_name <> 'PRIMARY', non_unique, index_name, seq_in_index"
        ))?;
        let (mut source, mut key) = (name.clone(), Vec::new());
        if let Some(partition) = &range.partition {
            let wanted = decode(partition);
            let found = session.column(&format!(
                "SELECT {wanted} FROM information_schema.partitions WHERE {this} \
                 AND BINARY {wanted} IN (partition_name, subpartition_name)"
            ))?;
            let Some(partition) = found.first() else { return Ok(None) };
            source += &format!(" PARTITION ({})", identifier(partition));
        }
        for index in indexes.chunk_by(|one, other| one.text("name") == other.text("name")) {
            key = index.iter().map_while(|part| key_column(part, &columns)).collect();
            if let Some(first) = index.first().filter(|_| !key.is_empty()) {
                source += &format!(" FORCE INDEX ({})", identifier(first.text("name")));
                break;
            }
        }
        let columns = columns.iter().map(|column| identifier(column.text("name"))).collect();
        Ok(Some(Self { name, source, columns, key }))
    }

    pub(super) fn has_more_rows_than(&self, session: &mut Session, rows: u64) -> Result<bool, Error> {
        Ok(!select(session, &format!("SELECT 1 FROM {} LIMIT 1 OFFSET {rows}", self.source))?.is_empty())
    }

    /// The key that ends the next range of about this many rows. `None` if that range is the last.
    pub(super) fn key_after(
        &self,
        session: &mut Session,
        after: Option<&Key>,
        rows: u64,
    ) -> Result<Option<Key>, Error> {
        if self.key.is_empty() {
            return Ok(None);
        }
        let order: Vec<&str> = self.key.iter().map(|(column, _)| column.as_str()).collect();
        let digits: Vec<String> = order.iter().map(|column| format!("HEX(CONCAT({column}))")).collect();
        let query = format!(
            "SELECT CONCAT_WS(',', {}) AS digits FROM {} WHERE {} ORDER BY {} LIMIT 1 OFFSET {rows}",
            digits.join(", "),
            self.source,
            self.condition(after, [">", ">"])?,
            order.join(", ")
        );
        let Some(row) = select(session, &query)?.pop() else { return Ok(None) };
        let key: Key = row.text("digits").split(',').map(str::to_owned).collect();
        // A comparison that rounds would find the same key for ever.
        Ok((after != Some(&key)).then_some(key))
    }

    /// Compares the key with a bound. The last column has an operator of its own. The server would use no index for a
    /// comparison of whole rows.
    fn condition(&self, bound: Option<&Key>, [operator, last_operator]: [&str; 2]) -> Result<String, Error> {
        let Some(bound) = bound else { return Ok("TRUE".to_owned()) };
        if bound.len() != self.key.len() || !bound.concat().chars().all(|digit| digit.is_ascii_hexdigit()) {
            return Err(format!("the key of {} has changed again", self.name).into());
        }
        let mut condition = String::new();
        for ((column, charset), digits) in self.key.iter().zip(bound).rev() {
            let value = format!("_{charset} x'{digits}'");
            condition = if condition.is_empty() {
                format!("{column} {last_operator} {value}")
            } else {
                format!("({column} {operator} {value} OR {column} = {value} AND {condition})")
            };
        }
        Ok(condition)
    }
}

/// The name and the character set of a part of an index, if it can divide a table into ranges.
fn key_column(part: &Row, columns: &[Row]) -> Option<(String, String)> {
    let column = columns.iter().find(|column| column.text("name") == part.text("part"))?;
    let kind = column.text("kind");
    let charset = match column.text("charset") {
        _ if !part.is_on("is_ordered") || column.is_on("nullable") => return None,
        _ if BINARY_KEYS.contains(&kind) => "binary",
        _ if !TEXT_KEYS.split(' ').any(|known| known == kind) => return None,
        "NULL" => "latin1",
        charset => charset,
    };
    Some((identifier(column.text("name")), charset.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bound_of_another_node_stays_a_value() {
        let key = [("`a`", "latin1"), ("`b`", "binary")].map(|(name, charset)| (name.to_owned(), charset.to_owned()));
        let table = Table { name: String::new(), source: String::new(), columns: Vec::new(), key: key.into() };
        let condition = |digits: &[&str]| {
            table.condition(Some(&digits.iter().map(ToString::to_string).collect()), ["<", "<="]).map_err(drop)
        };
        let expected = "(`a` < _latin1 x'31' OR `a` = _latin1 x'31' AND `b` <= _binary x'')";
        assert_eq!(condition(&["31", ""]).unwrap(), expected);
        assert_eq!([condition(&["31"]), condition(&["31", "' OR '"])], [Err(()), Err(())]);
    }
}
