//! Compares the tables whose structure has changed with those of the primary. A replica repeats such a change as a
//! statement, which can give other values there, as for a new column with `DEFAULT uuid()` or `AUTO_INCREMENT`.
//!
//! The comparison takes no lock on rows, and does not stop replication. It reads a table in short ranges, and rests
//! between them. [`suspects`] tells a difference from rows that were changed between the two readings.

pub(super) mod changed;
pub(super) mod digest;
mod suspects;

use std::io::BufReader;
use std::os::unix::net::UnixStream;
use std::sync::{Mutex, Weak};
use std::time::Duration;

use hastmon_sys::program::sleep;

use self::digest::{Digest, Range, Table, TableFile};
use self::suspects::{Suspects, Verdict};
use super::client::{Session, quote};
use super::gtid::History;
use super::instance::{Instance, LONG_TIMEOUT};
use super::link::{locked, receive, send};

pub(super) const SERVICE: &str = "mariadb comparison";
/// The time that a server should spend on one range. A change of the table's structure waits for that long.
const RANGE_TIME: Duration = Duration::from_millis(50);
/// The rows of the first range, and the least and most of later ones.
const FIRST_ROWS: u64 = 1000;
const ROW_LIMITS: (u64, u64) = (100, 200_000);
/// Each reading is followed by a rest of this multiple of one server's time. Each thus works for an eighth of the time.
const REST_FACTOR: u32 = 6;
/// A range with unequal sums is read again in this many groups, so that changed rows do not hide differing ones.
const GROUPS: u32 = 1024;
/// The least time between two readings of a range that stays unequal.
const RECHECK_DELAY: Duration = Duration::from_millis(250);

/// The state that a comparison shares with the steps. It ends when they drop this.
#[derive(Default)]
pub(super) struct Progress {
    /// A planned move waits, so the comparison does not rest.
    pub(super) is_hurried: bool,
    /// The table that is being compared.
    pub(super) table: Option<String>,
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

/// The replica's side.
pub(super) struct Comparison<'a> {
    session: &'a mut Session,
    primary: BufReader<&'a UnixStream>,
    progress: &'a Weak<Mutex<Progress>>,
}

impl<'a> Comparison<'a> {
    pub(super) fn new(
        session: &'a mut Session,
        primary: &'a UnixStream,
        progress: &'a Weak<Mutex<Progress>>,
    ) -> Result<Self, String> {
        primary.set_read_timeout(Some(LONG_TIMEOUT)).map_err(|error| error.to_string())?;
        Ok(Self { session, primary: BufReader::new(primary), progress })
    }

    /// Returns the table's name if it differs. A table that either copy lacks by now does not.
    pub(super) fn find_difference(&mut self, file: &TableFile) -> Result<Option<String>, String> {
        let (mut after, mut rows) = (None, FIRST_ROWS);
        while let Some(table) = Table::read(self.session, file)? {
            self.share(|progress| progress.table = Some(table.name.clone()))?;
            let until = table.key_after(self.session, after.as_ref(), rows)?;
            let range = Range { file: file.clone(), after, until, groups: 1 };
            let Some(theirs) = self.ask_primary(&range)? else { break };
            let own = digest::sum_up(self.session, &table, &range)?;
            self.rest(theirs.took, Duration::ZERO)?;
            if own.sums != theirs.sums && self.stays_unequal(&Range { groups: GROUPS, ..range.clone() })? {
                return Ok(Some(table.name));
            }
            if range.until.is_none() {
                break;
            }
            after = range.until;
            let wanted = match theirs.took.max(own.took) {
                took if took < RANGE_TIME => rows * 2,
                took if took > RANGE_TIME * 2 => rows / 2,
                _ => rows,
            };
            rows = wanted.clamp(ROW_LIMITS.0, ROW_LIMITS.1);
        }
        Ok(None)
    }

    fn stays_unequal(&mut self, range: &Range) -> Result<bool, String> {
        let mut suspects = Suspects::default();
        loop {
            let Some(theirs) = self.ask_primary(range)? else { return Ok(false) };
            self.wait_until_applied(&theirs.position)?;
            let Some(own) = digest::read(self.session, range)? else { return Ok(false) };
            let verdict = suspects.add(&theirs, &own);
            self.share(|progress| progress.is_suspect = matches!(verdict, Verdict::Likely | Verdict::Different))?;
            match verdict {
                Verdict::Equal => return Ok(false),
                Verdict::Different => return Ok(true),
                Verdict::Open => self.rest(theirs.took, Duration::ZERO)?,
                Verdict::Likely => self.rest(theirs.took, RECHECK_DELAY)?,
            }
        }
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
        Ok(access(&mut locked(&progress)))
    }
}
