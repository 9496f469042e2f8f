//! Compares the tables that may differ with those of the primary. They can differ for three reasons:
//!
//! - A replica repeats a change of structure as a statement, which can give other values there, as for a new column with
//!   `DEFAULT uuid()` or `AUTO_INCREMENT`.
//! - An administrator has turned the binary log off for a session.
//! - Only InnoDB commits together with the binary log, so a crash can separate other engines from it.
//!
//! [`catalog`] and [`unlogged`] find such tables on each copy. The primary passes its own on through the [`journal`].
//! [`round`] has the regular work of both roles.
//!
//! The comparison takes no lock on rows, and does not stop replication. It reads a table in short ranges, and rests
//! between them. [`suspects`] tells a difference from rows that were changed between the two readings.

pub(super) mod catalog;
mod change;
pub(super) mod changed;
mod definition;
pub(super) mod digest;
pub(super) mod doubt;
pub(super) mod journal;
pub(super) mod round;
mod suspects;
pub(super) mod table_name;
mod unlogged;

use std::io::BufReader;
use std::os::unix::net::UnixStream;
use std::sync::{Mutex, Weak};
use std::time::Duration;

use hastmon_sys::program::{now, sleep};
use hastmon_sys::sync::lock;

use self::digest::{Cursor, Digest, Range, Table};
use self::suspects::{Suspects, Verdict};
use self::table_name::{Names, TableFile};
use super::client::{Session, quote};
use super::gtid::History;
use super::instance::{Instance, LONG_TIMEOUT};
use super::link::{receive, send};

pub(super) const SERVICE: &str = "mariadb comparison";
/// The time that a server should spend on one range. A change of the table's structure waits for that long.
const RANGE_TIME: Duration = Duration::from_millis(50);
/// The rows of the first range, and the least and most of later ones.
const FIRST_ROWS: u64 = 1000;
const ROW_LIMITS: (u64, u64) = (100, 200_000);
/// The number of first rows that are compared after any change of a table.
const SAMPLE_ROWS: u64 = 1000;
/// Each reading is followed by a rest of this multiple of one server's time. Each thus works for an eighth of the time.
const REST_FACTOR: u32 = 6;
/// A range with unequal sums is read again in this many groups, so that changed rows do not hide differing ones.
const GROUPS: u32 = 1024;
/// The least time between two readings of a range that stays unequal.
const RECHECK_DELAY: Duration = Duration::from_millis(250);

/// The state that a comparison shares with the steps. It ends when they drop this.
#[derive(Default)]
pub(super) struct Progress {
    /// A planned move or a crashed copy waits, so the comparison does not rest.
    pub(super) is_hurried: bool,
    /// The table that is being compared, and why.
    pub(super) table: Option<(String, &'static str)>,
    /// Some rows probably differ.
    pub(super) is_suspect: bool,
}

/// The primary's side: answers until the replica closes the stream.
pub(super) fn serve(instance: &Instance, socket: &UnixStream) -> Result<(), String> {
    socket.set_read_timeout(Some(LONG_TIMEOUT)).map_err(|error| error.to_string())?;
    let (mut input, mut session) = (BufReader::new(socket), digest::connect(instance));
    while let Ok(range) = receive::<Range>(&mut input) {
        let answer = match &mut session {
            Ok(session) => digest::read(session, &range).map_err(String::from),
            Err(error) => Err(error.text.clone()),
        };
        send(socket, &answer).map_err(|error| error.to_string())?;
    }
    Ok(())
}

/// The result of reading a table for a while.
enum Reading {
    Equal,
    Different,
    Paused(Cursor),
}

/// The replica's side.
struct Comparison<'a> {
    instance: &'a Instance,
    session: &'a mut Session,
    primary: BufReader<&'a UnixStream>,
    progress: &'a Weak<Mutex<Progress>>,
    /// A lasting difference counts without further test commits.
    is_doubt_enough: bool,
}

impl<'a> Comparison<'a> {
    fn new(
        instance: &'a Instance,
        session: &'a mut Session,
        primary: &'a UnixStream,
        progress: &'a Weak<Mutex<Progress>>,
    ) -> Result<Self, String> {
        primary.set_read_timeout(Some(LONG_TIMEOUT)).map_err(|error| error.to_string())?;
        Ok(Self { instance, session, primary: BufReader::new(primary), progress, is_doubt_enough: false })
    }

    /// Publishes the table that is compared next, and returns its name for messages.
    fn begin(&mut self, file: &TableFile, why: &'static str) -> Result<String, String> {
        let name = Names::read(self.session, file)?.shown(file);
        self.share(|progress| progress.table = Some((name.clone(), why)))?;
        Ok(name)
    }

    fn definition_differs(&mut self, file: &TableFile, name: &str) -> Result<bool, String> {
        let range = Range { file: file.clone(), groups: 1, is_definition: true, ..Range::default() };
        match (self.ask_primary(&range)?, digest::read(self.session, &range)?) {
            (Some(theirs), Some(own)) => Ok(theirs.sums != own.sums && self.stays_unequal(&range)?),
            // `CREATE TABLE ... SELECT` is running there. Its end is noticed as a further change.
            (None, Some(own)) if own.sums.is_empty() => Ok(false),
            _ => Err(format!("{name} is locked or damaged")),
        }
    }

