//! Finds the tables that lose rows in a failover, or delay it. With many tables a search takes minutes, so it runs apart
//! from the other checks.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use hastmon_part::job::Job;
use hastmon_part::server::audit::INTERVAL;
use hastmon_replica::{Finding, Report, Topic};
use hastmon_sys::program::now;

use super::client::{Error, Row, Session, identifier, quote};
use super::instance::{Instance, TIMEOUT, data_entries};
use super::risks::{SYSTEM_DATABASES, fix, list};

const UNSAFE_ENGINES: [&str; 5] = ["MyISAM", "MEMORY", "CSV", "ARCHIVE", UNSAFE_ARIA];
/// An Aria table is not crash-safe with `TRANSACTIONAL=0`, or with one of MyISAM's row formats.
const UNSAFE_ARIA: &str = "non-transactional Aria";
/// The time limit of a query that reads the definition of every table.
pub(super) const SEARCH_TIMEOUT: Duration = Duration::from_secs(600);
/// A search is followed by a rest of this multiple of its time, which spares the server.
const REST_FACTOR: u32 = 10;
/// Repeated searches that hang or fail for this long are reported. A restore locks and replaces tables for a while.
const MAX_UNKNOWN_TIME: Duration = Duration::from_secs(30);
/// A table is reported if a replica must search this many rows for each changed one. Changing them all then takes up to
/// 100 million reads.
const MAX_SEARCHED_ROWS: u64 = 10_000;

/// The definitions of the tables that need attention.
#[derive(Clone, Default)]
pub(super) struct Tables {
    lossy: Vec<Row>,
    /// MariaDB logs the changes of a table that is versioned by transaction IDs as statements, and some not at all.
    unlogged: Vec<String>,
    /// The tables of all other engines than InnoDB and Aria.
    foreign: Vec<String>,
    keyless: Vec<Row>,
    unreadable: Vec<String>,
}

fn full_name(table: &Row) -> String {
    format!("{}.{}", identifier(table.text("db")), identifier(table.text("name")))
}

/// Selects one table in `information_schema`, so that the server opens no other.
fn condition(table: &Row) -> String {
    format!("table_schema = {} AND table_name = {}", quote(table.text("db")), quote(table.text("name")))
}

fn is_unsafe_aria(session: &mut Session, table: &Row) -> Result<bool, Error> {
    if table.text("engine") != "Aria" {
        return Ok(false);
    }
    let query = format!("SELECT create_options AS options FROM information_schema.tables WHERE {}", condition(table));
    Ok(session.row(&query)?.text("options").contains("transactional=0"))
}

fn is_versioned_by_transaction(session: &mut Session, table: &Row) -> Result<bool, Error> {
    if table.text("kind") != "SYSTEM VERSIONED" {
        return Ok(false);
    }
    let query = format!(
        "SELECT 1 FROM information_schema.columns WHERE {} AND generation_expression = 'ROW START' AND data_type = 'bigint'",
        condition(table)
    );
    Ok(!session.rows(&query)?.is_empty())
}

impl Tables {
    pub(super) fn read(session: &mut Session) -> Result<Self, Error> {
        let (names, of_users) =
            ("table_schema AS db, table_name AS name", format!("table_schema NOT IN ({SYSTEM_DATABASES})"));
        let all = session.rows(&format!(
            "SELECT {names}, engine, table_type AS kind FROM information_schema.tables WHERE {of_users} AND table_type <> 'VIEW' ORDER BY 1, 2"
        ))?;
        let keys = session.rows(&format!(
            "SELECT {names} FROM information_schema.statistics WHERE {of_users} AND non_unique = 0 AND seq_in_index = 1"
        ))?;
        let (keyed, mut found) = (keys.iter().map(full_name).collect::<BTreeSet<_>>(), Self::default());
        for mut table in all {
            if is_unsafe_aria(session, &table)? {
                table.0.insert("engine".to_owned(), UNSAFE_ARIA.to_owned());
            }
            if is_versioned_by_transaction(session, &table)? {
                found.unlogged.push(full_name(&table));
            }
            match table.text("engine") {
                "NULL" => found.unreadable.push(full_name(&table)),
                "InnoDB" | "Aria" if !keyed.contains(&full_name(&table)) => found.keyless.push(table),
                engine if UNSAFE_ENGINES.contains(&engine) => found.lossy.push(table),
                "InnoDB" | "Aria" => {}
                engine => found.foreign.push(format!("{} ({engine})", full_name(&table))),
            }
        }
        Ok(found)
    }

    /// Describes the tables that lose rows in a failover.
    pub(super) fn loss(&self) -> Option<Finding> {
        let warning = Finding::of_copy(Topic::Setting, "a failover could lose rows of some tables").about("tables");
        if let Some(names) = list(&self.unlogged) {
            let text = format!("tables that are versioned by transaction IDs lose rows in a failover: {names}");
            return Some(warning.because(text).advise("Version them by timestamps instead", None));
        }
        let is_used = |engine: &&str| self.lossy.iter().any(|table| table.text("engine") == *engine);
        let engines = UNSAFE_ENGINES.into_iter().filter(is_used).collect::<Vec<_>>().join(" and ");
        // InnoDB refuses a table that keeps `ROW_FORMAT=FIXED`.
        let convert = |table| format!("ALTER TABLE {} ENGINE=InnoDB ROW_FORMAT=DYNAMIC", full_name(table));
        let statements: Vec<String> = self.lossy.iter().map(convert).collect();
        let fix = fix("To convert them", &statements)?;
        Some(warning.because(format!("{engines} tables can lose rows in a failover")).with([fix]))
    }