    /// Compares a small table whole, and the first rows of a large one if an index finds them.
    fn first_rows_differ(&mut self, file: &TableFile, partition: Option<&String>) -> Result<bool, String> {
        let mut range = Range { file: file.clone(), groups: 1, partition: partition.cloned(), ..Range::default() };
        let Some(table) = Table::read(self.session, &range)? else { return Ok(false) };
        if table.has_more_rows_than(self.session, SAMPLE_ROWS * 2)? {
            range.until = table.key_after(self.session, None, SAMPLE_ROWS)?;
            if range.until == table.key_after(self.session, None, SAMPLE_ROWS * 2)? {
                return Ok(false);
            }
        }
        let (differs, took) = self.compare(&table, &range)?;
        self.rest(took.min(RANGE_TIME), Duration::ZERO)?;
        Ok(differs)
    }

    /// Compares all rows from the cursor on, and pauses at the deadline. A table that either copy lacks by now is equal.
    fn read_on(&mut self, file: &TableFile, mut cursor: Option<Cursor>, deadline: Duration) -> Result<Reading, String> {
        let mut range = Range { file: file.clone(), groups: 1, ..Range::default() };
        while let Some(table) = Table::read(self.session, &range)? {
            let (after, rows) = match cursor {
                Some(cursor) if cursor.key == table.key => (Some(cursor.after), cursor.rows),
                _ => (None, FIRST_ROWS),
            };
            range.until = table.key_after(self.session, after.as_ref(), rows)?;
            range.after = after;
            let (differs, took) = self.compare(&table, &range)?;
            if differs {
                return Ok(Reading::Different);
            }
            self.rest(took, Duration::ZERO)?;
            let Some(after) = range.until.take() else { break };
            let wanted = match took {
                took if took < RANGE_TIME => rows * 2,
                took if took > RANGE_TIME * 2 => rows / 2,
                _ => rows,
            };
            let next = Cursor { key: table.key, after, rows: wanted.clamp(ROW_LIMITS.0, ROW_LIMITS.1) };
            if now() >= deadline {
                return Ok(Reading::Paused(next));
            }
            cursor = Some(next);
        }
        Ok(Reading::Equal)
    }

    /// Returns whether a range differs, and the time that the slower server has needed for it.
    fn compare(&mut self, table: &Table, range: &Range) -> Result<(bool, Duration), String> {
        let Some(theirs) = self.ask_primary(range)? else { return Ok((false, Duration::ZERO)) };
        let own = digest::sum_up(self.session, table, range)?;
        let differs = own.sums != theirs.sums && self.stays_unequal(&Range { groups: GROUPS, ..range.clone() })?;
        Ok((differs, theirs.took.max(own.took)))
    }

    fn stays_unequal(&mut self, range: &Range) -> Result<bool, String> {
        let mut suspects = Suspects::new(self.is_doubt_enough);
        loop {
            let Some(mut theirs) = self.ask_primary(range)? else { return Ok(false) };
            self.wait_until_applied(&theirs.position)?;
            let Some(mut own) = digest::read(self.session, range)? else { return Ok(false) };
            if range.is_definition && theirs.version != own.version {
                theirs.sums.remove(&definition::DETAILS);
                own.sums.remove(&definition::DETAILS);
            }
            let verdict = suspects.add(&theirs, &own);
            self.share(|progress| progress.is_suspect = matches!(verdict, Verdict::Likely | Verdict::Different))?;
            match verdict {
                Verdict::Equal => return Ok(false),
                Verdict::Different => return Ok(true),
                Verdict::Open => self.rest(theirs.took, Duration::ZERO)?,
                Verdict::Likely => {
                    self.note_doubt()?;
                    self.rest(theirs.took, RECHECK_DELAY)?;
                }
            }
        }
    }

    /// Keeps the copy from taking over, because of the present table.
    fn note_doubt(&self) -> Result<(), String> {
        let (table, _) = self.share(|progress| progress.table.clone())?.unwrap_or_default();
        doubt::note(self.instance, &self.instance.record()?, &table)
    }

    fn ask_primary(&mut self, range: &Range) -> Result<Option<Digest>, String> {
        let answer = send(self.primary.get_ref(), range).and_then(|()| receive(&mut self.primary));
        let answer: Result<_, String> = answer.map_err(|error| error.to_string())?;
        answer.map_err(|why| format!("on the primary: {why}"))
    }

    fn wait_until_applied(&mut self, position: &History) -> Result<(), String> {
        let wait = format!("SELECT MASTER_GTID_WAIT({}, 1) = 0 AS is_applied", quote(&position.to_string()));
        while !self.session.row(&wait)?.is_on("is_applied") {
            self.share(|_| ())?;
        }
        Ok(())
    }

    fn rest(&self, worked: Duration, least: Duration) -> Result<(), String> {
        let is_hurried = self.share(|progress| progress.is_hurried)?;
        sleep(if is_hurried { least } else { least.max(worked * REST_FACTOR) });
        Ok(())
    }

    fn share<T>(&self, access: impl FnOnce(&mut Progress) -> T) -> Result<T, String> {
        let progress = self.progress.upgrade().ok_or("the comparison was cancelled")?;
        Ok(access(&mut lock(&progress)))
    }
}