    /// Describes the tables about whose engine nothing is known. They may be wanted, so they do not prevent an adoption.
    pub(super) fn other_engines(&self) -> Option<Finding> {
        let text = format!(
            "tables of other engines than InnoDB and Aria may differ after a failover: {}",
            list(&self.foreign)?
        );
        let warning = Finding::of_copy(Topic::Setting, "a failover could change some tables").about("engines");
        Some(warning.because(text).advise("Convert them to InnoDB", None))
    }

    /// Describes the tables that have grown too large to do without a key. A replica also uses a selective index.
    pub(super) fn delay(&self, session: &mut Session) -> Result<Option<Finding>, Error> {
        let mut statements = Vec::new();
        for table in &self.keyless {
            let this = condition(table);
            let estimate = session.row(&format!(
                "SELECT table_rows DIV (SELECT GREATEST(1, IFNULL(MAX(cardinality), 1)) FROM information_schema.statistics \
                 WHERE {this}) AS searched FROM information_schema.tables WHERE {this}"
            ))?;
            if estimate.number("searched") >= MAX_SEARCHED_ROWS {
                statements.push(format!("ALTER TABLE {} ADD PRIMARY KEY (...)", full_name(table)));
            }
        }
        let warning = Finding::of_copy(Topic::Setting, "large tables lack a primary key")
            .about("keys")
            .because("large tables without a primary key can delay a failover for hours");
        let purpose = "With existing columns, not a new AUTO_INCREMENT one";
        Ok(fix(purpose, &statements).map(|fix| warning.with([fix])))
    }

    /// Describes the tables whose engine is unknown.
    pub(super) fn doubt(&self) -> Option<String> {
        list(&self.unreadable).map(|names| describe_unknown(&format!("locked or damaged (see CHECK TABLE): {names}")))
    }
}

fn describe_unknown(why: &str) -> String {
    format!("cannot tell whether all tables survive a failover: {why}")
}

#[derive(Clone, Default)]
struct Found {
    /// When each database had last gained or lost a file.
    changed_at: Vec<Option<SystemTime>>,
    tables: Tables,
    delay: Option<Finding>,
}

fn search(instance: &Instance, last: Found) -> Result<Found, String> {
    let changed_at: Vec<Option<SystemTime>> = instance.line.act(|data| {
        let found = data_entries(data)?.into_iter().filter_map(|name| data.join(name).metadata().ok());
        Ok(found.filter(std::fs::Metadata::is_dir).map(|directory| directory.modified().ok()).collect())
    })?;
    let is_current = last.changed_at == changed_at && last.tables.unreadable.is_empty();
    if is_current && last.tables.keyless.is_empty() {
        return Ok(last);
    }
    let mut session = instance.connect(SEARCH_TIMEOUT)?;
    let tables = if is_current { last.tables } else { Tables::read(&mut session)? };
    Ok(Found { changed_at, delay: tables.delay(&mut session)?, tables })
}

/// Repeats the search on a primary.
#[derive(Default)]
pub(super) struct TableWatch {
    job: Option<Job<Found>>,
    began: Duration,
    due: Duration,
    found: Option<Found>,
    /// Since when a complete result is awaited, and the warning about that.
    unknown: Option<(Duration, String)>,
}

impl TableWatch {
    /// Begins a search if one is due, and adds the latest result to the report.
    pub(super) fn complete(&mut self, instance: &Instance, report: &mut Report) {
        if let Some(result) = Job::finish(&mut self.job, Duration::ZERO) {
            self.due = now() + ((now() - self.began) * REST_FACTOR).clamp(INTERVAL, SEARCH_TIMEOUT);
            let doubt = match result {
                Ok(found) => self.found.insert(found).tables.doubt(),
                Err(why) => Some(describe_unknown(&why)),
            };
            self.unknown = self.unknown.take().map(|(since, _)| since).zip(doubt);
        } else if self.job.is_none() && now() >= self.due {
            let (instance, last) = (instance.clone(), self.found.clone().unwrap_or_default());
            (self.job, self.began) = (Some(Job::start(move || search(&instance, last))), now());
            self.unknown.get_or_insert_with(|| (now(), describe_unknown("the search has not finished yet")));
        }
        let limit = if self.found.is_some() { MAX_UNKNOWN_TIME } else { TIMEOUT };
        let unknown = self.unknown.clone().filter(|(since, _)| now() >= *since + limit).map(|(_, text)| text);
        report.audit.is_pending |= self.found.is_none() && unknown.is_none();
        if let Some(found) = &self.found {
            report.warn([found.tables.loss(), found.tables.other_engines(), found.delay.clone()].into_iter().flatten());
        }
        let warning = Finding::of_copy(Topic::Setting, "some tables cannot be examined").about("search");
        report.warn(unknown.map(|why| warning.because(why)));
    }
}
